//! The record of the request workload (`sim/src/world/requests`), which the [model](crate::model) checks.

use super::ConnIx;
use crate::clock::SEC;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use wukong_api::api::hooks::HookItem;
use wukong_api::api::notifications::{NotificationAttempt, PreparedNotification};
use wukong_api::api::{ApiRequest, ApiResponse, GroupOp, MessageChange, Role, SendResult};
use wukong_api::error::Refusal;
use wukong_api::ids::{CallId, ChannelKey, FeedKind};
use wukong_api::store::Record;
use wukong_api::store::retention::SeqSet;
use wukong_proto::{Frame, ReasonCode, Text};

/// The prefix of the workload's uids and channel IDs.
pub const PREFIX: &str = "chat-";
/// The user whose account `requests deletes_account=on` deletes and erases. The model does not know this user.
pub const ERASED_UID: &str = "leaver";
/// The word for which the interceptor rejects a payload.
pub const SPAM: &str = "spam";
/// The reason with which the interceptor rejects a payload.
pub const SPAM_REASON: ReasonCode = ReasonCode(200);
/// The fault-free time in nanoseconds within which a call with an unknown outcome takes effect, if it ever does.
pub const UNKNOWN_OUTCOME_TIMEOUT: u64 = 3 * SEC;

/// Returns whether the interceptor rejects `payload`.
#[must_use]
pub fn is_spam(payload: &[u8]) -> bool {
    payload.windows(SPAM.len()).take(100).any(|word| word == SPAM.as_bytes())
}

/// One attempt of an API call. Times are in simulated nanoseconds, except in `wall_ms`.
#[derive(Clone, Debug)]
pub struct RequestCall {
    /// The request.
    pub request: ApiRequest,
    /// The index of the call whose response has supplied the cursor or the progress of this request.
    pub previous: Option<usize>,
    /// The node that got the call.
    pub node: usize,
    /// Time of the request.
    pub started: u64,
    /// Time of the response or of the end of the node's process, or `u64::MAX` before that.
    pub ended: u64,
    /// The bounds of the servers' wall clocks during the call, in Unix milliseconds.
    pub wall_ms: (u64, u64),
    /// Whether the call is one of the final reads, before which all changes have taken effect in all slots.
    pub is_quiet: bool,
    /// The response, if any.
    pub response: Option<ApiResponse>,
}

/// The meaning of a response for its caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CallOutcome {
    /// The request has taken effect.
    Succeeded,
    /// The request violates a rule, and has changed nothing.
    Rejected(Refusal),
    /// The server could not execute the request, and has changed nothing.
    Unavailable,
    /// The request may have taken effect, or may still do so.
    Unknown,
}

impl CallOutcome {
    /// Classifies a response. `None` means that the call was lost.
    #[must_use]
    pub fn of(response: Option<&ApiResponse>) -> Self {
        let refusal = match response {
            None => return Self::Unknown,
            Some(ApiResponse::Refused(refusal)) => refusal.clone(),
            Some(ApiResponse::Sent(SendResult { reason, .. })) if *reason != ReasonCode::SUCCESS => {
                Refusal::Reason(*reason)
            }
            Some(_) => return Self::Succeeded,
        };
        match refusal {
            Refusal::Timeout | Refusal::Store(_) | Refusal::Reason(ReasonCode::SYSTEM_ERROR) => Self::Unknown,
            Refusal::Busy | Refusal::Reason(ReasonCode::RATE_LIMIT) => Self::Unavailable,
            _ => Self::Rejected(refusal),
        }
    }
}

impl RequestCall {
    /// Returns the notifications that the response has prepared.
    #[must_use]
    pub fn prepared_notifications(&self) -> Vec<&PreparedNotification> {
        match &self.response {
            Some(ApiResponse::PreparedNotification(prepared)) => vec![prepared],
            Some(ApiResponse::PreparedNotifications(page)) => page.iter().flatten().collect(),
            _ => Vec::new(),
        }
    }

    /// Returns the attempts whose results the request records.
    #[must_use]
    pub fn finished_attempts(&self) -> &[NotificationAttempt] {
        match &self.request {
            ApiRequest::FinishNotification(finish) => std::slice::from_ref(&finish.attempt),
            ApiRequest::FinishNotifications(finish) => &finish.attempts,
            _ => &[],
        }
    }

    /// Returns the ID with which the server gets the call at `index` of [`RequestHistory::calls`].
    #[must_use]
    pub const fn id(index: usize) -> CallId {
        CallId((1 << 46) + index as u64)
    }

    /// Classifies the response.
    #[must_use]
    pub fn outcome(&self) -> CallOutcome {
        CallOutcome::of(self.response.as_ref())
    }

    /// Returns the user whose daily budget pays for the request, and the bytes of the edit or the notice.
    #[must_use]
    pub fn charged_bytes(&self) -> Option<(&Text, u64)> {
        let notice_bytes = |uids: BTreeSet<&Text>| 512 + uids.iter().map(|uid| 12 * uid.len() as u64).sum::<u64>();
        match &self.request {
            ApiRequest::ChargeStoredBytes(charge) => Some((&charge.uid, charge.bytes.into())),
            ApiRequest::UpdateMessage(update) if update.author_rule.is_some() => {
                let MessageChange::Edit { payload, .. } = &update.change else { return None };
                Some((update.locator.actor.uid()?, payload.len() as u64))
            }
            ApiRequest::CreateGroup(create) => {
                Some((&create.owner, notice_bytes(create.uids.iter().chain([&create.owner]).collect())))
            }
            ApiRequest::ChangeGroup(change) => {
                use GroupOp::{Add, Create, Join, SetRole, Update};
                let is_charged = matches!(change.op, Create(_) | Add | Update(_) | Join { .. })
                    || matches!(change.op, SetRole(role) if role != Role::Member);
                change.actor.uid().filter(|_| is_charged).map(|uid| (uid, notice_bytes(change.uids.iter().collect())))
            }
            _ => None,
        }
    }

    /// Returns whether the call has failed, but may have changed something or may still do so.
    #[must_use]
    pub fn has_unknown_effect(&self) -> bool {
        use ApiRequest::{CheckFile, CreateFile, Delete, RegisterTarget, RegisterTargetAsUser};
        match (self.outcome(), &self.request) {
            // A registration may already have removed the address from its previous user, a deletion some messages,
            // and an upload may have been charged to the quota.
            (CallOutcome::Unavailable, RegisterTarget(_) | RegisterTargetAsUser(_) | Delete(_) | CreateFile(_)) => true,
            // A sweep is retried like a read, so an earlier attempt may have revoked the file.
            (CallOutcome::Unavailable, CheckFile(check)) => check.sweep.is_some(),
            (outcome, _) => outcome == CallOutcome::Unknown,
        }
    }

    /// Returns whether the same request may succeed later.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        matches!(self.outcome(), CallOutcome::Unavailable | CallOutcome::Unknown)
    }
}

/// A message that some node has written to its log. It may never have been committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredMessage {
    /// The first copy.
    pub record: Record,
    /// The bounds of the timestamps of all copies, because two leaders can store the same SEND at the same seq.
    pub timestamp_ms: (u64, u64),
    /// Time of the first write, in nanoseconds.
    pub at: u64,
}

/// One item of a call to the workload's hook receiver.
#[derive(Clone, Debug)]
pub struct ReportedItem {
    /// Time of the call, in nanoseconds.
    pub at: u64,
    /// The kind of the feed.
    pub feed: FeedKind,
    /// The reported event.
    pub item: HookItem,
    /// Whether the receiver accepted the call.
    pub is_accepted: bool,
}

/// The calls, frames and writes of the request workload.
#[derive(Clone, Debug, Default)]
pub struct RequestHistory {
    /// All attempts of API calls, in the order in which they started.
    pub calls: Vec<RequestCall>,
    /// The SUB, SUBACK, EVENT and decrypted RECV frames of both directions, with the time at which each was written.
    pub frames: Vec<(u64, ConnIx, Frame)>,
    /// The items of all hook calls.
    pub hook_items: Vec<ReportedItem>,
    /// The messages that were written, by channel and seq.
    pub stored: BTreeMap<ChannelKey, BTreeMap<u64, Vec<Arc<StoredMessage>>>>,
    /// The time at which the first node applied the deletion of each message, by channel and seq.
    pub deleted: BTreeMap<ChannelKey, BTreeMap<u64, u64>>,
    /// The channel types that have an interceptor.
    pub intercepted_types: Vec<u8>,
    /// Whether the cluster starts below the newest feature level.
    pub has_upgrade: bool,
    /// Whether the final reads have ended, so that all deliveries must be complete.
    pub is_complete: bool,
}

impl RequestHistory {
    /// Returns the seqs of a channel whose deletion some node has applied.
    #[must_use]
    pub fn deleted_seqs(&self, key: &ChannelKey) -> SeqSet {
        self.deleted.get(key).into_iter().flat_map(BTreeMap::keys).copied().collect()
    }

    /// Returns the calls that `call` continues, newest first.
    pub fn predecessors<'a>(&'a self, call: &RequestCall) -> impl Iterator<Item = &'a RequestCall> + use<'a> {
        let first = call.previous.map(|index| &self.calls[index]);
        std::iter::successors(first, |call| call.previous.map(|index| &self.calls[index]))
    }
}
