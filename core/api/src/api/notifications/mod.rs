//! API requests about push notifications and mentions (docs/guide/notifications.md).
//!
//! The runtime drives two durable stages, and the core makes the decisions of both:
//!
//! 1. A feed reports stored messages. Its receiver finds their recipients with [`ChannelMessages`], and accepts the
//!    call once all requests of [`Recipients::into_requests`] have succeeded.
//! 2. Each node polls [`ListDueNotifications`]. For each entry, it sends what [`PrepareNotification`] returns, and then
//!    calls [`FinishNotification`]. After a crash between the two, the notification is sent again. From feature level
//!    2, [`PrepareNotifications`] and [`FinishNotifications`] do the same for a page of entries.

mod group_mentions;
mod pages;
mod recipients;

pub use group_mentions::{MENTIONED_GROUPS_MAX, QueueForTargets, ReadGroupMentions, RecordGroupMentions};
pub use pages::{CountBadges, FinishNotifications, NOTIFICATION_PAGE_MAX, PrepareNotifications};
pub use recipients::{ChannelMessages, NotifiedMembers, ReadNotifiedMembers, Recipients, feed_config};
pub use wukong_store::tables::notifications::{
    DueNotification, NewMessages, NotificationAttempt, NotificationTarget, Platform, Registration,
};

use super::spec::{CheckResult, Validate, check_stored_id, check_uid, invalid};
use crate::limits;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{ChannelKey, SlotId};
use wukong_proto::Text;
use wukong_store::Record;
use wukong_store::tables::notifications::TARGETS_MAX;

/// Maximum number of conversations in one [`QueueNotifications`].
const QUEUED_MAX: usize = 500;

fn check_device(uid: &Text, device_id: &Text) -> CheckResult {
    if !(1..=limits::DEVICE_ID_MAX).contains(&device_id.len()) {
        return invalid("device_id must have 1 to 1,024 bytes");
    }
    check_uid(uid)
}

fn check_conversation(uid: &Text, channel: &ChannelKey) -> CheckResult {
    check_uid(uid).and(check_stored_id(&channel.id))
}

fn check_attempt(attempt: &NotificationAttempt) -> CheckResult {
    if attempt.completed.len().max(attempt.ended.len()) > TARGETS_MAX {
        return invalid("an attempt has at most 10 targets");
    }
    check_conversation(&attempt.entry.uid, &attempt.entry.channel)
}

/// Adds or renews the target of a device, and takes it from any other user (`POST /notifications/register`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisterTarget {
    /// The user to notify.
    pub uid: Text,
    /// The device's address.
    pub target: NotificationTarget,
    /// The applied index of the user's slot from before the check of the user's token, so that a concurrent logout
    /// ends the registration. `None` for the backend.
    pub login_index: Option<u64>,
}

impl Validate for RegisterTarget {
    fn check(&self) -> CheckResult {
        if !(1..=2_048).contains(&self.target.address.len()) || self.target.keys.len() > 128 {
            return invalid("endpoint or token must have 1 to 2,048 bytes, and keys at most 128");
        }
        check_device(&self.uid, &self.target.device_id)
    }
}

/// Removes the target of a device, if it has one (`POST /notifications/unregister`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnregisterTarget {
    /// The user.
    pub uid: Text,
    /// See [`NotificationTarget::device_id`].
    pub device_id: Text,
}

impl Validate for UnregisterTarget {
    fn check(&self) -> CheckResult {
        check_device(&self.uid, &self.device_id)
    }
}

/// Lists the conversations whose newest mention of a user is unread (`POST /conversations/mentions`). The response has
/// each channel in client form, with the seq of that message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListMentions {
    /// The mentioned user.
    pub uid: Text,
}

impl Validate for ListMentions {
    fn check(&self) -> CheckResult {
        check_uid(&self.uid)
    }
}

/// Stores mentions, and queues notifications for the users who have a target. A repeated request has no effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueNotifications {
    /// The slot of all recipients.
    pub slot: SlotId,
    /// One entry per recipient and channel.
    pub conversations: Vec<NewMessages>,
    /// The milliseconds in which reading a message prevents its notification.
    pub delay_ms: u32,
}

impl Validate for QueueNotifications {
    fn check(&self) -> CheckResult {
        if !(1..=QUEUED_MAX).contains(&self.conversations.len()) {
            return invalid("conversations must have 1 to 500 entries");
        }
        self.conversations.iter().try_for_each(|new| check_conversation(&new.uid, &new.channel))
    }
}

/// Reads one page of a slot's due notifications, oldest first. An empty page marks the end. Fails with `Busy` unless
/// this node leads the slot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListDueNotifications {
    /// The slot of the recipients.
    pub slot: SlotId,
    /// The last entry of the previous page, or `None` for the first page.
    pub after: Option<DueNotification>,
    /// The first page omits the entries that are overdue by more milliseconds, and so skips their tombstones.
    pub overdue_ms_max: u64,
}

impl Validate for ListDueNotifications {
    fn check(&self) -> CheckResult {
        Ok(())
    }
}

/// Decides which devices are notified of which message. Changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrepareNotification {
    /// An entry from [`ListDueNotifications`].
    pub entry: DueNotification,
}

impl Validate for PrepareNotification {
    fn check(&self) -> CheckResult {
        check_conversation(&self.entry.uid, &self.entry.channel)
    }
}

/// The response to [`PrepareNotification`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PreparedNotification {
    /// The notifications to send now.
    pub devices: Vec<DeviceNotification>,
    /// The value for [`FinishNotification`], to which the caller adds the result of each device.
    pub attempt: NotificationAttempt,
}

/// A notification for one device.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceNotification {
    /// The device.
    pub registration: Registration,
    /// The message. Its payload is empty if it is very large.
    pub message: Record,
    /// Whether the message mentions the recipient.
    pub is_mention: bool,
}

/// Records the result of an attempt, and schedules the next one if it is needed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinishNotification {
    /// The result.
    pub attempt: NotificationAttempt,
    /// See [`QueueNotifications::delay_ms`]. It is also the first backoff.
    pub delay_ms: u32,
}

impl Validate for FinishNotification {
    fn check(&self) -> CheckResult {
        check_attempt(&self.attempt)
    }
}
