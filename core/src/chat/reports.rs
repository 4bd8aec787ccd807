//! API calls for reports (http-api 4.18). They run on the leader of the reporter's slot.
//!
//! A report needs only the right to read, because the victim of abuse may be blocked, muted or under a send ban.

use super::messages::updates::{check_access, find};
use super::users::directory::is_known;
use crate::api::{CreateReport, ListReports, ReportTarget, RequireKnownUser, ResolveReport};
use crate::call::rows::{RawGet, Scan};
use crate::call::{CallEnv, Execute, StepResult, respond};
use crate::error::{ErrorCode, Refusal};
use crate::ids::{ChannelKey, FeedKind, SlotId, access, channel};
use crate::shard_msg::ReadJob;
use crate::store::keys::{self, table};
use crate::store::reports::{
    EVIDENCE_BYTES_MAX, REPORT_QUOTA_MS, Report, ReportHeader, ReportId, ReportQuota, ReportedMessage,
};
use crate::tables::Command;
use crate::tables::messages::update_hooks::UpdateHookParams;
use crate::tables::reports::{AddReport, RemoveReport};
use crate::tables::users::logouts::hash;
use crate::user::known::has_directory;
use alloc::boxed::Box;
use alloc::vec::Vec;
use alloc::{format, vec};
use bytes::Bytes;
use core::cmp::Ordering;
use wukong_proto::Actor;

/// The state of a [`CreateReport`] call.
#[derive(Clone, Debug)]
struct ReportCall {
    request: CreateReport,
    slot: SlotId,
    /// The channel of the message, or the person key of the reported user.
    channel: ChannelKey,
    /// The value for [`AddReport::target`].
    target: [u8; 16],
    /// The value for [`AddReport::released`].
    released: Vec<ReportId>,
    /// Whether the quota was used up when the call loaded it.
    is_quota_full: bool,
}

impl Execute for CreateReport {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let slot = env.led_slot_of(&self.uid)?;
        let (channel, message_id) = match &self.target {
            ReportTarget::Message { channel_id, channel_type, message_id, .. } => {
                (access::resolve(&self.uid, channel_id, *channel_type)?, *message_id)
            }
            ReportTarget::Account { reported_uid } => (channel::person_key(reported_uid), 0),
        };
        let target = hash(&format!("{message_id} {} {}", channel.kind, channel.id));
        let quota = table::report_quota::get(slot, &self.uid);
        let call = ReportCall { request: self, slot, channel, target, released: Vec::new(), is_quota_full: false };
        env.load(quota).while_leading(slot).then(move |env, quota| call.check_quota(env, quota.unwrap_or_default()))
    }
}

impl ReportCall {
    /// Finds the old reports that were resolved or erased, and ends a repeated call. That call succeeds even if the
    /// message has been recalled since.
    fn check_quota(mut self, env: &mut CallEnv<'_>, mut quota: ReportQuota) -> StepResult {
        let slot = self.slot;
        let now_ms = env.ctx.steady_ms();
        let is_old = |id: &ReportId| now_ms.saturating_sub(id.created_ms) >= REPORT_QUOTA_MS;
        let old = Vec::from_iter(quota.reports.iter().map(|(id, _)| *id).filter(is_old));
        let queries = Vec::from_iter(old.iter().map(|id| RawGet(keys::report(slot, id.created_ms, id.index))));
        let next = move |env: &mut CallEnv<'_>, rows: Vec<Option<Bytes>>| {
            self.released = old.into_iter().zip(rows).filter_map(|(id, row)| row.is_none().then_some(id)).collect();
            quota.reports.retain(|(id, _)| !self.released.contains(id));
            self.is_quota_full = quota.is_full();
            if quota.contains(self.target) { respond(()) } else { self.collect_evidence(env) }
        };
        if queries.is_empty() { next(env, Vec::new()) } else { env.load(queries).while_leading(slot).then(next) }
    }

    /// Reads the message as the reporter, and copies its current payload.
    fn collect_evidence(self, env: &mut CallEnv<'_>) -> StepResult {
        let reporter = self.request.uid.clone();
        let reason = self.request.reason.clone();
        let ReportTarget::Message { message_id, floor, .. } = self.request.target else {
            let header = ReportHeader { reporter, reported: self.channel.id.clone(), message: None };
            return self.check_user(env, Report { header, reason, ..Report::default() });
        };
        let viewer = Actor::from_login_uid(reporter.clone());
        let job = env.read_job(0, self.channel.clone(), &viewer, find(Vec::new(), vec![message_id]));
        env.read(ReadJob { floor, ..job }).while_leading(self.slot).then(move |env, mut read| {
            check_access(&read)?;
            let record = read.records.pop().filter(|record| !record.is_recalled() && !record.flags.sync_once());
            let record = record.ok_or(ErrorCode::MessageNotFound)?;
            let message = Some(ReportedMessage { channel: self.channel.clone(), message_id, seq: record.seq });
            let header = ReportHeader { reporter, reported: record.from_uid.clone(), message };
            let evidence = Bytes::copy_from_slice(&record.payload[..record.payload.len().min(EVIDENCE_BYTES_MAX)]);
            self.propose(env, Report { header, reason, evidence, payload_bytes: record.payload.len() as u64 })
        })
    }

    /// Proposes a report about a user, unless the directory does not know that user.
    fn check_user(self, env: &mut CallEnv<'_>, report: Report) -> StepResult {
        if !has_directory(env.ctx) {
            return self.propose(env, report);
        }
        let uid = report.header.reported.clone();
        let slot = env.slot_of(&uid);
        let check = env.call_at_leader(slot, RequireKnownUser { uid });
        check.while_leading(self.slot).then(move |env, ()| self.propose(env, report))
    }

    fn propose(self, env: &mut CallEnv<'_>, report: Report) -> StepResult {
        // The copy of a system message could name any user, whose erasure would not find it.
        if report.header.reported == report.header.reporter || report.header.reported == channel::SYSTEM_UID {
            return Err(ErrorCode::NotReportable.into());
        }
        // The command checks this again. A user who has no quota left must not be able to grow the slot's log.
        if self.is_quota_full {
            return Err(ErrorCode::TooManyReports.into());
        }
        let receivers = env.ctx.config.hooks.feeds_of(FeedKind::Reports).map(|config| config.feed.to).collect();
        let hooks = UpdateHookParams { receivers, now_ms: env.ctx.steady_ms() };
        let command = AddReport { report, target: self.target, released: self.released, hooks };
        env.propose(self.slot, Command::AddReport(Box::new(command)))?.then_respond(())
    }
}

impl Execute for RequireKnownUser {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        is_known(env, self.uid.clone(), move |_: &mut CallEnv<'_>, is_known: bool| {
            if is_known { respond(()) } else { Err(Refusal::CodedForUser(ErrorCode::UserNotFound, self.uid)) }
        })
    }
}

/// Like [`CallEnv::led_slot`], for a slot number that the caller has chosen.
fn led_slot(env: &CallEnv<'_>, slot: SlotId) -> Result<SlotId, Refusal> {
    if slot.0 >= env.ctx.config.slots {
        return Err(Refusal::invalid("no report can have this id; take it from GET /reports"));
    }
    env.led_slot(slot)
}

impl Execute for ListReports {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let slot = led_slot(env, self.slot)?;
        // Reports of the same millisecond are ordered by their slots.
        let after = self.after.map(|id| match slot.cmp(&id.slot) {
            Ordering::Less => keys::report(slot, id.created_ms, u64::MAX),
            Ordering::Equal => keys::report(slot, id.created_ms, id.index),
            Ordering::Greater => keys::report(slot, id.created_ms, 0),
        });
        let scan = Scan::new(keys::table_range(slot, table::REPORT), self.limit).after(after);
        env.load(scan).while_leading(slot).then(move |_, page| {
            let rows = page.parse(table::report::Rows)?.into_iter();
            respond(Vec::from_iter(rows.map(|((created_ms, index), row)| (ReportId { created_ms, slot, index }, row))))
        })
    }
}

impl Execute for ResolveReport {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let ReportId { created_ms, slot, index } = self.id;
        let slot = led_slot(env, slot)?;
        env.propose(slot, Command::RemoveReport(RemoveReport { created_ms, index }))?.then_respond(())
    }
}
