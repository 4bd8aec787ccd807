//! The kinds of values that the register workload (`world/registers/`) writes and reads.

/// The kind of data that a register holds. A *toggle* is set by the odd writes and cleared by the even writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Each write sends a message.
    Messages,
    /// Each write imports a message.
    Imports,
    /// The odd writes send a message, and the even writes delete it.
    Deletions,
    /// Write 1 sends a message, and each later write appends an event to it.
    Events,
    /// Toggles the only member of a channel.
    Member,
    /// Toggles the ban of a channel.
    ChannelBan,
    /// Toggles a sender on a user's deny list. The leader of their person channel caches this under a lease.
    DenyList,
    /// Toggles the send ban of a user.
    SendBan,
    /// The odd writes store a token, and the even writes erase the user.
    Token,
    /// Write 1 adds a member, and write 2 waits for the member's conversation. After that, the odd writes send a
    /// message, and the even writes mark the conversation as read.
    ReadCursor,
    /// Like `ReadCursor`, but the even writes delete the conversation.
    DeleteCursor,
    /// Each write sets a channel's retention rule.
    Rule,
    /// The applied index of a slot. It has no writes of its own.
    AppliedIndex,
    /// Like `Events`, but each event appends one character to a text that is only in the leader's memory.
    StreamText,
}

impl Kind {
    /// All kinds, with their names in the coverage counters.
    pub const ALL: [(Self, &str); 14] = [
        (Self::Messages, "messages"),
        (Self::DenyList, "deny-list"),
        (Self::Deletions, "deletions"),
        (Self::Member, "member"),
        (Self::ChannelBan, "channel-ban"),
        (Self::Imports, "imports"),
        (Self::Events, "events"),
        (Self::SendBan, "send-ban"),
        (Self::Token, "token"),
        (Self::ReadCursor, "read-cursor"),
        (Self::DeleteCursor, "delete-cursor"),
        (Self::Rule, "rule"),
        (Self::AppliedIndex, "applied-index"),
        (Self::StreamText, "stream-text"),
    ];

    /// Returns whether a shard caches the value to authorize SENDs.
    pub const fn is_cached(self) -> bool {
        matches!(self, Self::Member | Self::ChannelBan | Self::DenyList)
    }

    /// Returns whether a version that one read has returned must be returned by all later reads, even if its write is
    /// not acknowledged.
    pub const fn has_monotonic_reads(self) -> bool {
        matches!(self, Self::Messages | Self::Imports | Self::AppliedIndex)
    }

    /// Returns the first version that can be read. The writes before it only create the channel.
    pub const fn first_readable(self) -> u64 {
        match self {
            Self::Events | Self::StreamText => 1,
            Self::ReadCursor | Self::DeleteCursor => 2,
            _ => 0,
        }
    }
}
