//! Rows that track pending hook deliveries (docs/guide/hooks.md).
//!
//! A *receiver* is a target of hook calls: a webhook, a plugin or the search index. A *feed* is one kind of event for
//! one receiver, such as stored messages for the webhook. An *item* is one event to deliver. A [`HookTask`] holds
//! pending items and numbers them with consecutive *positions*.
//!
//! The rows belong to the replicated slot tables, so a new slot leader continues the deliveries of the previous one.

use super::events::LaneStatus;
use crate::reports::ReportEvent;
use crate::rows::codec::{enumeration, message, oneof, row};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{ChannelKey, ConnRef, Epoch, Feed, FeedKind};
use wukong_proto::{Actor, Text};

/// An ordered range of items that are pending for one feed: the positions `delivered_to + 1..=pending_to`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HookTask {
    /// The receiver and the kind of the items.
    pub feed: Feed,
    /// The position just before the first pending item.
    pub delivered_to: u64,
    /// The position of the last pending item. Always greater than `delivered_to`.
    pub pending_to: u64,
    /// The time when the task was enqueued, in milliseconds of the steady clock, which never goes backward. Retries of
    /// an item stop when the item reaches the max retry age. Its age is measured from this time, or from the time of
    /// its message if that is later.
    pub since_ms: u64,
    /// The items that the positions refer to.
    pub subject: TaskSubject,
}

row!(HookTask { 1 feed, 2 delivered_to, 3 pending_to, 4 since_ms, 5 subject } if Self::is_valid);

/// The items that the positions of a [`HookTask`] refer to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaskSubject {
    /// Messages in a channel log. Each position is a message seq.
    Log {
        /// The channel that owns the log.
        channel: ChannelKey,
        /// The generation of the log.
        generation: u64,
        /// The recipients who were offline for these messages. Used only by `Offline` feeds.
        offline: Vec<OfflineRecipient>,
    },
    /// Changes of one user's online status.
    Status {
        /// The user whose status changed.
        uid: Text,
        /// One status event per pending position, oldest first.
        lines: Vec<StatusLine>,
    },
    /// The end of a lane, which is one stream of updates to a message. The task has exactly one position.
    Stream(Box<EndedStream>),
    /// A change of a group's members. The task has exactly one position.
    Members(Box<MemberChange>),
    /// A new report. The task has exactly one position.
    Report(Box<ReportEvent>),
}

oneof!(TaskSubject {
    1 Log { 1 channel, 2 generation, 3 offline }, 2 Status { 1 uid, 2 lines }, 3 Stream(1 stream), 4 Members(1 change),
    5 Report(1 event),
});

/// A change of a group's members or their roles, as reported to `Members` feeds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberChange {
    /// The group.
    pub channel: ChannelKey,
    /// The party that made the change.
    pub actor: Actor,
    /// The kind of the change.
    pub action: MemberAction,
    /// The affected users.
    pub uids: Vec<Text>,
    /// The version of the channel's record after the change.
    pub version: u64,
}

message!(MemberChange { 1 channel, 2 actor, 3 action, 4 uids, 5 version });

impl MemberChange {
    /// Returns the approximate size of the uids in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.uids.iter().map(|uid| size_of::<Text>() + uid.len()).sum()
    }
}

/// The kind of a [`MemberChange`]. Webhooks get the serialized name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MemberAction {
    /// The group was created with the users.
    Created,
    /// The users were added.
    Added,
    /// The users have left or were removed.
    Removed,
    /// The group was disbanded.
    Disbanded,
    /// The user is no longer an admin.
    MadeMember,
    /// The user has become the owner.
    MadeOwner,
    /// The user has become an admin.
    MadeAdmin,
}

enumeration!(MemberAction { 0 Created, 1 Added, 2 Removed, 3 Disbanded, 4 MadeMember, 5 MadeOwner, 6 MadeAdmin });

/// A recipient of a message who is considered offline.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct OfflineRecipient {
    /// The uid of the recipient.
    pub uid: Text,
    /// The device flags of the user's connections, sorted and without duplicates. An offline user can have connections,
    /// because some feeds count a user as online only if a connection has the device level master.
    pub devices: Vec<u8>,
}

message!(OfflineRecipient { 1 uid, 2 devices });

/// An online status event: a connection went online or offline (semantics 3.5).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatusLine {
    /// The connection whose status changed.
    pub conn: ConnRef,
    /// The device flag of the connection: 0 for app, 1 for web, 2 for PC.
    pub device_flag: u8,
    /// `true` if the connection logged in, `false` if it closed or was kicked.
    pub online: bool,
    /// The number of the user's connections with `device_flag` after the change.
    pub device_online_count: u8,
    /// The total number of the user's connections after the change.
    pub total_online_count: u8,
}

message!(StatusLine { 1 conn, 2 device_flag, 3 online, 4 device_online_count, 5 total_online_count });

/// A message lane that has ended, as reported to `Stream` feeds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndedStream {
    /// The channel of the message, with its stored id. For a person channel (a chat between two users), the stored id
    /// differs from the id that clients use.
    pub channel: ChannelKey,
    /// The uid of the sender of the message.
    pub from_uid: Text,
    /// The id of the message that the lane belongs to.
    pub message_id: i64,
    /// The users, besides the sender, who may see the message, sorted. Empty means all channel members.
    pub audience: Vec<Text>,
    /// The id that the sender gave the message.
    pub client_msg_no: Text,
    /// The key of the lane.
    pub event_key: Text,
    /// The terminal status of the lane.
    pub status: LaneStatus,
    /// The accumulated content of the lane as JSON, in the form that `/message/eventsync` returns. May be empty.
    ///
    /// This field is not stored, so that a task holds no text of a message that is deleted later. The content
    /// is read from the message's event row before each delivery.
    pub snapshot: Bytes,
    /// The generation of the channel's log.
    pub generation: u64,
    /// The seq of the message.
    pub seq: u64,
    /// Whether a part of the lane's content was lost in a crash.
    pub incomplete: bool,
    /// Whether the lane is hidden from the members of the channel.
    pub private: bool,
}

message!(EndedStream {
    1 channel, 2 from_uid, 3 message_id, 4 audience, 5 client_msg_no, 6 event_key, 7 status, 8 generation, 9 seq,
    10 incomplete, 11 private; snapshot
});

/// Hook items whose delivery was abandoned. They are stored until an operator retries or drops them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetter {
    /// The abandoned items.
    pub task: HookTask,
    /// The reason why the delivery was abandoned.
    pub cause: DeadLetterCause,
    /// The time when the delivery was abandoned, in Unix milliseconds.
    pub at_ms: u64,
    /// The error of the last delivery attempt.
    pub error: Text,
}

row!(DeadLetter { 1 task, 2 cause, 3 at_ms, 4 error });

/// The reason why hook items became a dead letter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeadLetterCause {
    /// The item failed repeatedly when sent on its own, while the receiver accepted other items.
    Rejected,
    /// The delivery still failed after the item had reached the max retry age.
    MaxRetryAge,
    /// The message is corrupt on disk.
    Unreadable,
}

enumeration!(DeadLetterCause { 0 Rejected, 1 MaxRetryAge, 2 Unreadable });

/// The highest seq of a channel log that was enqueued for a feed.
///
/// After a crash, a channel may process some committed messages again. The cursor prevents these messages from being
/// enqueued twice.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HookCursor {
    /// The generation of the log that `seq` refers to.
    pub generation: u64,
    /// The highest enqueued seq.
    pub seq: u64,
}

row!(HookCursor { 1 generation, 2 seq });

/// The connections of a user that a feed considers online: an online event was enqueued for each of them, but no
/// offline event yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReportedConns {
    /// The epoch of the slot leader that tracked these connections. The leader of a later epoch reports them as
    /// offline, unless it finds that they are still connected.
    pub epoch: Epoch,
    /// The connections with their device flags.
    pub conns: Vec<(ConnRef, u8)>,
}

row!(ReportedConns { 1 epoch, 2 conns });

impl HookTask {
    fn is_valid(&self) -> bool {
        // Real positions never reach 2^63. Rejecting such values ensures that later additions cannot overflow.
        self.delivered_to < self.pending_to
            && self.pending_to < 1 << 63
            && match (self.feed.kind, &self.subject) {
                (FeedKind::Status, TaskSubject::Status { lines, .. }) => lines.len() as u64 == self.remaining(),
                (FeedKind::Stream, TaskSubject::Stream(_))
                | (FeedKind::Members, TaskSubject::Members(_))
                | (FeedKind::Reports, TaskSubject::Report(_)) => self.remaining() == 1,
                (FeedKind::Status | FeedKind::Stream | FeedKind::Members | FeedKind::Reports, _) => false,
                (_, subject) => matches!(subject, TaskSubject::Log { .. }),
            }
    }

    /// Returns the number of pending items.
    #[must_use]
    pub const fn remaining(&self) -> u64 {
        self.pending_to - self.delivered_to
    }

    /// Returns the approximate size of the task's row in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        // 64 bytes is an estimate for the fixed-size fields.
        64 + match &self.subject {
            TaskSubject::Log { channel, offline, .. } => {
                channel.id.len() + offline.iter().map(OfflineRecipient::bytes).sum::<usize>()
            }
            TaskSubject::Status { uid, lines } => uid.len() + size_of::<StatusLine>() * lines.len(),
            TaskSubject::Stream(stream) => stream.bytes(),
            TaskSubject::Members(change) => change.bytes(),
            TaskSubject::Report(event) => event.bytes(),
        }
    }

    /// Returns the channel whose messages the task refers to, or `None` if it refers to no messages.
    #[must_use]
    pub fn channel(&self) -> Option<&ChannelKey> {
        match &self.subject {
            TaskSubject::Log { channel, .. } => Some(channel),
            TaskSubject::Stream(stream) => Some(&stream.channel),
            TaskSubject::Status { .. } | TaskSubject::Members(_) | TaskSubject::Report(_) => None,
        }
    }

    /// Returns the part of the task in the positions `after + 1..=up_to`, or `None` if that part is empty.
    #[must_use]
    pub fn slice(mut self, after: u64, up_to: u64) -> Option<Self> {
        let delivered_to = after.max(self.delivered_to);
        let pending_to = up_to.min(self.pending_to);
        if delivered_to >= pending_to {
            return None;
        }
        if let TaskSubject::Status { lines, .. } = &mut self.subject {
            lines.truncate((pending_to - self.delivered_to) as usize);
            lines.drain(..(delivered_to - self.delivered_to) as usize);
        }
        Some(Self { delivered_to, pending_to, ..self })
    }
}

impl EndedStream {
    /// Returns the size of the snapshot and the audience in bytes. The other fields are small and are not counted.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.snapshot.len() + self.audience.iter().map(|uid| size_of::<Text>() + uid.len()).sum::<usize>()
    }
}

impl OfflineRecipient {
    /// Returns the approximate size in memory in bytes, which is larger than the encoded size.
    #[must_use]
    pub fn bytes(&self) -> usize {
        // 56 bytes is an estimate for the struct itself.
        56 + self.uid.len() + self.devices.len()
    }
}
