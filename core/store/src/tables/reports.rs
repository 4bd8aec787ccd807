//! The commands that store and resolve [reports](crate::reports).

use super::attributes::decode;
use super::command::{AppliedChange, ApplyResult, Outcome, ReadRows, SlotCommand};
use super::messages::update_hooks::UpdateHookParams;
use super::owners::Names;
use super::retention::delete_existing;
use crate::hooks::TaskSubject;
use crate::keys::{self, table};
use crate::reports::{Report, ReportEvent, ReportId, ReportQuota};
use crate::rows::CorruptRow;
use crate::rows::codec::{command_type, message};
use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_base::error::ErrorCode;
use wukong_base::ids::{FeedKind, SlotId};

/// Adds the two users and the channel whose erasure removes `report`.
pub(super) fn add_names(report: Report, names: &mut Names) {
    names.user = Some(report.header.reporter);
    names.peer = Some(report.header.reported);
    names.channel = report.header.message.map(|message| message.channel);
}

/// Stores a report and its hook tasks, unless it is a duplicate or exceeds the reporter's quota (type 215).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddReport {
    /// The new row.
    pub report: Report,
    /// The hash of the reported message or user.
    pub target: [u8; 16],
    /// The reporter's earlier reports that no longer count toward the quota.
    pub released: Vec<ReportId>,
    /// The receivers of `report.created`, and the time of the report.
    pub hooks: UpdateHookParams,
}

message!(AddReport { 1 report, 2 target, 3 released, 4 hooks });

impl SlotCommand for Box<AddReport> {
    command_type!(215);

    fn min_level(&self) -> u16 {
        2
    }

    fn read_keys(&self, slot: SlotId) -> Vec<Bytes> {
        vec![keys::report_quota(slot, &self.report.header.reporter)]
    }

    fn apply(&self, slot: SlotId, index: u64, rows: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        let [quota] = rows else { return Err(CorruptRow) };
        let mut quota: ReportQuota = decode(quota)?.unwrap_or_default();
        quota.reports.retain(|(id, _)| !self.released.contains(id));
        if quota.contains(self.target) {
            return Ok(ApplyResult::done(Vec::new()));
        }
        if quota.is_full() {
            return Ok(ApplyResult::new(Outcome::Rejected(ErrorCode::TooManyReports), Vec::new()));
        }
        let id = ReportId { created_ms: self.hooks.now_ms, slot, index };
        quota.reports.push((id, self.target));
        let header = self.report.header.clone();
        let mut written = vec![
            table::report_quota::put(slot, &header.reporter, &quota),
            table::report::put(slot, id.created_ms, index, &self.report),
        ];
        let subject = TaskSubject::Report(Box::new(ReportEvent { id, header }));
        let tasks = self.hooks.enqueue((slot, index), FeedKind::Reports, &subject, 1, &mut written);
        Ok(ApplyResult { applied_change: Some(AppliedChange::HookTasks(tasks)), ..ApplyResult::done(written) })
    }
}

/// Removes a report if it exists (type 216).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoveReport {
    /// The [`ReportId::created_ms`] of the report.
    pub created_ms: u64,
    /// The [`ReportId::index`] of the report.
    pub index: u64,
}

message!(RemoveReport { 1 created_ms, 2 index });

impl SlotCommand for RemoveReport {
    command_type!(216);

    fn min_level(&self) -> u16 {
        2
    }

    fn read_keys(&self, slot: SlotId) -> Vec<Bytes> {
        vec![keys::report(slot, self.created_ms, self.index)]
    }

    fn apply(&self, slot: SlotId, _: u64, rows: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        Ok(ApplyResult::done(delete_existing(&self.read_keys(slot), rows)))
    }
}
