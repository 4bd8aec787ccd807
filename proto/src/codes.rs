//! The numeric codes of the client protocol: frame types, header flags, setting bits and reason codes.

use core::fmt;
use serde::{Deserialize, Serialize};

/// The type of a frame. The discriminant is the high four bits of the header byte (wire-protocol 2.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum FrameKind {
    /// A client's login request.
    Connect = 1,
    /// The server's response to CONNECT.
    ConnAck = 2,
    /// A message from a client to a channel.
    Send = 3,
    /// The server's response to SEND.
    SendAck = 4,
    /// A message that the server delivers to a client.
    Recv = 5,
    /// A client's acknowledgment of RECV.
    RecvAck = 6,
    /// A client's keepalive request.
    Ping = 7,
    /// The server's response to PING.
    Pong = 8,
    /// The end of a session.
    Disconnect = 9,
    /// A client's request to subscribe to or unsubscribe from a channel. This server ignores it.
    Sub = 10,
    /// The server's response to SUB.
    SubAck = 11,
    /// An update to a message, such as more streamed text, from the server to a client.
    Event = 12,
}

impl FrameKind {
    /// All frame types, in the order of their numeric values.
    pub const ALL: [FrameKind; 12] = [
        FrameKind::Connect,
        FrameKind::ConnAck,
        FrameKind::Send,
        FrameKind::SendAck,
        FrameKind::Recv,
        FrameKind::RecvAck,
        FrameKind::Ping,
        FrameKind::Pong,
        FrameKind::Disconnect,
        FrameKind::Sub,
        FrameKind::SubAck,
        FrameKind::Event,
    ];

    /// Returns the frame type with the given numeric value, or `None` for the reserved values (0 and above 12).
    #[must_use]
    pub fn from_nibble(nibble: u8) -> Option<FrameKind> {
        FrameKind::ALL.get(usize::from(nibble).wrapping_sub(1)).copied()
    }

    /// Returns the uppercase name that the spec uses, such as `SENDACK`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            FrameKind::Connect => "CONNECT",
            FrameKind::ConnAck => "CONNACK",
            FrameKind::Send => "SEND",
            FrameKind::SendAck => "SENDACK",
            FrameKind::Recv => "RECV",
            FrameKind::RecvAck => "RECVACK",
            FrameKind::Ping => "PING",
            FrameKind::Pong => "PONG",
            FrameKind::Disconnect => "DISCONNECT",
            FrameKind::Sub => "SUB",
            FrameKind::SubAck => "SUBACK",
            FrameKind::Event => "EVENT",
        }
    }
}

impl fmt::Display for FrameKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Defines a constant and an accessor for each bit of a bit set, and the methods `with` and `without`.
macro_rules! bits {
    ($type:ident: $($name:ident $accessor:ident $mask:literal $meaning:literal;)+) => {
        impl $type {
            $(
                #[doc = $meaning]
                pub const $name: $type = $type($mask);
            )+

            $(
                #[doc = $meaning]
                #[must_use]
                pub const fn $accessor(self) -> bool {
                    self.0 & $mask != 0
                }
            )+

            /// Returns a copy with the bits of `other` set.
            #[must_use]
            pub const fn with(self, other: $type) -> $type {
                $type(self.0 | other.0)
            }

            /// Returns a copy with the bits of `other` cleared.
            #[must_use]
            pub const fn without(self, other: $type) -> $type {
                $type(self.0 & !other.0)
            }
        }
    };
}

/// The flags in the low four bits of a frame's header byte (wire-protocol 2.2).
///
/// Flags that have no meaning for a frame type are preserved and ignored. The high four bits are always 0 after
/// decoding, and encoding drops them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Flags(pub u8);

bits! { Flags:
    NO_PERSIST no_persist 0x01 "The message is delivered but not stored.";
    RED_DOT red_dot 0x02 "The message counts as unread.";
    SYNC_ONCE sync_once 0x04 "The message is a command, which is consumed once across all devices.";
    DUP dup 0x08 "The frame is a retransmission.";
}

/// The Setting byte of SEND, RECV and SUB (wire-protocol 5). Unknown bits are preserved.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Setting(pub u8);

bits! { Setting:
    RECEIPT receipt 0x80 "The sender requests a read receipt.";
    SIGNAL signal 0x20 "The content is end-to-end encrypted.";
    NO_ENCRYPT no_encrypt 0x10 "The payload is not encrypted with the connection's session key.";
    TOPIC topic 0x08 "The frame has a Topic field.";
    LEGACY_STREAM legacy_stream 0x04 "The stream bit of the oldest codecs. Newer codecs treat it as reserved.";
    STREAM stream 0x02 "The frame has stream fields, if the protocol version is 2 to 4.";
}

impl Setting {
    /// Returns the setting to send in a RECV to a client that uses `version` (wire-protocol 4.5 and 7.4).
    ///
    /// `NO_ENCRYPT` is always cleared. Up to version 4, `STREAM` and `LEGACY_STREAM` are also cleared. Clients of those
    /// versions disagree with each other about the layout of the stream fields, so the server sends none.
    #[must_use]
    pub const fn for_recv(self, version: u8) -> Setting {
        let masked = self.without(Setting::NO_ENCRYPT);
        if version <= 4 { masked.without(Setting::STREAM).without(Setting::LEGACY_STREAM) } else { masked }
    }
}

/// The result code in CONNACK, SENDACK, DISCONNECT and SUBACK (wire-protocol 6.1).
///
/// Any value is valid. Clients treat all values except [`SUCCESS`](ReasonCode::SUCCESS) as a failure.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
pub struct ReasonCode(pub u8);

/// Defines a constant for each reason code, and the method `name`.
macro_rules! reasons {
    ($($name:ident = $code:literal $text:literal;)+) => {
        impl ReasonCode {
            $(
                #[doc = concat!("Reason code ", $code, ", named \"", $text, "\" in wire-protocol 6.1.")]
                pub const $name: ReasonCode = ReasonCode($code);
            )+
        }

        impl ReasonCode {
            /// Returns the name that the spec uses, such as `AuthFail`, or `None` for an unknown code.
            #[must_use]
            pub fn name(self) -> Option<&'static str> {
                match self.0 {
                    $($code => Some($text),)+
                    _ => None,
                }
            }
        }
    };
}

reasons! {
    UNKNOWN = 0 "Unknown";
    SUCCESS = 1 "Success";
    AUTH_FAIL = 2 "AuthFail";
    SUBSCRIBER_NOT_EXIST = 3 "SubscriberNotExist";
    IN_BLACKLIST = 4 "InBlacklist";
    CHANNEL_NOT_EXIST = 5 "ChannelNotExist";
    USER_NOT_ON_NODE = 6 "UserNotOnNode";
    SENDER_OFFLINE = 7 "SenderOffline";
    MSG_KEY_ERROR = 8 "MsgKeyError";
    PAYLOAD_DECODE_ERROR = 9 "PayloadDecodeError";
    FORWARD_SEND_PACKET_ERROR = 10 "ForwardSendPacketError";
    NOT_ALLOW_SEND = 11 "NotAllowSend";
    CONNECT_KICK = 12 "ConnectKick";
    NOT_IN_WHITELIST = 13 "NotInWhitelist";
    QUERY_TOKEN_ERROR = 14 "QueryTokenError";
    SYSTEM_ERROR = 15 "SystemError";
    CHANNEL_ID_ERROR = 16 "ChannelIDError";
    NODE_MATCH_ERROR = 17 "NodeMatchError";
    NODE_NOT_MATCH = 18 "NodeNotMatch";
    BAN = 19 "Ban";
    NOT_SUPPORT_HEADER = 20 "NotSupportHeader";
    CLIENT_KEY_IS_EMPTY = 21 "ClientKeyIsEmpty";
    RATE_LIMIT = 22 "RateLimit";
    NOT_SUPPORT_CHANNEL_TYPE = 23 "NotSupportChannelType";
    DISBAND = 24 "Disband";
    SEND_BAN = 25 "SendBan";
    CHANNEL_DELETING = 26 "ChannelDeleting";
    PROTOCOL_UPGRADE_REQUIRED = 27 "ProtocolUpgradeRequired";
    IDEMPOTENCY_CONFLICT = 28 "IdempotencyConflict";
    MESSAGE_SEQ_EXHAUSTED = 29 "MessageSeqExhausted";
    STORAGE_QUOTA_EXCEEDED = 100 "StorageQuotaExceeded";
}

impl ReasonCode {
    /// Returns the code to send to a client that uses `version`.
    ///
    /// Clients up to version 5 know only the codes up to 25, so codes 26 to 29 are mapped to the closest older code.
    #[must_use]
    pub const fn for_version(self, version: u8) -> ReasonCode {
        if version > 5 {
            return self;
        }
        match self {
            ReasonCode::CHANNEL_DELETING => ReasonCode::DISBAND,
            ReasonCode::PROTOCOL_UPGRADE_REQUIRED | ReasonCode::IDEMPOTENCY_CONFLICT => ReasonCode::NOT_ALLOW_SEND,
            ReasonCode::MESSAGE_SEQ_EXHAUSTED => ReasonCode::SYSTEM_ERROR,
            known => known,
        }
    }
}

impl fmt::Display for ReasonCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.name() {
            Some(name) => write!(f, "{} ({name})", self.0),
            None => write!(f, "{}", self.0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nibbles_and_kinds_match() {
        for nibble in 0..=255_u8 {
            let kind = FrameKind::from_nibble(nibble);
            assert_eq!(kind.is_some(), (1..=12).contains(&nibble));
            assert!(kind.is_none_or(|kind| kind as u8 == nibble));
        }
    }

    #[test]
    fn reasons_above_25_are_translated_for_old_clients() {
        for code in 0..=255_u8 {
            assert_eq!(ReasonCode(code).for_version(6), ReasonCode(code));
            let old = ReasonCode(code).for_version(5);
            let expected = match code {
                26 => 24,
                27 | 28 => 11,
                29 => 15,
                code => code,
            };
            assert_eq!(old, ReasonCode(expected));
            assert_eq!(ReasonCode(code).for_version(1), old);
        }
    }

    #[test]
    fn recv_setting_masks_bits_that_old_clients_misread() {
        assert_eq!(Setting(0xFF).for_recv(4), Setting(0xE9));
        assert_eq!(Setting(0xFF).for_recv(5), Setting(0xEF));
        assert_eq!(Setting(0x8A).for_recv(5), Setting(0x8A));
        assert_eq!(Setting::TOPIC.with(Setting::RECEIPT).for_recv(1), Setting(0x88));
    }

    #[test]
    fn bits_have_accessors() {
        let flags = Flags::NO_PERSIST.with(Flags::DUP);
        assert_eq!(flags, Flags(9));
        assert!(flags.no_persist() && !flags.red_dot() && !flags.sync_once() && flags.dup());
        assert!(Setting(0x0A).topic() && Setting(0x0A).stream() && !Setting(0x0A).legacy_stream());
    }
}
