//! Events of messages (http-api 5).

use super::{Answer, Api, Failed, Members, Table, answer, ask, unexpected};
use axum::extract::State;
use bytes::Bytes;
use serde_json::json;
use std::sync::Arc;
use wukong_api::api::{ApiAnswer, ApiRequest, EventRequest, EventSync};
use wukong_hooks::message::stream::Row;
use wukong_proto::Text;

pub(super) fn routes(table: Table) -> Table {
    table.post("/message/event", append).post("/message/eventsync", sync)
}

/// POST /message/event
pub async fn append(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    let m = Members::parse(&body)?;
    let request = EventRequest {
        channel_id: Text::from(m.text("channel_id")?),
        channel_type: m.u8("channel_type")?,
        client_msg_no: Text::from(m.text("client_msg_no")?),
        event_id: Text::from(m.text("event_id")?),
        event_type: Text::from(m.text("event_type")?),
        from_uid: Text::from(m.text("from_uid")?),
        message_id: m.i64("message_id")?,
        event_key: Text::from(m.text("event_key")?),
        visibility: Text::from(m.text("visibility")?),
        occurred_at: m.i64("occurred_at")?,
        payload: m.json("payload").into(),
    };
    let (channel_id, channel_type) = (request.channel_id.clone(), request.channel_type);
    let (client_msg_no, event_id) = (request.client_msg_no.clone(), request.event_id.clone());
    match ask(&api, ApiRequest::AppendEvent(Box::new(request))).await? {
        ApiAnswer::Event(told) => Ok(answer::data(&json!({
            "client_msg_no": client_msg_no.as_str(),
            "event_key": told.event_key.as_str(),
            "event_id": event_id.as_str(),
            "msg_event_seq": told.seq,
            "stream_status": told.status.name(),
            "channel_id": channel_id.as_str(),
            "channel_type": channel_type,
            "from_uid": told.from_uid.as_str(),
        }))),
        _ => Err(unexpected()),
    }
}

/// POST /message/eventsync
pub async fn sync(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    let m = Members::parse(&body)?;
    let limit = match m.i64("limit")? {
        ..0 => return Err(Failed::new("limit must not be negative")),
        n => u32::try_from(n).unwrap_or(u32::MAX),
    };
    let (client_msg_no, event_key) = (m.text("client_msg_no")?, m.text("event_key")?);
    let from = m.u64("from_msg_event_seq")?;
    let request = EventSync {
        from_uid: Text::from(m.text("from_uid")?),
        channel_id: Text::from(m.text("channel_id")?),
        channel_type: m.u8("channel_type")?,
        client_msg_no: Text::from(client_msg_no.as_str()),
        event_key: Text::from(event_key.as_str()),
        from,
        limit,
        include_private: m.u8("include_private")? == 1,
        shown_with: 0,
    };
    match ask(&api, ApiRequest::EventSync(Box::new(request))).await? {
        ApiAnswer::Events(lanes, more) => Ok(answer::data(&json!({
            "client_msg_no": client_msg_no,
            "from_msg_event_seq": from,
            "next_msg_event_seq": lanes.last().map_or(from, |l| l.seq),
            "more": u8::from(more),
            "events": lanes.iter().map(Row::from).collect::<Vec<_>>(),
            "filtered_by_event_key": event_key,
        }))),
        _ => Err(unexpected()),
    }
}
