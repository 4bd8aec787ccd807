//! *Hints*: EVENT frames that tell an online client to fetch a change (wire-protocol 8.8).
//!
//! A connection gets the hints of a [`HintTopic`] only after it has opted in. The full SDKs cannot opt in, so some
//! hints have a second form: a command message that these SDKs know.

use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use crate::events::fields_or_absent;
use crate::frame::Event;
use crate::jsonrpc::writer::object;
use crate::text::Text;

/// The message ID of a RECV that carries a hint as a command. No message has this ID.
pub const HINT_MESSAGE_ID: i64 = 0;
/// The `type` in the payload of a command message.
const COMMAND_CONTENT_TYPE: u8 = 99;

/// A group of hints that a connection enables together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HintTopic {
    /// Edits, recalls and deletions of messages.
    MessageUpdates,
    /// Changes of read positions.
    ReadReceipts,
    /// Changes of the user's own conversation settings.
    ConversationSettings,
    /// Changes of reactions.
    Reactions,
    /// Changes of the members, the profile or the rules of a group, and of a user's name or avatar.
    Groups,
    /// Changes of the pinned messages.
    Pins,
}

impl HintTopic {
    /// All topics.
    pub const ALL: [Self; 6] = [
        Self::MessageUpdates,
        Self::ReadReceipts,
        Self::ConversationSettings,
        Self::Reactions,
        Self::Groups,
        Self::Pins,
    ];

    /// Returns the prefix of the topic's `.enable` and `.ready` event types.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::MessageUpdates => "message_updates",
            Self::ReadReceipts => "read_receipts",
            Self::ConversationSettings => "conversation_settings",
            Self::Reactions => "reactions",
            Self::Groups => "groups",
            Self::Pins => "pins",
        }
    }

    /// Returns the topic with this [`name`](Self::name).
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|topic| topic.name() == name)
    }

    /// Returns the event with which a client turns the topic on or off.
    #[must_use]
    pub fn enable_event(self, enabled: bool) -> Event {
        self.switch_event(".enable", enabled)
    }

    /// Returns the server's response to [`enable_event`](Self::enable_event).
    #[must_use]
    pub fn ready_event(self, enabled: bool) -> Event {
        self.switch_event(".ready", enabled)
    }

    fn switch_event(self, suffix: &str, enabled: bool) -> Event {
        let kind = Text::from([self.name(), suffix].concat());
        let data = if enabled { r#"{"enabled":true}"# } else { r#"{"enabled":false}"# };
        // The Easy SDKs discard an event without an ID.
        Event { id: kind.clone(), kind, data: Bytes::from_static(data.as_bytes()), ..Event::default() }
    }

    /// Parses an [`enable_event`](Self::enable_event). Returns `None` for any other event.
    #[must_use]
    pub fn parse_enable(event: &Event) -> Option<(Self, bool)> {
        let topic = Self::from_name(event.kind.strip_suffix(".enable")?)?;
        let [enabled] = fields_or_absent(&event.data, &["enabled"]);
        enabled.non_null()?;
        Some((topic, enabled.number().ok()?))
    }
}

/// The content of a hint, without its channel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Hint {
    /// A message was edited, recalled or deleted.
    MessageUpdated {
        /// The ID of the message.
        message_id: i64,
        /// The seq of the message.
        message_seq: u64,
        /// The new version of the message.
        version: u64,
        /// Whether the change is a recall.
        recalled: bool,
    },
    /// The recipient has read the channel, possibly on another device.
    ConversationRead {
        /// The seq up to which the channel is read.
        read_seq: u64,
    },
    /// Another user has read the recipient's messages.
    MessageRead {
        /// The seq up to which the messages are read.
        read_seq: u64,
        /// The reader in a direct chat. Empty in a group.
        uid: Text,
    },
    /// The recipient's settings of the conversation have changed, possibly on another device.
    ConversationSettingsChanged,
    /// The reactions to one or more messages have changed.
    ReactionsChanged {
        /// The highest seq of these messages.
        message_seq: u64,
    },
    /// The stream of a message has ended. Sent only as a command.
    StreamEnded {
        /// The ID of the message.
        message_id: i64,
        /// The seq of the message.
        message_seq: u64,
    },
    /// The recipient's read position has moved. Sent only as a command.
    UnreadChanged {
        /// The number of unread messages.
        unread: u64,
    },
    /// The recipient has deleted the whole conversation. Sent only as a command.
    ConversationDeleted,
    /// The profile or the rules of a group have changed, or it was disbanded. For a user, the name or the avatar.
    ChannelUpdated,
    /// The members of a group or their roles have changed.
    MembersChanged,
    /// A message was pinned or unpinned.
    PinsChanged {
        /// The seq of the message.
        message_seq: u64,
    },
    /// The recipient has a new invitation to the group, or no longer has one.
    InvitationsChanged,
}

impl Hint {
    /// Returns the topic that a connection must enable to get this hint.
    #[must_use]
    pub const fn topic(&self) -> HintTopic {
        match self {
            Self::MessageUpdated { .. } | Self::StreamEnded { .. } => HintTopic::MessageUpdates,
            Self::ReactionsChanged { .. } => HintTopic::Reactions,
            Self::ConversationRead { .. }
            | Self::MessageRead { .. }
            | Self::UnreadChanged { .. }
            | Self::ConversationDeleted => HintTopic::ReadReceipts,
            Self::ConversationSettingsChanged => HintTopic::ConversationSettings,
            Self::ChannelUpdated | Self::MembersChanged | Self::InvitationsChanged => HintTopic::Groups,
            Self::PinsChanged { .. } => HintTopic::Pins,
        }
    }

    /// Returns the seq of the message that the hint reveals, or 0. A user who may not see that message gets no hint.
    #[must_use]
    pub const fn message_seq(&self) -> u64 {
        match self {
            Self::ConversationRead { .. }
            | Self::MessageRead { .. }
            | Self::ConversationSettingsChanged
            | Self::UnreadChanged { .. }
            | Self::ChannelUpdated
            | Self::MembersChanged
            | Self::InvitationsChanged
            | Self::ConversationDeleted => 0,
            Self::MessageUpdated { message_seq, .. }
            | Self::ReactionsChanged { message_seq }
            | Self::PinsChanged { message_seq }
            | Self::StreamEnded { message_seq, .. } => *message_seq,
        }
    }

    /// Returns whether a connection that has opted in gets no EVENT, because another event has the same information.
    #[must_use]
    pub const fn is_command_only(&self) -> bool {
        matches!(self, Self::StreamEnded { .. } | Self::UnreadChanged { .. } | Self::ConversationDeleted)
    }

    /// Builds the payload of the command message for this hint. Returns `None` if the SDKs know no such command.
    #[must_use]
    pub fn to_command(&self, channel_id: &str, channel_type: u8) -> Option<Bytes> {
        let name = match self {
            Self::MessageUpdated { recalled: true, .. } => "messageRevoke",
            Self::MessageUpdated { .. } | Self::StreamEnded { .. } | Self::MessageRead { .. } => "syncMessageExtra",
            Self::UnreadChanged { .. } => "unreadClear",
            Self::ConversationDeleted => "conversationDelete",
            Self::ChannelUpdated => "channelUpdate",
            Self::MembersChanged => "memberUpdate",
            Self::ConversationRead { .. }
            | Self::ConversationSettingsChanged
            | Self::InvitationsChanged
            | Self::ReactionsChanged { .. }
            | Self::PinsChanged { .. } => return None,
        };
        let event = self.to_event(channel_id, channel_type, 0);
        let mut payload = BytesMut::new();
        let param = core::str::from_utf8(&event.data).ok()?;
        object(&mut payload, |fields| {
            fields.number("type", COMMAND_CONTENT_TYPE);
            fields.text("cmd", name);
            fields.json("param", param);
            fields.text("hint", &event.kind);
        });
        Some(payload.freeze())
    }

    /// Converts a payload from [`Self::to_command`] to an EVENT without an ID. Returns `None` if it is malformed.
    #[must_use]
    pub fn command_to_event(payload: &Bytes) -> Option<Event> {
        let [kind, param] = fields_or_absent(payload, &["hint", "param"]);
        let data = Bytes::copy_from_slice(param.non_null()?.as_bytes());
        Some(Event { kind: kind.string().ok()?, data, ..Event::default() })
    }

    /// Builds the EVENT for a recipient who knows the channel as `channel_id`. `timestamp` is in Unix milliseconds.
    #[must_use]
    pub fn to_event(&self, channel_id: &str, channel_type: u8, timestamp: i64) -> Event {
        let mut data = BytesMut::new();
        let mut kind = "";
        object(&mut data, |fields| {
            fields.text("channel_id", channel_id);
            fields.number("channel_type", channel_type);
            match self {
                Self::MessageUpdated { message_id, message_seq, version, recalled } => {
                    kind = "message_updated";
                    fields.digits("message_id", *message_id);
                    fields.number("message_seq", message_seq);
                    fields.text("version", &alloc::format!("{version}"));
                    if *recalled {
                        fields.json("recalled", "true");
                    }
                }
                Self::StreamEnded { message_id, message_seq } => {
                    kind = "stream_ended";
                    fields.digits("message_id", *message_id);
                    fields.number("message_seq", message_seq);
                }
                Self::UnreadChanged { unread } => {
                    kind = "unread_changed";
                    fields.number("unread", unread);
                }
                Self::ConversationDeleted => kind = "conversation_deleted",
                Self::ChannelUpdated => kind = "channel_updated",
                Self::InvitationsChanged => kind = "invitations_changed",
                Self::MembersChanged => {
                    kind = "members_changed";
                    // Android apps read the group from this field.
                    fields.text("group_no", channel_id);
                }
                Self::ConversationSettingsChanged => kind = "conversation_settings_changed",
                Self::ReactionsChanged { message_seq } => {
                    kind = "reactions_changed";
                    fields.number("message_seq", message_seq);
                }
                Self::PinsChanged { message_seq } => {
                    kind = "pins_changed";
                    fields.number("message_seq", message_seq);
                }
                Self::ConversationRead { read_seq } => {
                    kind = "conversation_read";
                    fields.number("read_seq", read_seq);
                }
                Self::MessageRead { read_seq, uid } => {
                    kind = "message_read";
                    fields.number("read_seq", read_seq);
                    fields.text_if_any("uid", uid);
                }
            }
        });
        Event { id: kind.into(), kind: kind.into(), timestamp, data: data.freeze(), ..Event::default() }
    }

    /// Returns the channel ID, the channel type and the hint of an EVENT. Returns `None` if it is not a hint.
    #[must_use]
    pub fn parse(event: &Event) -> Option<(Text, u8, Self)> {
        let names = &[
            "channel_id",
            "channel_type",
            "message_id",
            "message_seq",
            "version",
            "read_seq",
            "uid",
            "recalled",
            "unread",
        ];
        let [channel_id, channel_type, id, seq, version, read_seq, uid, recalled, unread] =
            fields_or_absent(&event.data, names);
        let read_seq = read_seq.non_null().and_then(|_| read_seq.number().ok());
        let hint = match &*event.kind {
            "message_updated" => Self::MessageUpdated {
                message_id: id.string().ok()?.parse().ok()?,
                message_seq: seq.number().ok()?,
                version: version.string().ok()?.parse().ok()?,
                recalled: recalled.non_null() == Some("true"),
            },
            "stream_ended" => {
                Self::StreamEnded { message_id: id.string().ok()?.parse().ok()?, message_seq: seq.number().ok()? }
            }
            "unread_changed" => Self::UnreadChanged { unread: unread.number().ok()? },
            "conversation_deleted" => Self::ConversationDeleted,
            "channel_updated" => Self::ChannelUpdated,
            "members_changed" => Self::MembersChanged,
            "invitations_changed" => Self::InvitationsChanged,
            "conversation_settings_changed" => Self::ConversationSettingsChanged,
            "reactions_changed" => Self::ReactionsChanged { message_seq: seq.number().ok()? },
            "pins_changed" => Self::PinsChanged { message_seq: seq.number().ok()? },
            "conversation_read" => Self::ConversationRead { read_seq: read_seq? },
            "message_read" => Self::MessageRead { read_seq: read_seq?, uid: uid.text().ok()? },
            _ => return None,
        };
        Some((channel_id.text().ok()?, channel_type.number().ok()?, hint))
    }
}
