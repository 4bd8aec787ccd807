//! The requests that handle a page of the due notifications of one slot.
//!
//! Each has the effect of one request per item, but the items share one leader request, their loads and their reads.
//! An item has no result if it fails or is slow, so that it does not hold up the others.

use super::{DueNotification, NotificationAttempt, check_attempt, check_conversation};
use crate::api::spec::{CheckResult, Validate, check_uid, invalid};
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use wukong_proto::Text;

/// Maximum number of items in one request, and of the entries in one response to
/// [`ListDueNotifications`](super::ListDueNotifications).
pub const NOTIFICATION_PAGE_MAX: usize = 64;

fn check_page<T>(items: &[T], check: impl Fn(&T) -> CheckResult) -> CheckResult {
    if !(1..=NOTIFICATION_PAGE_MAX).contains(&items.len()) {
        return invalid("a page of notifications must have 1 to 64 items");
    }
    items.iter().try_for_each(check)
}

/// Runs [`PrepareNotification`](super::PrepareNotification) for each entry. The response has the same order. An entry
/// without a result must be prepared alone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrepareNotifications {
    /// The entries. An entry outside the first one's slot gets no result.
    pub entries: Vec<DueNotification>,
}

impl Validate for PrepareNotifications {
    fn check(&self) -> CheckResult {
        check_page(&self.entries, |entry| check_conversation(&entry.uid, &entry.channel))
    }
}

/// Runs [`CountUnread`](crate::api::CountUnread) for each user, without the muted conversations. The response has the
/// same order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CountBadges {
    /// The users. A user outside the first one's slot, or with an unavailable channel, gets no result.
    pub uids: Vec<Text>,
}

impl Validate for CountBadges {
    fn check(&self) -> CheckResult {
        check_page(&self.uids, check_uid)
    }
}

/// Records the results of several attempts with one slot entry. See [`FinishNotification`](super::FinishNotification).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinishNotifications {
    /// The results. A result outside the first one's slot is ignored.
    pub attempts: Vec<NotificationAttempt>,
    /// See [`FinishNotification::delay_ms`](super::FinishNotification::delay_ms).
    pub delay_ms: u32,
}

impl Validate for FinishNotifications {
    fn check(&self) -> CheckResult {
        check_page(&self.attempts, check_attempt)
    }
}
