//! Routes for message events, which update a message after it was sent, for example to stream AI output (http-api 5).
//!
//! The events of a message are grouped into *lanes*. A lane is one stream of updates, identified by its `event_key`.

use crate::api::routes::prelude::*;
use wukong_api::api::{EventRequest, EventSync, LanePage};
use wukong_hooks::message::stream::event_row;
use wukong_types::messages::events::{AppendEventResponse, AppendedEvent, EventPage, EventTarget, SyncEventsResponse};

pub fn routes() -> Vec<Route> {
    routes! { "Messages":
        append_event,
        sync_events,
    }
}

async fn append_event(api: ApiState, Call { body, .. }: Call<op::AppendEvent>) -> HandlerResult<AppendEventResponse> {
    let EventTarget { channel, client_msg_no, from_uid, id } = body.target;
    let request = EventRequest {
        channel_id: channel.channel_id.0.clone(),
        channel_type: channel.channel_type,
        client_msg_no: client_msg_no.as_str().into(),
        event_id: body.event_id.as_str().into(),
        event_type: body.event_type.into(),
        from_uid: from_uid.into(),
        message_id: id.get()?,
        event_key: body.event_key.into(),
        visibility: body.visibility.into(),
        occurred_at: body.occurred_at,
        payload: body.payload.into_text().into(),
    };
    let event = call_shard(&api, request).await?;
    let data = AppendedEvent {
        client_msg_no,
        event_key: event.event_key.to_string(),
        event_id: body.event_id,
        msg_event_seq: event.seq,
        stream_status: event.status.name().to_owned(),
        channel_id: channel.channel_id.0.to_string(),
        channel_type: channel.channel_type,
        from_uid: event.from_uid.to_string(),
        incomplete: event.incomplete,
    };
    Ok(Json::new(&AppendEventResponse { status: 200, data }))
}

async fn sync_events(
    api: ApiState,
    Call { body, .. }: Call<op::SyncEvents>,
) -> HandlerResult<SyncEventsResponse<'static>> {
    if body.limit < 0 {
        return Err(HttpError::new("limit must not be negative"));
    }
    let EventTarget { channel, client_msg_no, from_uid, id } = body.target;
    let after_seq = body.from_msg_event_seq;
    let request = EventSync {
        actor: Actor::from_login_uid(body.login_uid),
        from_uid: from_uid.into(),
        channel_id: channel.channel_id.0,
        channel_type: channel.channel_type,
        client_msg_no: client_msg_no.as_str().into(),
        event_key: body.event_key.as_str().into(),
        after_seq,
        limit: body.limit.try_into().unwrap_or(u32::MAX),
        include_private: body.include_private == 1,
        for_message_id: id.get()?,
    };
    let LanePage { lanes, more } = call_shard(&api, request).await?;
    let data = EventPage {
        client_msg_no,
        from_msg_event_seq: after_seq,
        next_msg_event_seq: lanes.last().map_or(after_seq, |lane| lane.seq),
        more: more.into(),
        events: lanes.iter().map(event_row).collect(),
        filtered_by_event_key: body.event_key,
    };
    Ok(Json::borrowed(&SyncEventsResponse { status: 200, data }))
}
