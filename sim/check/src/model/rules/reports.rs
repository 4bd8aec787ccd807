//! Reports about messages and users (docs/guide/reports.md).
//!
//! A resolved report counts toward the quota for a day. The model has no such timeout, so the workload resolves no
//! report in a run in which a clock jumps.

use super::{INVALID, Reply, Result, Rule, ensure, expect, limit, require};
use crate::history::History;
use crate::model::execution::Model;
use crate::model::state::Reports;
use bytes::Bytes;
use std::collections::BTreeSet;
use wukong_api::api::{
    ApiRequest, ApiResponse, CreateReport, ListReports, ReportTarget, RequireKnownUser, ResolveReport,
};
use wukong_api::error::{ErrorCode, Refusal};
use wukong_api::ids::access::resolve;
use wukong_api::ids::channel::{SYSTEM_UID, person_key};
use wukong_api::ids::{ChannelKey, slot_of};
use wukong_api::store::reports::{Report, ReportHeader, ReportedMessage};
use wukong_proto::{Actor, Text};

/// Returns the key of a report in [`Reports`].
fn key_of(header: &ReportHeader) -> (ChannelKey, i64) {
    let of_message = |message: &ReportedMessage| (message.channel.clone(), message.message_id);
    header.message.as_ref().map_or_else(|| (person_key(&header.reported), 0), of_message)
}

fn require_known(m: &Model<'_>, uid: &Text) -> Result {
    Ok(require(m.is_known(uid), Refusal::CodedForUser(ErrorCode::UserNotFound, uid.clone()))?)
}

impl Rule for RequireKnownUser {
    fn apply(&self, m: &Model<'_>, _: Reply<'_, Self>) -> Result {
        require_known(m, &self.uid)
    }
}

/// Returns the report that `request` makes about the message or the user with the key `channel`.
fn build(m: &Model<'_>, request: &CreateReport, channel: &ChannelKey) -> Result<Report> {
    let reporter = request.uid.clone();
    let reason = request.reason.clone();
    let ReportTarget::Message { message_id, floor, .. } = request.target else {
        require_known(m, &channel.id)?;
        let header = ReportHeader { reporter, reported: channel.id.clone(), message: None };
        return Ok(Report { header, reason, ..Report::default() });
    };
    // No block, mute or send ban keeps a reader from reporting.
    let view = m.read(&Actor::from_login_uid(reporter.clone()), channel, floor).require_access()?;
    let found = view.by_id(message_id).filter(|message| message.is_referable()).ok_or(ErrorCode::MessageNotFound)?;
    let message = Some(ReportedMessage { channel: channel.clone(), message_id, seq: found.seq });
    let header = ReportHeader { reporter, reported: found.from_uid.clone(), message };
    let evidence = Bytes::from_iter(found.content().iter().copied().take(16_384));
    Ok(Report { header, reason, evidence, payload_bytes: found.content().len() as u64 })
}

impl Rule for CreateReport {
    fn apply(&self, m: &Model<'_>, _: Reply<'_, Self>) -> Result {
        limit(self.reason.len(), 1_024)?;
        let key = match &self.target {
            ReportTarget::Message { channel_id, channel_type, message_id, .. } => {
                (resolve(&self.uid, channel_id, *channel_type)?, *message_id)
            }
            ReportTarget::Account { reported_uid } => (person_key(reported_uid), 0),
        };
        if m.derive(|m| m.get::<Reports>(&self.uid).contains_key(&key)) {
            return Ok(());
        }
        let report = build(m, self, &key.0)?;
        let reported = &report.header.reported;
        require(*reported != self.uid && *reported != SYSTEM_UID, ErrorCode::NotReportable)?;
        m.modify(&self.uid, |reports: &mut Reports| {
            reports.entry(key).or_insert(Some(report));
            Ok(require(reports.len() <= 20, ErrorCode::TooManyReports)?)
        })
    }
}

/// Returns the users who have tried to make a report.
pub(in crate::model) fn reporters(h: &History) -> BTreeSet<&Text> {
    let requests = h.requests.calls.iter().map(|call| &call.request);
    requests.filter_map(|request| if let ApiRequest::CreateReport(r) = request { Some(&r.uid) } else { None }).collect()
}

impl Rule for ListReports {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        require(self.slot.0 < m.h.slots, INVALID)?;
        let page = reply.get()?;
        let ids = self.after.iter().chain(page.iter().map(|(id, _)| id));
        ensure(ids.is_sorted_by(|a, b| a < b), format_args!("ascending IDs after the cursor"))?;
        ensure(page.len() <= self.limit as usize, format_args!("at most {} reports", self.limit))?;
        let is_complete = self.after.is_none() && page.len() < self.limit as usize;
        let mut users = reporters(m.h);
        users.retain(|uid| slot_of(uid, m.h.slots) == self.slot);
        users.extend(page.iter().map(|(_, report)| &report.header.reporter));
        m.for_each(&Vec::from_iter(users), |uid| {
            let mut actual = Vec::from_iter(page.iter().map(|(_, report)| report));
            actual.retain(|report| report.header.reporter == **uid);
            actual.sort_by_key(|report| key_of(&report.header));
            let reports = m.get::<Reports>(*uid);
            let expected = reports.values().flatten().filter(|report| is_complete || actual.contains(report));
            expect("the reports", &actual, &expected.collect())
        })
    }
}

impl Rule for ResolveReport {
    fn apply(&self, m: &Model<'_>, _: Reply<'_, Self>) -> Result {
        require(self.id.slot.0 < m.h.slots, INVALID)?;
        // The workload takes the IDs of existing reports only from lists.
        let listed = m.h.requests.calls.iter().find_map(|call| match &call.response {
            Some(ApiResponse::Reports(page)) => page.iter().find(|(id, _)| *id == self.id),
            _ => None,
        });
        if let Some((_, report)) = listed {
            let key = key_of(&report.header);
            m.update(&report.header.reporter, move |reports: &mut Reports| _ = reports.insert(key.clone(), None));
        }
        Ok(())
    }
}

/// Returns whether the report with this `header` was made, although it may be resolved.
pub(in crate::model) fn is_reported(m: &Model<'_>, header: &ReportHeader) -> bool {
    let reports = m.get::<Reports>(&header.reporter);
    reports.get(&key_of(header)).is_some_and(|report| report.as_ref().is_none_or(|report| report.header == *header))
}

/// Returns whether `uid` has made a report that none of `delivered` describes.
pub(in crate::model) fn has_undelivered(m: &Model<'_>, uid: &Text, delivered: &[&ReportHeader]) -> bool {
    let is_delivered =
        |key: &(ChannelKey, i64)| delivered.iter().any(|header| header.reporter == *uid && key_of(header) == *key);
    !m.get::<Reports>(uid).keys().all(is_delivered)
}
