//! Routes for message events, which update a message after it was sent, for example to stream AI output (http-api 5).
//!
//! The events of a message are grouped into *lanes*. A lane is one stream of updates, identified by its `event_key`.

use super::{Api, Fields, HandlerResult, HttpError, RouteTable, call_shard, response, unexpected_response};
use axum::extract::State;
use bytes::Bytes;
use serde_json::json;
use std::sync::Arc;
use wukong_api::api::{ApiRequest, ApiResponse, EventRequest, EventSync};
use wukong_hooks::message::stream::EventRow;
use wukong_proto::Text;

pub(super) fn routes(table: RouteTable) -> RouteTable {
    table.post("/message/event", append).post("/message/eventsync", sync)
}

/// Handles `POST /message/event`: appends an event to a message.
pub async fn append(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    let fields = Fields::parse(&body)?;
    let request = EventRequest {
        channel_id: Text::from(fields.text("channel_id")?),
        channel_type: fields.u8("channel_type")?,
        client_msg_no: Text::from(fields.text("client_msg_no")?),
        event_id: Text::from(fields.text("event_id")?),
        event_type: Text::from(fields.text("event_type")?),
        from_uid: Text::from(fields.text("from_uid")?),
        message_id: fields.message_id("message_id")?,
        event_key: Text::from(fields.text("event_key")?),
        visibility: Text::from(fields.text("visibility")?),
        occurred_at: fields.i64("occurred_at")?,
        payload: fields.json("payload").into(),
    };
    let (channel_id, channel_type) = (request.channel_id.clone(), request.channel_type);
    let (client_msg_no, event_id) = (request.client_msg_no.clone(), request.event_id.clone());
    match call_shard(&api, ApiRequest::AppendEvent(Box::new(request))).await? {
        ApiResponse::Event(event) => {
            let mut data = json!({
                "client_msg_no": client_msg_no.as_str(),
                "event_key": event.event_key.as_str(),
                "event_id": event_id.as_str(),
                "msg_event_seq": event.seq,
                "stream_status": event.status.name(),
                "channel_id": channel_id.as_str(),
                "channel_type": channel_type,
                "from_uid": event.from_uid.as_str(),
            });
            if event.incomplete {
                data["incomplete"] = true.into();
            }
            Ok(response::data(&data))
        }
        _ => Err(unexpected_response()),
    }
}

/// Handles `POST /message/eventsync`: returns the lanes of a message. A lane is included only if its last event has a
/// seq above `from_msg_event_seq`.
pub async fn sync(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    let fields = Fields::parse(&body)?;
    let limit = match fields.i64("limit")? {
        ..0 => return Err(HttpError::new("limit must not be negative")),
        n => u32::try_from(n).unwrap_or(u32::MAX),
    };
    let (client_msg_no, event_key) = (fields.text("client_msg_no")?, fields.text("event_key")?);
    let after_seq = fields.u64("from_msg_event_seq")?;
    let request = EventSync {
        login_uid: Text::from(fields.text("login_uid")?),
        from_uid: Text::from(fields.text("from_uid")?),
        channel_id: Text::from(fields.text("channel_id")?),
        channel_type: fields.u8("channel_type")?,
        client_msg_no: Text::from(client_msg_no.as_str()),
        event_key: Text::from(event_key.as_str()),
        after_seq,
        limit,
        include_private: fields.u8("include_private")? == 1,
        for_message_id: fields.message_id("message_id")?,
    };
    match call_shard(&api, ApiRequest::EventSync(Box::new(request))).await? {
        ApiResponse::Events(lanes, more) => Ok(response::data(&json!({
            "client_msg_no": client_msg_no,
            "from_msg_event_seq": after_seq,
            "next_msg_event_seq": lanes.last().map_or(after_seq, |lane| lane.seq),
            "more": u8::from(more),
            "events": lanes.iter().map(EventRow::from).collect::<Vec<_>>(),
            "filtered_by_event_key": event_key,
        }))),
        _ => Err(unexpected_response()),
    }
}
