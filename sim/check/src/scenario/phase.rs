//! The protocol phases on which a fault can wait, and the roles that nodes have in them.
//!
//! Most phases last for a few milliseconds, so a fault with a random start time almost never hits one. The simulator
//! detects the phases in `sim/src/world/triggers.rs`.

use super::line::{Value, words};

macro_rules! phases {
    ($($(#[$doc:meta])* $variant:ident = $word:literal,)*) => {
        /// A short phase of the cluster's protocols. The *actor* is the node that enters the phase.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum ProtocolPhase {
            /// No phase: the fault starts at a fixed time.
            None,
            $($(#[$doc])* $variant,)*
        }

        impl ProtocolPhase {
            /// All phases except `None`.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// Returns the name of the phase in a scenario.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    Self::None => "none",
                    $(Self::$variant => $word,)*
                }
            }
        }

        words! {
            ProtocolPhase: "none" = ProtocolPhase::None $(, $word = ProtocolPhase::$variant)*;
        }
    };
}

phases! {
    /// The actor writes a new epoch or a vote of a slot.
    Vote = "vote",
    /// The actor starts to serve a slot. The peer is the previous leader.
    Elected = "elected",
    /// The actor drains a slot for a leadership transfer. The peer is the target.
    TransferDrain = "transfer-drain",
    /// The actor has offered the leadership of a slot to the peer.
    TransferOffer = "transfer-offer",
    /// The actor writes a chunk of a slot's snapshot.
    SnapshotChunk = "snapshot-chunk",
    /// The actor has installed a slot's snapshot.
    SnapshotInstalled = "snapshot-installed",
    /// The actor writes the first copy of a message.
    OneReplica = "one-replica",
    /// The actor writes the second copy of a message. The peer has the first copy.
    TwoReplicas = "two-replicas",
    /// The actor, a follower, writes a message that the peer has had for a second or longer.
    CatchUp = "catch-up",
    /// The actor loads a channel into memory.
    ChannelLoad = "channel-load",
    /// The actor, the leader of a slot, writes a message that the peer wrote first.
    LogRecovery = "log-recovery",
    /// The actor removes the end of a channel's log.
    LogTruncation = "log-truncation",
    /// The actor writes an epoch marker of a channel.
    ChannelEpoch = "channel-epoch",
    /// The actor marks its replica of a channel as quiesced.
    Quiesce = "quiesce",
    /// The actor asks the peer where its logs of quiesced channels end.
    HeadRequest = "head-request",
    /// The actor grants a lease to the peer.
    LeaseGrant = "lease-grant",
    /// The actor tells the peer to invalidate cached data.
    Invalidation = "invalidation",
    /// The actor reports its connections to the peer, which is a new slot leader.
    PresenceResync = "presence-resync",
    /// The actor applies a deletion of messages.
    Deletion = "deletion",
    /// The actor applies a change of a member list whose membership rows are not written yet.
    Outbox = "outbox",
    /// The actor learns that its link to the peer is up.
    LinkUp = "link-up",
}

/// The part that a node has in a [`ProtocolPhase`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The node that enters the phase.
    Actor,
    /// The other node of the phase. If the phase has none, this is the slot's leader, or else the node after the actor.
    Peer,
    /// A node that is neither the actor nor the peer. In a cluster of two nodes, this is the peer.
    Third,
}

words! {
    Role: "actor" = Role::Actor, "peer" = Role::Peer, "third" = Role::Third;
}
