//! The protocol phases on which a fault can wait, and the roles that nodes have in them.
//!
//! Most phases last for a few milliseconds, so a fault with a random start time almost never hits one. The simulator
//! detects the phases in `sim/src/world/triggers.rs`.

use super::line::{Value, words};

macro_rules! phases {
    ($($(#[$group_doc:meta])* $group:ident { $($(#[$doc:meta])* $variant:ident = $word:literal,)* })*) => {
        /// A short phase of the cluster's protocols. The *actor* is the node that enters the phase.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum ProtocolPhase {
            /// No phase: the fault starts at a fixed time.
            None,
            $($($(#[$doc])* $variant,)*)*
        }

        impl ProtocolPhase {
            $(
                $(#[$group_doc])*
                pub const $group: &[Self] = &[$(Self::$variant,)*];
            )*

            /// Returns the name of the phase in a scenario.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    Self::None => "none",
                    $($(Self::$variant => $word,)*)*
                }
            }
        }

        words! {
            ProtocolPhase: "none" = ProtocolPhase::None $($(, $word = ProtocolPhase::$variant)*)*;
        }
    };
}

phases! {
    /// The phases that occur in a cluster with fixed members.
    COMMON {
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
        /// The actor, a follower, appends a deletion that an API call has requested.
        DeletionAppended = "deletion-appended",
        /// The actor applies a deletion of messages.
        Deletion = "deletion",
        /// The actor applies a change of a member list whose membership rows are not written yet.
        Outbox = "outbox",
        /// The actor learns that its link to the peer is up.
        LinkUp = "link-up",
    }
    /// The phases of a busy node, which may also be a standalone node.
    SATURATION {
        /// Several state machines of the actor wait for the same credit or link, which may be that of the peer.
        LongQueue = "long-queue",
    }
    /// The phases of membership changes, in the order of a move.
    MEMBERSHIP {
        /// The actor learns a new topology, which its runtime has not cached yet.
        NewTopology = "new-topology",
        /// The actor appends a configuration of the cluster slot, before any other node.
        ClusterConfig = "cluster-config",
        /// The actor writes the row of a new, empty replica.
        ReplicaCreated = "replica-created",
        /// The actor applies a new target of a slot.
        MoveTarget = "move-target",
        /// The actor, the leader of a slot, appends a configuration that adds the peer as a learner.
        LearnerAdded = "learner-added",
        /// The actor writes that its new replica has caught up and may vote.
        ReplicaActivated = "replica-activated",
        /// The actor, a learner, writes a message.
        LearnerCopy = "learner-copy",
        /// The actor, the leader of a slot, appends a joint configuration. The peer is a new voter.
        JointEntered = "joint-entered",
        /// The actor applies a joint configuration, so the barrier starts. The peer is a new voter.
        Barrier = "barrier",
        /// The actor, the leader of a slot, appends the configuration that ends the joint one.
        JointLeft = "joint-left",
        /// The actor applies the configuration that ends the joint one.
        MoveCommitted = "move-committed",
        /// The actor writes the deletion of its replica.
        ReplicaDeleted = "replica-deleted",
    }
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
    /// The leader of the phase's slot. This and the following roles fall back to the peer if no node has them.
    Leader,
    /// A voter that the move of the slot adds.
    Newcomer,
    /// A voter that the move of the slot removes.
    Outgoing,
    /// A voter that the move of the slot keeps, other than the leader.
    Remaining,
    /// The leader of the cluster slot, as the actor knows it.
    Controller,
}

words! {
    Role:
        "actor" = Role::Actor,
        "peer" = Role::Peer,
        "third" = Role::Third,
        "leader" = Role::Leader,
        "newcomer" = Role::Newcomer,
        "outgoing" = Role::Outgoing,
        "remaining" = Role::Remaining,
        "controller" = Role::Controller;
}
