//! Routes for reports about messages and users (http-api 4.18).

use super::conversations::conversation_floor;
use super::page_size;
use super::prelude::*;
use super::reactions::explain_missing_message;
use crate::api::streaming::call_with_reservation;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use wukong_api::api::{ChannelLocator, CreateReport, ListReports, REPORT_PAGE_MAX, ReportTarget, ResolveReport};
use wukong_api::ids::SlotId;
use wukong_api::store::reports::{self, ReportId};
use wukong_hooks::message::report::report_summary;
use wukong_net::concurrent::{self, StreamExt};
use wukong_types::reports::Report;

/// The default number of reports per page.
const PAGE_SIZE_DEFAULT: usize = 20;
/// The maximum number of slots that one request reads concurrently. Each can return 1 MiB.
const CONCURRENT_SLOTS_MAX: usize = 16;

pub(super) fn routes() -> Vec<Route> {
    routes! { "Reports":
        report_message.coded_errors(),
        report_user.coded_errors(),
        list_reports.console(&[Read(Messages)]),
        get_report,
        resolve_report.console(&[Write(Messages)]),
    }
}

async fn report_message(api: ApiState, Call { caller, subject, body }: Call<op::ReportMessage>) -> HandlerResult {
    let locator = body.channel.require_type()?.into_locator(subject.actor());
    let message_id = body.id.get_exact()?;
    let floor = conversation_floor(&api, &caller, &locator).await?;
    let ChannelLocator { channel_id, channel_type, .. } = locator;
    let target = ReportTarget::Message { channel_id, channel_type, message_id, floor };
    let request = CreateReport { uid: subject.login_uid.0, target, reason: body.reason.into() };
    call_with_reservation(&api, request).await.map_err(|error| explain_missing_message(error, message_id))?;
    Ok(ok())
}

async fn report_user(api: ApiState, Call { subject, body, .. }: Call<op::ReportUser>) -> HandlerResult {
    let target = ReportTarget::Account { reported_uid: body.reported_uid.0 };
    call_ok(&api, CreateReport { uid: subject.login_uid.0, target, reason: body.reason.into() }).await
}

fn parse_id(text: &str) -> Result<ReportId, HttpError> {
    let invalid = || HttpError::new(format!("\"{text:.64}\" is not the id of a report; take it from GET /reports"));
    ReportId::parse(text).ok_or_else(invalid)
}

fn report_json((id, report): (ReportId, reports::Report)) -> Report {
    Report {
        summary: report_summary(id, &report.header),
        reason: report.reason.to_string(),
        payload: STANDARD.encode(&report.evidence),
        payload_bytes: report.payload_bytes,
    }
}

/// Merges the oldest reports of all slots. Fails if a slot is unavailable, because a later page would miss its reports.
async fn list_reports(api: ApiState, Call { body: query, .. }: Call<op::ListReports>) -> HandlerResult<Paged<Report>> {
    let limit = page_size(query.limit, PAGE_SIZE_DEFAULT, REPORT_PAGE_MAX as usize);
    let after = (!query.after.is_empty()).then(|| parse_id(&query.after)).transpose()?;
    let read = |slot| call_shard(&api, ListReports { slot: SlotId(slot), after, limit: limit as u32 });
    let mut pages = concurrent::stream(0..api.hooks.slot_count, CONCURRENT_SLOTS_MAX, read);
    let mut oldest = Vec::new();
    while let Some(page) = pages.next().await {
        oldest.extend(page?);
        oldest.sort_by_key(|(id, _)| *id);
        oldest.truncate(limit);
    }
    let next = oldest.get(limit - 1).map(|(id, _)| id.to_string()).unwrap_or_default();
    Ok(Json::new(&Paged { items: oldest.into_iter().map(report_json).collect(), next }))
}

async fn get_report(api: ApiState, Call { body: query, .. }: Call<op::GetReport>) -> HandlerResult<Report> {
    let id = parse_id(&query.id.0)?;
    let after = Some(ReportId { index: id.index.saturating_sub(1), ..id });
    let page = call_shard(&api, ListReports { slot: id.slot, after, limit: 1 }).await?;
    let missing = || HttpError::new(format!("report {id} is resolved, erased or unknown; GET /reports has the others"));
    let report = page.into_iter().find(|(other, _)| *other == id).ok_or_else(missing)?;
    Ok(Json::new(&report_json(report)))
}

async fn resolve_report(api: ApiState, Call { body, .. }: Call<op::ResolveReport>) -> HandlerResult {
    call_ok(&api, ResolveReport { id: parse_id(&body.id.0)? }).await
}
