//! The predefined channel types (wire-protocol 6.4). Each one declares the class whose permissions it has.

/// A set of channel types that have the same permissions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChannelClass {
    /// A chat between the two users in the id, which never has to be created.
    Person,
    /// A chat between the user and the agent in the id.
    Agent,
    /// A chat between the members and the visitor with whose uid the id starts, if any.
    CustomerService,
    /// A chat between the members and the visitor whose uid is the id.
    Visitors,
    /// A public channel.
    Info,
    /// A channel for its members.
    Group,
    /// A group that the server creates for the recipients of a command.
    Temp,
    /// A group that the backend can open to viewers.
    Room,
}

macro_rules! channel_types {
    ($($(#[$doc:meta])* $name:ident = $number:literal, $class:ident;)*) => {
        $($(#[$doc])* pub const $name: u8 = $number;)*

        /// Returns the class of the channel type `kind`. The types that applications define are groups.
        #[must_use]
        pub const fn class(kind: u8) -> ChannelClass {
            match kind {
                $($name => ChannelClass::$class,)*
                _ => ChannelClass::Group,
            }
        }
    };
}

channel_types! {
    /// A direct chat between two users.
    PERSON = 1, Person;
    /// A group chat with a member list.
    GROUP = 2, Group;
    /// A customer service chat. Upstream WuKongIM has replaced it with [`VISITORS`].
    CUSTOMER_SERVICE = 3, CustomerService;
    /// A community. It follows the rules of groups.
    COMMUNITY = 4, Group;
    /// A topic within a community. Its id may have the form `<community>@<topic>`.
    COMMUNITY_TOPIC = 5, Group;
    /// An information channel, which is public unless it has an allow list.
    INFO = 6, Info;
    /// A data channel. Upstream WuKongIM uses it for SUB and SUBACK.
    DATA = 7, Room;
    /// A temporary channel for an ad hoc set of users.
    TEMP = 8, Temp;
    /// A live stream chat.
    LIVE = 9, Room;
    /// A chat between a visitor and the channel's members. The channel id is the visitor's uid.
    VISITORS = 10, Visitors;
    /// A chat between a user and an agent (a bot). The stored id is `<uid>@<agent>`.
    AGENT = 11, Agent;
    /// A group chat with agents. It follows the rules of groups.
    AGENT_GROUP = 12, Group;
}
