//! Converts the fields of a report that webhooks and the HTTP API share.

use wukong_api::store::reports::{ReportHeader, ReportId};
use wukong_types::reports::{ReportSummary, ReportedMessage};

/// Creates the JSON form of the report `id`, without its texts.
#[must_use]
pub fn report_summary(id: ReportId, header: &ReportHeader) -> ReportSummary {
    ReportSummary {
        id: id.to_string(),
        created_at_ms: id.created_ms,
        reporter_uid: header.reporter.to_string(),
        reported_uid: header.reported.to_string(),
        message: header.message.as_ref().map(|message| ReportedMessage {
            channel_id: message.channel.id.to_string(),
            channel_type: message.channel.kind,
            message_idstr: message.message_id.to_string(),
            message_seq: message.seq,
        }),
    }
}
