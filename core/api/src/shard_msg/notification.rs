//! One-way shard messages, which have no response.
//!
//! The *owner* is the shard that holds a client's connection. The *user authority* and the *channel authority* are the
//! shards that lead the slot of a user or of a channel. The user authority keeps a *registry* of its users' connections
//! in memory. In a *presence resync*, each owner sends a list of its connections, and the user authority rebuilds the
//! registry from these lists.
//!
//! A *hook receiver* is an external target of events, such as a webhook. A *hook feed* delivers one kind of event to
//! one hook receiver.

use crate::api::hooks::HookItem;
use crate::clock::ClockMsg;
use crate::impairment::HealthMsg;
use crate::shard_msg::store_check::CheckEvent;
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::time::Duration;
use serde::{Deserialize, Serialize};
use wukong_base::error::CloseReason;
use wukong_base::ids::{ConnId, ConnRef, Feed};
use wukong_base::ids::{Epoch, SlotId};
use wukong_base::time::Instant;
use wukong_proto::Text;
use wukong_store::presence::LoginSeq;
use wukong_store::topology::{NodeReport, SlotCondition, Topology};

/// A one-way shard message.
///
/// Sending a notification consumes no credit, so there is no backpressure. The number of notifications is still
/// bounded, because it depends on the number of open connections or on the amount of work in progress.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Notification {
    /// Announces that the sender now leads and serves some slots. Sent to all shards of all nodes to which a link is
    /// open.
    LeaderAnnounced {
        /// The slots, each with the epoch in which the sender leads it.
        slots: Vec<(SlotId, Epoch)>,
    },
    /// Announces that the sender no longer serves a slot. Sent to all shards of all nodes to which a link is open.
    LeaderResigned {
        /// The slot that the sender stopped serving.
        slot: SlotId,
    },
    /// Lists an owner's connections. The owner sends it to a slot's leader after that leader was elected, or after a
    /// new link to the leader's node has opened.
    PresenceResync(PresenceResync),
    /// Confirms a presence resync. Sent by the slot leader to the owner.
    Registered {
        /// The slot that was resynced.
        slot: SlotId,
        /// The epoch in which the sender leads the slot.
        epoch: Epoch,
        /// The connections that the leader did not register. They were absent from the registry for some time, so they
        /// may have missed messages. The owner closes them, so that their clients reconnect and fetch those messages.
        missed: Vec<ConnId>,
    },
    /// Orders the owner to close a connection. Sent by the user authority. The owner ignores a kick from a previous
    /// slot leader if the current leader has accepted the login in the meantime.
    Kick {
        /// The connection to close.
        conn: ConnRef,
        /// The reason text for a DISCONNECT frame, or `None` to close without that frame.
        disconnect: Option<Text>,
        /// The delay before the connection is closed.
        after: Duration,
        /// The reason to record for the close.
        reason: CloseReason,
    },
    /// Orders the owner to close a connection. Sent by an API call on any node. Unlike a [`Self::Kick`], it is never
    /// ignored because of a change of slot leader.
    CloseConn {
        /// The connection to close.
        conn: ConnRef,
        /// The reason text for a DISCONNECT frame, or `None` to close without that frame.
        disconnect: Option<Text>,
        /// The delay before the connection is closed.
        after: Duration,
    },
    /// Reports that a connection has closed. It also confirms that a [`Self::Kick`] has arrived. Sent by
    /// the owner to the user authority.
    ConnClosed {
        /// The connection to unregister.
        conn: ConnRef,
        /// The connection's user.
        uid: Text,
    },
    /// Reports a connection's traffic for rate limiting. Sent by the owner to the user authority.
    UsageReport {
        /// The sending connection.
        conn: ConnRef,
        /// The user to charge.
        uid: Text,
        /// The number of messages sent since the last report.
        messages: u32,
        /// The payload bytes sent since the last report.
        bytes: u32,
    },
    /// Reports that a user has exceeded a rate limit. Sent by the user authority to the owner. The owner also sends it
    /// to itself if the traffic of one connection alone exceeds the limit.
    Throttle {
        /// The connection to throttle.
        conn: ConnRef,
        /// The time until which the connection's next messages must wait.
        until: Instant,
    },
    /// Reports that a user has started a new chat by sending the first message to a channel. Used for rate limiting.
    /// Sent by the channel authority to the user authority.
    NewChat {
        /// The connection on which the message was sent.
        conn: ConnRef,
        /// The user to charge.
        uid: Text,
    },
    /// Reports that a connection went online or offline. Sent by the user authority to the hook feeds of its own shard.
    Status {
        /// The connection whose status changed.
        conn: ConnRef,
        /// The connection's user.
        uid: Text,
        /// The device type: 0 app, 1 web, 2 PC.
        device_flag: u8,
        /// `true` after a login, and `false` after a disconnect.
        online: bool,
    },
    /// Asks an owner to confirm that all earlier `Work::Deliver` messages have arrived. Sent by the user authority.
    DeliveryBarrier {
        /// The sequence number of the last push that was sent to the owner before this barrier. A *push* is a batch of
        /// messages from a channel. The user authority numbers the pushes.
        push_seq: u64,
    },
    /// Confirms that all deliveries before a barrier have arrived. Sent by the owner to the user authority.
    DeliveryBarrierAck {
        /// The `push_seq` of the barrier.
        push_seq: u64,
        /// The newest epoch that the owner knows for each slot, indexed by slot. The owner drops deliveries from older
        /// epochs, so the user authority needs these values to tell whether a delivery may have been dropped.
        epochs: Vec<Epoch>,
    },
    /// Reports the offline recipients of a message that is not stored. Sent by the channel authority to a hook feed of
    /// its own shard.
    Transient {
        /// The feed that must deliver the item.
        feed: Feed,
        /// The message and its offline recipients.
        item: Box<HookItem>,
    },
    /// Reports that a hook receiver accepted a call. Sent by a hook feed to the same feed on the node's other shards,
    /// so that they reset their retry backoff.
    ReceiverHealthy {
        /// The feed whose call succeeded.
        feed: Feed,
        /// The time of the success.
        at: Instant,
    },
    /// Reports how many recipients a user's messages reached. Used for rate limiting. Sent by the user authority of the
    /// recipients to the user authority of the user who sent the messages.
    FanOut {
        /// The connection on which the messages were sent.
        conn: ConnRef,
        /// The user to charge.
        uid: Text,
        /// The number of online recipients, summed over the messages.
        count: u32,
    },
    /// Reports the impairments of a shard or a node, and shows that the sender is running.
    Health(HealthMsg),
    /// Passes an event of the store check between the shards of one node.
    StoreCheck(Box<CheckEvent>),
    /// Measures the clock of another node, or passes the node's clock between its shards.
    Clock(Box<ClockMsg>),
    /// Requests the next page of a presence resync. Sent by the slot leader to the owner after each page but the last.
    PresencePageAck {
        /// The slot that is being resynced.
        slot: SlotId,
        /// The epoch in which the sender leads the slot.
        epoch: Epoch,
    },
    /// Passes on a committed topology. The receiver ignores it unless it is newer than its own.
    Topology(Box<Topology>),
    /// Reports the sender's progress on topology changes. Sent to the shard of the cluster slot on every linked node.
    Report(Box<ShardReport>),
    /// Passes the active feature level between the shards of one node.
    FeatureLevel(u16),
    /// Reports that a watch has deliveries or changed permissions. Sent by the channel authority to the owner of
    /// subscribers, at most once per fetch.
    WatchReady {
        /// The id of the owner's watcher.
        watcher: u64,
    },
    /// Passes a hint from an API call to the channel on the same shard.
    Hint(Box<super::Delivery>),
    /// Sets the credential of a connection. Sent by the user authority to the owner.
    Credential(Box<super::CredentialUpdate>),
    /// Acknowledges the [`Self::Credential`] of a renewal.
    CredentialAck {
        /// The API call that waits.
        call: u64,
        /// `false` if the connection has closed or the slot has another leader.
        is_applied: bool,
    },
    /// Precedes a [`Self::PresenceResync`] whose connections have credentials.
    CredentialResync(Box<super::CredentialResync>),
    /// Frees the receiver's copy of a shared list of recipients.
    ReleaseUids {
        /// The list's [`Uids::id`](super::Uids::id).
        id: u64,
    },
    /// Slot leader to requester: asks whether the requester still waits for the response to a request.
    RequestProbe {
        /// The requester's id for the request.
        id: super::RequestId,
        /// The leader's number for the request.
        number: u64,
    },
    /// Requester to slot leader: the reply to a [`Self::RequestProbe`].
    RequestProbeReply {
        /// The leader's number for the request.
        number: u64,
        /// `false` if the requester has given up.
        is_awaited: bool,
    },
    /// Tells the other shards of this node that the sender has started to drain.
    DrainStarted {
        /// The number of the sender's sessions at that time.
        sessions: u32,
    },
    /// Slot leader to voter: asks whether the sender still leads its slots. Needs feature level 2.
    ConfirmLeader {
        /// The sender's number for the confirmation round.
        round: u64,
        /// The slots in ascending order, each with the epoch in which the sender leads it.
        slots: Vec<(SlotId, Epoch)>,
    },
    /// Voter to slot leader: the reply to a [`Self::ConfirmLeader`].
    LeaderConfirmed {
        /// The number in the request.
        round: u64,
        /// The slots of the request in which the voter has the same epoch.
        slots: Vec<SlotId>,
    },
    /// Ends the effect of earlier [`Self::Throttle`] notifications, because the user authority has got new limits.
    ThrottleEnded {
        /// The throttled connection.
        conn: ConnRef,
    },
    /// Reports the size of the messages that a connection has sent to be stored. Sent by the owner to the user
    /// authority. Needs feature level 2.
    StoredBytes {
        /// The user to charge.
        uid: Text,
        /// The bytes since the last report.
        bytes: u32,
    },
    /// Reports that a user has exceeded the daily budget of stored bytes. Sent by the user authority to the owners of
    /// the user's connections. Needs feature level 2.
    BudgetExceeded {
        /// The user whose messages must not be stored.
        uid: Text,
        /// The milliseconds until the user is within the budget again.
        wait_ms: u32,
    },
}

/// The part of a shard's state on which topology changes depend. A report replaces the shard's previous one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardReport {
    /// The version of the sender's topology.
    pub topology_version: u64,
    /// The slots that the sender leads and that are moving or have a voter under repair.
    pub led_slots: Vec<(SlotId, SlotCondition)>,
    /// The slots in which the sender's store is obsolete, and whose replica the sender has deleted.
    pub deleted_slots: Vec<SlotId>,
    /// The slots whose replica on the sender has stopped because of a corrupt row.
    pub stopped_slots: Vec<SlotId>,
    /// Whether the sender's node is leaving and no client is logged in on the sender.
    pub is_drained: bool,
    /// The report on the whole node. Only the shard of the cluster slot sends one.
    pub node: Option<NodeReport>,
    /// The feature level that the sender uses.
    pub feature_level: u16,
}

/// One page of the list of an owner's connections, limited to the users of one slot. The slot's leader rebuilds its
/// registry from these pages.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PresenceResync {
    /// The slot that the users belong to.
    pub slot: SlotId,
    /// The epoch of the leader that the page is addressed to.
    pub epoch: Epoch,
    /// The connections on this page.
    pub conns: Vec<ResyncEntry>,
    /// Whether this is the last page.
    pub last: bool,
}

/// One connection in a [`PresenceResync`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ResyncEntry {
    /// The connection's id on its owner.
    pub conn: ConnId,
    /// The user who is logged in.
    pub uid: Text,
    /// The device id from the CONNECT frame.
    pub device_id: Text,
    /// The device type: 0 app, 1 web, 2 PC.
    pub device_flag: u8,
    /// The device level: 0 slave, 1 master.
    pub level: u8,
    /// The position of the login among all logins of the slot.
    pub login_seq: LoginSeq,
    /// The slot's applied index at the login. Only later entries revoke the connection.
    pub applied_index: u64,
}
