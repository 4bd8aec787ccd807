//! API requests that manage retention rules and delete data (docs/operations/retention.md).
//!
//! Long operations are split into steps. Each step is one request with a bounded cost, and its response says how to
//! continue. Any step may be retried, and an interrupted operation may be restarted.
//!
//! All channel ids are in *stored form*, which is the same for all users, for example `bob@alice` for a person channel.
//! A channel's *generation* is the ID of its log.
//!
//! A *hook receiver* is a webhook, a plugin or the search index. A *hook task* records the messages that still have to
//! be delivered to a receiver, and a *dead letter* records those whose delivery is no longer retried.

mod deletion;

pub use deletion::{Deletion, DeletionProgress, DeletionStage, Selection};
pub use wukong_store::tables::cleanup::RowSubject;

use super::spec::{CheckResult, Validate, check_stored_id, check_uid, invalid};
use crate::limits;
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::Range;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{ChannelKey, SlotId};
use wukong_proto::Text;
use wukong_store::lists::ListKind;
use wukong_store::retention::{RetentionRule, SeqSet};
use wukong_store::tables::{TABLES, Table};

/// Sets or removes a retention rule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetRule {
    /// The channel that the rule applies to. An empty id selects all channels of the type, and an empty id with
    /// type 0 selects all channels.
    pub scope: ChannelKey,
    /// The new rule. `None` removes the rule.
    pub rule: Option<RetentionRule>,
}

impl Validate for SetRule {
    fn check(&self) -> CheckResult {
        check_stored_id(&self.scope.id)
    }
}

/// Reads the rules whose scope has the given channel id. Each rule comes with its channel type.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadRules {
    /// The channel id. Empty selects the rules for channel types and the rule for all channels.
    pub id: Text,
}

impl Validate for ReadRules {
    fn check(&self) -> CheckResult {
        check_stored_id(&self.id)
    }
}

/// Returns the rule for the channels of type `kind` that have no rule of their own. `defaults` is the response to a
/// [`ReadRules`] with an empty id. The result has no limits if no default applies.
#[must_use]
pub fn default_rule(defaults: &[(u8, RetentionRule)], kind: u8) -> RetentionRule {
    let find = |kind| defaults.iter().find(|(scope, _)| *scope == kind);
    find(kind).or_else(|| find(0)).map(|(_, rule)| *rule).unwrap_or_default()
}

/// Scans one page of a slot's channels for those in which a deletion by [`Selection::Rule`] may delete messages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScanRetention {
    /// The slot to scan.
    pub slot: SlotId,
    /// The default rules by channel type, with the rule for all channels as type 0 (see [`default_rule`]).
    pub defaults: Vec<(u8, RetentionRule)>,
    /// The `next` of the previous response, or `None` for the first page.
    pub after: Option<ChannelKey>,
}

impl Validate for ScanRetention {
    fn check(&self) -> CheckResult {
        if self.defaults.len() > 1 << u8::BITS {
            return invalid("specify at most one default rule per channel type");
        }
        self.after.iter().try_for_each(|after| check_stored_id(&after.id))
    }
}

/// The result of scanning one page of channels for a retention pass.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetentionCandidates {
    /// The number of channels in the page.
    pub scanned: u64,
    /// The channels that have messages with an expiry time, or that may exceed their rule.
    pub channels: Vec<ChannelKey>,
    /// The `after` for the next request, or `None` on the last page.
    pub next: Option<ChannelKey>,
}

/// Reports whether this node leads a slot, and how many channel logs the slot's shard still has to prune. Pruning
/// removes the rows of deleted messages from storage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadLocalStatus {
    /// The slot to report on.
    pub slot: SlotId,
}

impl Validate for ReadLocalStatus {
    fn check(&self) -> CheckResult {
        Ok(())
    }
}

/// The status of a slot on this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalStatus {
    /// Whether this node leads the slot.
    pub is_leader: bool,
    /// The number of channel logs that the slot's shard still has to prune.
    pub unpruned: u64,
}

/// Reads which messages of some channels are deleted. The search index uses this to follow deletions.
///
/// The response has the states of the first channels of the request, in the same order. If it omits the last channels
/// to limit its size, the caller requests them again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadLogStates {
    /// The slot of the channels.
    pub slot: SlotId,
    /// The channels to report on, at most [`LOG_STATES_MAX`](limits::LOG_STATES_MAX).
    pub channels: Vec<ChannelKey>,
}

impl Validate for ReadLogStates {
    fn check(&self) -> CheckResult {
        if !(1..=limits::LOG_STATES_MAX).contains(&self.channels.len()) {
            return invalid("specify 1 to 256 channels per call");
        }
        self.channels.iter().try_for_each(|channel| check_stored_id(&channel.id))
    }
}

/// The generation of a channel, and its deleted messages.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogState {
    /// The generation, or 0 if the channel has no log.
    pub generation: u64,
    /// The seqs of the deleted messages.
    pub deleted: SeqSet,
}

/// Scans one page of a slot's channels for member lists, deny lists and allow lists that contain a user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindUserLists {
    /// The slot to scan.
    pub slot: SlotId,
    /// The user to search for.
    pub uid: Text,
    /// The `next` of the previous response, or `None` for the first page.
    pub after: Option<ChannelKey>,
}

impl Validate for FindUserLists {
    fn check(&self) -> CheckResult {
        check_uid(&self.uid)?;
        self.after.iter().try_for_each(|after| check_stored_id(&after.id))
    }
}

/// The result of scanning one page of channels for a user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserLists {
    /// The lists that contain the user, each identified by its channel and kind.
    pub lists: Vec<(ChannelKey, ListKind)>,
    /// The `after` for the next request, or `None` on the last page.
    pub next: Option<ChannelKey>,
}

/// Erases the rows of a user or a channel in one page of a table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EraseRows {
    /// One of the [`RowSubject::slots`].
    pub slot: SlotId,
    /// The id of a `meta` table. The request is invalid if the table is exempt from erasure.
    pub table: u8,
    /// The user or channel.
    pub subject: RowSubject,
    /// The `next` of the previous response, or `None` for the first page.
    pub after: Option<Bytes>,
    /// If `true`, only counts the rows.
    pub dry_run: bool,
}

impl EraseRows {
    /// Returns the feature level of the subject and the table. An unknown table is invalid at any level.
    pub(super) fn required_level(&self) -> u16 {
        if matches!(self.subject, RowSubject::DeletedAccount(_)) {
            return 2;
        }
        Table::erasable(self.table).map_or(wukong_store::levels::FIRST_LEVEL, Table::min_level)
    }

    /// Returns the first request of each scan that `subject` needs. `slots` is the number of all slots.
    pub fn all(subject: &RowSubject, slots: u16, dry_run: bool) -> impl Iterator<Item = Self> {
        TABLES.iter().flat_map(move |table| {
            let slots = subject.slots(table, slots);
            let table = table.table_id.unwrap_or_default();
            slots.map(move |slot| Self { slot, table, subject: subject.clone(), after: None, dry_run })
        })
    }
}

impl Validate for EraseRows {
    fn check(&self) -> CheckResult {
        match &self.subject {
            RowSubject::User(uid) | RowSubject::DeletedAccount(uid) => check_uid(uid),
            RowSubject::Channel(channel) | RowSubject::Addressed(_, channel) => check_stored_id(&channel.id),
        }
    }
}

/// The result of an [`EraseRows`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErasedRows {
    /// The number of erased rows for each [`Tally`](wukong_store::tables::owners::Tally).
    pub counts: [u32; 4],
    /// The `after` for the next request, or `None` on the last page.
    pub next: Option<Bytes>,
}

/// A position in a scan of a slot's hook tasks and dead letters. The hook tasks come first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HookRowPosition {
    /// `true` if the scan has reached the dead letters.
    pub is_dead_letter: bool,
    /// The last key that was scanned, without its slot and table prefix. Empty at the start of a table.
    pub after: Bytes,
}

/// Reads one page of a slot's hook tasks or dead letters. Deletions that have all reached
/// [`DeletionStage::HookTasks`] can share these pages, instead of each reading them in its own steps.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScanHookRows {
    /// The slot to scan.
    pub slot: SlotId,
    /// The `next` of the previous response, or the default for the first page.
    pub position: HookRowPosition,
}

impl Validate for ScanHookRows {
    fn check(&self) -> CheckResult {
        Ok(())
    }
}

/// The result of a [`ScanHookRows`], for [`Deletion::record_hook_rows`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HookRowPage {
    /// `true` if the rows are dead letters.
    pub is_dead_letter: bool,
    /// The channel and the seqs of each row that refers to messages.
    pub seqs: Vec<(ChannelKey, Range<u64>)>,
    /// The position of the next page, or `None` after the last page of the dead letters.
    pub next: Option<HookRowPosition>,
}

/// Reads the index of the last entry that a slot's leader has applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadAppliedIndex {
    /// The slot to query.
    pub slot: SlotId,
}

impl Validate for ReadAppliedIndex {
    fn check(&self) -> CheckResult {
        Ok(())
    }
}

/// Removes applied entries from this node's log of a slot, because they can contain deleted stream text and old tokens.
/// A replica that still needs these entries receives a snapshot instead.
///
/// The response is `true` if the log has no entry up to `up_to`. Otherwise the request must be repeated later.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TruncateLog {
    /// The slot whose log is truncated.
    pub slot: SlotId,
    /// The index of the last entry to remove. Entries that are not applied yet are never removed.
    pub up_to: u64,
}

impl Validate for TruncateLog {
    fn check(&self) -> CheckResult {
        Ok(())
    }
}

/// Reports the status of this node's clock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadClock {
    /// If `true`, also confirms a forward jump of the clock. The status changes once the confirmation is durable.
    pub confirm: bool,
}

impl Validate for ReadClock {
    fn check(&self) -> CheckResult {
        Ok(())
    }
}
