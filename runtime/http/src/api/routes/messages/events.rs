//! Routes for message events, which update a message after it was sent, for example to stream AI output (http-api 5).
//!
//! The events of a message are grouped into *lanes*. A lane is one stream of updates, identified by its `event_key`.

use crate::api::routes::prelude::*;
use wukong_api::api::{EventRequest, EventSync, LanePage};
use wukong_hooks::message::stream::event_row;
use wukong_types::messages::events::EventRow;

pub fn routes() -> Vec<Route> {
    routes! { "Messages":
        append_event.example(
            r#"{"channel_id":"group1","channel_type":2,"client_msg_no":"n1","from_uid":"ann","event_id":"e1",
                "event_type":"stream.delta","payload":{"kind":"text","delta":"he"}}"#
        ),
        sync_events.example(r#"{"channel_id":"group1","channel_type":2,"client_msg_no":"n1","from_uid":"ann"}"#),
    }
}

/// The message that events belong to.
#[derive(Deserialize, ToSchema)]
struct EventTarget {
    #[serde(rename = "..channel")]
    channel: ChannelParam,
    /// The `client_msg_no` of the message.
    #[schema(min_length = 1)]
    client_msg_no: String,
    /// The uid of the message's sender.
    from_uid: String,
    #[serde(rename = "..id")]
    id: MessageIdParam,
}

#[derive(Deserialize, ToSchema)]
struct AppendEventRequest {
    #[serde(rename = "..target")]
    target: EventTarget,
    /// The caller's ID for the event. A request with the same ID is treated as the same event.
    #[schema(min_length = 1)]
    event_id: String,
    /// The event type, such as `stream.delta`, `stream.close` or `stream.snapshot`.
    #[schema(min_length = 1)]
    event_type: String,
    /// The lane that the event belongs to. A lane is one sequence of events within a message. Default: `main`.
    event_key: String,
    /// `public` or `private`. From its first private event, a lane is hidden from the channel's members.
    visibility: String,
    /// The time of the event, in Unix milliseconds.
    occurred_at: i64,
    /// The event data.
    payload: AnyJson,
}

#[derive(Serialize, ToSchema)]
struct AppendEventResponse<'a> {
    /// Always 200.
    status: u16,
    data: AppendedEvent<'a>,
}

#[derive(Serialize, ToSchema)]
struct AppendedEvent<'a> {
    client_msg_no: &'a str,
    event_key: &'a str,
    event_id: &'a str,
    /// The seq of the event within its message.
    msg_event_seq: u64,
    /// The status of the lane after the event.
    stream_status: &'a str,
    channel_id: &'a str,
    channel_type: u8,
    from_uid: &'a str,
    /// True if a crash has lost text of the lane. A `stream.snapshot` event with the whole text repairs the lane.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    incomplete: bool,
}

/// Appends an event to a message, such as streamed text, the end of a stream or an edit.
///
/// The message must be stored, and must not be deleted or expired. `from_uid` or `message_id` selects it if several
/// senders used the `client_msg_no`.
#[utoipa::path(post, path = "/message/event")]
async fn append_event(
    api: ApiState,
    Body(body): Body<AppendEventRequest>,
) -> HandlerResult<AppendEventResponse<'static>> {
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
        payload: body.payload.0.into(),
    };
    let event = call_shard(&api, request).await?;
    let data = AppendedEvent {
        client_msg_no: &client_msg_no,
        event_key: &event.event_key,
        event_id: &body.event_id,
        msg_event_seq: event.seq,
        stream_status: event.status.name(),
        channel_id: &channel.channel_id.0,
        channel_type: channel.channel_type,
        from_uid: &event.from_uid,
        incomplete: event.incomplete,
    };
    Ok(Json::borrowed(&AppendEventResponse { status: 200, data }))
}

#[derive(Deserialize, ToSchema)]
struct SyncEventsRequest {
    #[serde(rename = "..target")]
    target: EventTarget,
    /// The user for whom the lanes are read. Without it, the backend itself reads them.
    login_uid: String,
    /// The lane to return. Default: all lanes.
    event_key: String,
    /// Return only lanes that changed after this event seq.
    from_msg_event_seq: u64,
    /// The maximum number of lanes. Default: 200.
    #[schema(minimum = 0)]
    limit: i64,
    /// 1: also return private events.
    include_private: u8,
}

#[derive(Serialize, ToSchema)]
struct SyncEventsResponse<'a> {
    /// Always 200.
    status: u16,
    data: EventPage<'a>,
}

#[derive(Serialize, ToSchema)]
struct EventPage<'a> {
    client_msg_no: &'a str,
    from_msg_event_seq: u64,
    /// The value of `from_msg_event_seq` for the next request.
    next_msg_event_seq: u64,
    /// 1 if more lanes follow.
    more: u8,
    /// The last event of each lane.
    events: Vec<EventRow<'a>>,
    /// The `event_key` of the request.
    filtered_by_event_key: &'a str,
}

/// Returns the current state of a message's event lanes.
#[utoipa::path(post, path = "/message/eventsync")]
async fn sync_events(api: ApiState, Body(body): Body<SyncEventsRequest>) -> HandlerResult<SyncEventsResponse<'static>> {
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
        client_msg_no: &client_msg_no,
        from_msg_event_seq: after_seq,
        next_msg_event_seq: lanes.last().map_or(after_seq, |lane| lane.seq),
        more: more.into(),
        events: lanes.iter().map(event_row).collect(),
        filtered_by_event_key: &body.event_key,
    };
    Ok(Json::borrowed(&SyncEventsResponse { status: 200, data }))
}
