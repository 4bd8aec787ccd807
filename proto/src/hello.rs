//! The handshake that opens each stream between two nodes, and the transport messages on an open stream
//! (cluster-and-raft 4.20).
//!
//! A *link* between two nodes has one *stream* (a connection) for each traffic class: control, log data, bulk
//! transfers, shard messages and large responses. The *dialer* (D) opens the stream, and the *acceptor* (A) accepts it.
//! They then exchange these messages:
//!
//! ```text
//! D -> A   Hello
//! A -> D   Hello                     or Refused
//! D -> A   Authenticator ("dial")    or Refused
//! A -> D   Authenticator ("accept")  or Refused
//! A -> D   Welcome (empty)           or Refused
//! ```
//!
//! An authenticator is the HMAC-SHA256 of the [`transcript`], keyed with the cluster secret. The transcript holds a
//! label ("dial" or "accept") and the exact bytes of both hellos. Each hello has a fresh nonce, which prevents replay.
//! An attacker who has an HMAC could use it to guess the secret offline. The dialer therefore authenticates first, so
//! that merely connecting to the port does not reveal an HMAC. While the secret is replaced, the acceptor accepts two
//! secrets, and keys its own authenticator with the one that the dialer has used.
//!
//! After the welcome, each message is either a *link frame*, which carries the traffic of the stream's class, or a
//! *transport message*, which manages the link itself (such as a ping).
//!
//! A *node RPC* is a single request to another node, on a separate stream. Its handshake uses bare nonces instead of
//! hellos, and the welcome is followed by alternating requests and responses. A hello is longer than a nonce, so the
//! transcripts differ, and an authenticator for one kind of stream is never valid for the other.

use crate::text::Text;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use prost::Message;

/// The messages that `build.rs` generates from `protobuf/handshake.proto`.
mod wire {
    include!(concat!(env!("OUT_DIR"), "/wukong.handshake.rs"));
}

/// The oldest version of the node-to-node wire format that this build supports.
pub const WIRE_VERSION_MIN: u16 = 16;
/// The newest version of the node-to-node wire format that this build supports.
pub const WIRE_VERSION_MAX: u16 = 16;
/// The maximum number of shards per node (decisions A5).
pub const SHARDS_MAX: u8 = 16;
/// The number of traffic classes of a link. Each class has its own stream.
pub const LINK_CLASSES: u8 = 5;
/// The maximum size of a handshake message in bytes.
pub const HANDSHAKE_MAX: usize = 1024;
/// The first byte of a transport message, such as a ping. The first byte of a link frame identifies the frame's format
/// and never has this value.
pub const TRANSPORT_PREFIX: u8 = 0xFF;
/// Asks the peer to replace the link with a new one. Sent on the stream of the control class. The peer responds with
/// [`RESET_ACK`], so both sides know that the link closes on purpose and that neither process has crashed.
pub const RESET_REQUEST: &[u8] = &[TRANSPORT_PREFIX, 0x10, 1];
/// The response to [`RESET_REQUEST`]. The node that receives it closes the link.
pub const RESET_ACK: &[u8] = &[TRANSPORT_PREFIX, 0x10, 2];
/// Announces that this process is shutting down. Sent on the stream of the control class. The only effect is that the
/// peer reports the shutdown as the reason when the link closes.
pub const STOPPING: &[u8] = &[TRANSPORT_PREFIX, 0x10, 3];

/// The highest valid node ID.
const NODE_MAX: u32 = 1023;
/// The maximum length of a refusal reason in characters. Longer reasons are truncated.
const REASON_MAX: usize = 300;

/// The first message from each side of a stream. It identifies the sender and the purpose of the stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The ID of the sender's cluster.
    pub cluster: u128,
    /// The sender's node ID, from 1 to 1023.
    pub node: u16,
    /// The ID of the sender's data directory.
    pub store: u128,
    /// The sender's incarnation, which increases each time a process starts on that data directory.
    pub incarnation: u64,
    /// The sender's number of shards, from 1 to [`SHARDS_MAX`].
    pub shards: u8,
    /// The sender hosts slot `s` on shard `(s + s / shard_period) mod shards`, or on `s mod shards` if this is 0.
    pub shard_period: u8,
    /// The oldest wire version that the sender supports.
    pub wire_min: u16,
    /// The newest wire version that the sender supports. At least `wire_min`.
    pub wire_max: u16,
    /// The traffic class of the stream. Less than [`LINK_CLASSES`].
    pub class: u8,
    /// The number that the dialing process assigned to the link. A newer link has a higher number, and all streams of a
    /// link have the same number.
    pub link: u64,
    /// One fingerprint for each setting that must be equal on all nodes. The upper 32 bits identify the key, and the
    /// lower 32 bits the value. The acceptor sends none, because it sends its hello before the dialer has
    /// authenticated. A fingerprint is keyed with the cluster secret, so an attacker could use it to guess the secret.
    pub settings: Vec<u64>,
    /// The revision of the sender's settings. The fingerprints are compared only if the revisions are equal.
    pub settings_revision: u64,
    /// Random bytes, generated for each stream.
    pub nonce: [u8; 32],
}

impl Hello {
    /// Encodes the hello as protobuf.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let split = |v: u128| ((v >> 64) as u64, v as u64);
        let (cluster_high, cluster_low) = split(self.cluster);
        let (store_high, store_low) = split(self.store);
        let message = wire::Hello {
            cluster_high,
            cluster_low,
            node: u32::from(self.node),
            store_high,
            store_low,
            incarnation: self.incarnation,
            shards: u32::from(self.shards),
            shard_period: u32::from(self.shard_period),
            wire_min: u32::from(self.wire_min),
            wire_max: u32::from(self.wire_max),
            class: u32::from(self.class),
            link: self.link,
            settings: self.settings.clone(),
            settings_revision: self.settings_revision,
            nonce: Bytes::copy_from_slice(&self.nonce),
        };
        message.encode_to_vec().into()
    }

    /// Decodes and validates a hello.
    ///
    /// # Errors
    ///
    /// Returns [`Malformed`] if `bytes` is not a hello or a field is out of range.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let m = wire::Hello::decode(bytes).map_err(|_| Malformed("hello message"))?;
        let join = |high, low| (u128::from(high) << 64) | u128::from(low);
        let to_u16 = |v: u32| u16::try_from(v).map_err(|_| Malformed("wire version"));
        let hello = Self {
            cluster: join(m.cluster_high, m.cluster_low),
            node: u16::try_from(m.node)
                .ok()
                .filter(|n| (1..=NODE_MAX).contains(&u32::from(*n)))
                .ok_or(Malformed("node id"))?,
            store: join(m.store_high, m.store_low),
            incarnation: m.incarnation,
            shards: u8::try_from(m.shards)
                .ok()
                .filter(|n| (1..=SHARDS_MAX).contains(n))
                .ok_or(Malformed("shard count"))?,
            shard_period: u8::try_from(m.shard_period).map_err(|_| Malformed("shard period"))?,
            wire_min: to_u16(m.wire_min)?,
            wire_max: to_u16(m.wire_max)?,
            class: u8::try_from(m.class).ok().filter(|n| *n < LINK_CLASSES).ok_or(Malformed("link class"))?,
            link: m.link,
            settings: m.settings,
            settings_revision: m.settings_revision,
            nonce: m.nonce.as_ref().try_into().map_err(|_| Malformed("nonce"))?,
        };
        if hello.wire_min > hello.wire_max {
            return Err(Malformed("wire version range"));
        }
        Ok(hello)
    }
}

/// Returns the highest wire version that both nodes support, or `None` if their ranges do not overlap.
#[must_use]
pub fn common_wire_version(a: &Hello, b: &Hello) -> Option<u16> {
    let highest = a.wire_max.min(b.wire_max);
    (highest >= a.wire_min.max(b.wire_min)).then_some(highest)
}

/// The side of a stream that produces an authenticator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The node that opened the connection.
    Dial,
    /// The node that accepted the connection.
    Accept,
}

/// Returns the HMAC input for the authenticator of `side`: a label and both encoded hellos, each with a length prefix.
/// The hellos must be exactly the bytes that were sent.
#[must_use]
pub fn transcript(side: Side, dialer_hello: &[u8], acceptor_hello: &[u8]) -> Vec<u8> {
    let label: &[u8] = match side {
        Side::Dial => b"wukong link dial",
        Side::Accept => b"wukong link accept",
    };
    let mut out = Vec::new();
    for part in [label, dialer_hello, acceptor_hello] {
        out.extend_from_slice(&(part.len() as u32).to_be_bytes());
        out.extend_from_slice(part);
    }
    out
}

/// Defines `RefusalCode` and its conversion from the wire value.
macro_rules! refusals {
    ($($(#[$doc:meta])* $name:ident = $number:literal,)*) => {
        /// The reason why a node rejects a stream. The discriminants are the wire values.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum RefusalCode { $($(#[$doc])* $name = $number,)* }

        impl RefusalCode {
            fn from_u32(number: u32) -> Option<Self> {
                match number { $($number => Some(Self::$name),)* _ => None }
            }
        }
    };
}

refusals! {
    /// The handshake contained an unexpected message, or the peer sent a refusal code that this build does not know.
    Other = 1,
    /// The nodes belong to different clusters.
    ClusterMismatch = 2,
    /// The node that responded is not the node that was dialed.
    WrongNode = 3,
    /// The node is not among the configured peers.
    UnknownNode = 4,
    /// The nodes have no wire version in common.
    NoCommonVersion = 5,
    /// The authenticator is invalid, so the nodes have different cluster secrets.
    WrongSecret = 6,
    /// The refusing node is already linked to a process with the same data directory.
    OldIncarnation = 7,
    /// The data directory is already known under another node ID, so it must have been copied.
    DuplicateStore = 8,
    /// The node uses a different data directory than the one that the cluster membership or an existing link records
    /// for its node ID.
    StoreMismatch = 9,
    /// The node has connected to itself.
    SelfConnection = 10,
    /// A newer link to the same node exists, or the link already has a stream of this class.
    OldLink = 11,
    /// Too many handshakes are in progress, or the node is shutting down.
    Busy = 12,
    /// The nodes have the same settings revision, but differ in settings that must be equal across the cluster.
    SettingsMismatch = 13,
}

/// The rejection of a stream, which is sent to the other node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct Refusal {
    /// The machine-readable cause.
    pub code: RefusalCode,
    /// An explanation for the operator of the other node.
    pub reason: Text,
}

/// A message of the handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Handshake {
    /// Starts the handshake for a link stream.
    Hello {
        /// The output of [`Hello::encode`]. It stays encoded, because the authenticators cover these exact bytes.
        hello: Bytes,
    },
    /// Starts the handshake for a node RPC stream, which carries one request at a time and is not part of a link.
    NodeRpc {
        /// Random bytes, generated for each stream.
        nonce: [u8; 32],
        /// The ID of the node that must handle the request. Another node, which the dialer has reached through a stale
        /// address, refuses the stream. `None` means any node. The acceptor sends `None`.
        target: Option<u16>,
    },
    /// An HMAC of the [`transcript`], which proves that the sender knows the cluster secret.
    Authenticator(Bytes),
    /// Completes the handshake. The stream is now open.
    Welcome,
    /// Aborts the handshake. The stream is then closed.
    Refused(Refusal),
}

impl Handshake {
    /// Encodes the message as protobuf. A refusal reason is truncated to 300 characters.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut message = wire::Handshake::default();
        match self {
            Self::Hello { hello } => {
                message.hello = hello.clone();
            }
            Self::NodeRpc { nonce, target } => {
                message.node_rpc_target = target.map_or(0, u32::from);
                message.node_rpc = Bytes::copy_from_slice(nonce);
            }
            Self::Authenticator(authenticator) => message.authenticator = authenticator.clone(),
            Self::Welcome => {}
            Self::Refused(refusal) => {
                let reason = refusal.reason.chars().take(REASON_MAX).collect();
                message.refused = Some(wire::Refusal { code: refusal.code as u32, reason });
            }
        }
        message.encode_to_vec().into()
    }

    /// Decodes a handshake message. Control characters are removed from a refusal reason.
    ///
    /// # Errors
    ///
    /// Returns [`Malformed`] if `bytes` is longer than [`HANDSHAKE_MAX`] or is not a valid handshake message.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        if bytes.len() > HANDSHAKE_MAX {
            return Err(Malformed("handshake message (too long)"));
        }
        let m = wire::Handshake::decode(bytes).map_err(|_| Malformed("handshake message"))?;
        Ok(if let Some(refused) = m.refused {
            let code = RefusalCode::from_u32(refused.code).unwrap_or(RefusalCode::Other);
            let reason: String = refused.reason.chars().filter(|c| !c.is_control()).take(REASON_MAX).collect();
            Self::Refused(Refusal { code, reason: reason.into() })
        } else if !m.hello.is_empty() {
            Self::Hello { hello: m.hello }
        } else if !m.node_rpc.is_empty() {
            let nonce = m.node_rpc.as_ref().try_into().map_err(|_| Malformed("nonce"))?;
            let target = u16::try_from(m.node_rpc_target).map_err(|_| Malformed("node id"))?;
            Self::NodeRpc { nonce, target: (target != 0).then_some(target) }
        } else if !m.authenticator.is_empty() {
            Self::Authenticator(m.authenticator)
        } else {
            Self::Welcome
        })
    }
}

/// The error for an invalid handshake message. The string names the part that failed to decode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed {0}")]
pub struct Malformed(pub &'static str);

/// Encodes a keepalive ping for the stream of the control class. `count` is the sender's ping counter.
#[must_use]
pub fn encode_ping(count: u64) -> Bytes {
    let mut out = alloc::vec![TRANSPORT_PREFIX];
    // Encoding into a `Vec` cannot fail.
    let _ = wire::Ping { count }.encode(&mut out);
    out.into()
}

/// Returns `true` if `message` is a transport message, such as a ping or a reset, rather than a link frame.
#[must_use]
pub fn is_transport(message: &[u8]) -> bool {
    message.first() == Some(&TRANSPORT_PREFIX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hello() -> Hello {
        Hello {
            cluster: u128::MAX - 5,
            node: 1023,
            store: 7 << 64,
            incarnation: u64::MAX,
            shards: 16,
            shard_period: 48,
            wire_min: 1,
            wire_max: 3,
            class: 2,
            link: 9,
            settings: alloc::vec![5],
            settings_revision: 6,
            nonce: [4; 32],
        }
    }

    #[test]
    fn hello_round_trips_and_invalid_hello_is_rejected() {
        assert_eq!(Hello::decode(&hello().encode()), Ok(hello()));
        let bad = [
            Hello { node: 0, ..hello() },
            Hello { node: 1024, ..hello() },
            Hello { shards: 0, ..hello() },
            Hello { shards: 17, ..hello() },
            Hello { class: LINK_CLASSES, ..hello() },
            Hello { wire_min: 4, ..hello() },
        ];
        for hello in bad {
            assert!(Hello::decode(&hello.encode()).is_err(), "{hello:?}");
        }
        assert!(Hello::decode(b"\xFF").is_err() && Hello::decode(b"").is_err());
    }

    #[test]
    fn handshake_messages_round_trip() {
        let refusal = Refusal { code: RefusalCode::OldIncarnation, reason: "too old".into() };
        for message in [
            Handshake::Hello { hello: hello().encode() },
            Handshake::NodeRpc { nonce: [1; 32], target: None },
            Handshake::NodeRpc { nonce: [1; 32], target: Some(1023) },
            Handshake::Authenticator(Bytes::from_static(b"b")),
            Handshake::Welcome,
            Handshake::Refused(refusal),
        ] {
            assert_eq!(Handshake::decode(&message.encode()), Ok(message));
        }
        assert!(Handshake::decode(&[0; HANDSHAKE_MAX + 1]).is_err());
        // Field 3 (refused) with code 4,000 and reason "x\n".
        let unknown = b"\x1A\x07\x08\xA0\x1F\x12\x02x\n";
        let decoded = Handshake::decode(unknown);
        assert_eq!(decoded, Ok(Handshake::Refused(Refusal { code: RefusalCode::Other, reason: "x".into() })));
    }

    #[test]
    fn highest_common_version_is_chosen() {
        let with_versions = |wire_min, wire_max| Hello { wire_min, wire_max, ..hello() };
        assert_eq!(common_wire_version(&with_versions(1, 3), &with_versions(2, 9)), Some(3));
        assert_eq!(common_wire_version(&with_versions(2, 2), &with_versions(1, 2)), Some(2));
        assert_eq!(common_wire_version(&with_versions(1, 2), &with_versions(3, 9)), None);
    }

    #[test]
    fn transcripts_differ_by_side_and_hello_boundary() {
        assert_ne!(transcript(Side::Dial, b"ab", b"c"), transcript(Side::Accept, b"ab", b"c"));
        assert_ne!(transcript(Side::Dial, b"ab", b"c"), transcript(Side::Dial, b"a", b"bc"));
    }

    #[test]
    fn ping_is_distinguished_from_frames() {
        assert!(is_transport(&encode_ping(u64::MAX)) && is_transport(&encode_ping(0)));
        assert!(!is_transport(b"\x01\x00\x02") && !is_transport(b""));
    }
}
