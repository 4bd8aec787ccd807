//! The route that imports messages from another server (http-api 21.6).

use super::{Api, ChannelParam, Fields, HandlerResult, HttpError, RouteTable, call_expect_done, sends};
use axum::extract::State;
use bytes::Bytes;
use std::sync::Arc;
use wukong_api::api::ApiRequest;
use wukong_api::ids::channel::stored_key_for_read;
use wukong_api::limits;
use wukong_api::store::Record;
use wukong_api::store::record::Extras;
use wukong_proto::{Setting, Text};

pub(super) fn routes(table: RouteTable) -> RouteTable {
    table.post("/message/import", import)
}

/// Handles `POST /message/import`: appends messages to a channel and preserves their seqs, ids and timestamps.
async fn import(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    let fields = Fields::parse(&body)?;
    let channel_param = ChannelParam::from_fields(&fields)?.require_type()?;
    let channel = stored_key_for_read("", &channel_param.id, channel_param.kind).map_err(|_| {
        HttpError::new("invalid channel_id; the id of a person channel must contain both uids, as in a@b")
    })?;
    let messages = fields.objects("messages", limits::IMPORT_MESSAGES_MAX)?;
    let messages = messages.into_iter().map(|message| parse_record(&message.fields()?)).collect::<Result<_, _>>()?;
    call_expect_done(&api, ApiRequest::Import { channel, messages }).await.map(super::ok_response)
}

fn parse_record(fields: &Fields) -> Result<Record, HttpError> {
    if !fields.has("timestamp") || fields.message_id("message_id")? < 0 {
        return Err(HttpError::new("each message needs a timestamp, and its message_id must not be negative"));
    }
    Ok(Record {
        seq: fields.u64("message_seq")?,
        message_id: fields.message_id("message_id")?,
        timestamp_ms: u64::from(fields.u32("timestamp")?) * 1000,
        flags: sends::parse_flags(fields)?,
        setting: Setting(fields.u8("setting")?),
        expire: fields.u32("expire")?,
        from_uid: Text::from(fields.text("from_uid")?),
        client_msg_no: Text::from(fields.text("client_msg_no")?),
        topic: Text::from(fields.text("topic")?),
        payload: fields.bytes("payload")?.into(),
        extras: Extras { audience: fields.texts("subscribers", limits::AUDIENCE_MAX)?, ..Extras::default() }
            .into_non_empty(),
        ..Record::default()
    })
}
