//! `/stream/*` on top of message events (backend-integration 4.5): an answer that people read while it is written.

use super::host::{Host, send_request};
use super::limits;
use super::proto::{SendReq, SendResp, StreamNo, StreamWriteReq};
use super::records::now_ms;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::time::Instant;
use wukong_api::api::{ApiRequest, EventRequest};
use wukong_proto::Setting;
use wukong_util::sync::lock;

/// A message needs a payload, and the PDK opens a stream without one unless told otherwise.
const EMPTY_TEXT: &str = r#"{"type":1,"content":""}"#;
const NOT_OPEN: &str = "no stream with this streamNo is open";

/// The open streams of a connection, by their `client_msg_no`.
pub type Streams = HashMap<String, Stream>;

pub struct Stream {
    /// What all its events have in common.
    message: EventRequest,
    events: u64,
    used: Instant,
}

impl Stream {
    fn event(&mut self, kind: &str, payload: &Value) -> ApiRequest {
        (self.events, self.used) = (self.events + 1, Instant::now());
        ApiRequest::AppendEvent(Box::new(EventRequest {
            // With the time, since a stream may be opened again by its `client_msg_no`.
            event_id: format!("{}-{}-{}", self.message.message_id, now_ms(), self.events).into(),
            event_type: kind.into(),
            payload: payload.to_string().into(),
            ..self.message.clone()
        }))
    }
}

/// Plugins write each piece as a text message. Whatever is none is taken for the text itself.
fn text_of(payload: &[u8]) -> String {
    #[derive(Deserialize)]
    struct Piece {
        content: String,
    }
    serde_json::from_slice(payload)
        .map_or_else(|_| String::from_utf8_lossy(payload).into_owned(), |piece: Piece| piece.content)
}

impl Host {
    pub(super) async fn open_stream(&self, message: SendReq) -> Result<StreamNo, String> {
        self.make_room(&message.client_msg_no)?;
        let mut send = send_request(message)?;
        send.setting = Setting::STREAM;
        if send.payload.is_empty() {
            send.payload = EMPTY_TEXT.into();
        }
        let sent = self.send(send.clone()).await?;
        let stream_no = sent.client_msg_no.to_string();
        let message = EventRequest {
            channel_id: send.channel_id,
            channel_type: send.channel_type,
            from_uid: send.from_uid,
            message_id: sent.message_id,
            client_msg_no: sent.client_msg_no,
            ..EventRequest::default()
        };
        // Once more: were the number taken meanwhile, text for one channel would go to another.
        self.make_room(&stream_no)?;
        lock(&self.streams).insert(stream_no.clone(), Stream { message, events: 0, used: Instant::now() });
        Ok(StreamNo { stream_no })
    }

    fn make_room(&self, stream_no: &str) -> Result<(), String> {
        let mut streams = lock(&self.streams);
        if streams.contains_key(stream_no) {
            return Err("a stream with this clientMsgNo is open already".to_owned());
        }
        if streams.len() >= limits::STREAMS_MAX {
            streams.retain(|_, stream| stream.used.elapsed() < limits::STREAM_IDLE);
        }
        if streams.len() >= limits::STREAMS_MAX {
            return Err(format!("{} streams are open: close some", limits::STREAMS_MAX));
        }
        Ok(())
    }

    pub(super) async fn write_stream(&self, piece: StreamWriteReq) -> Result<SendResp, String> {
        let delta = json!({"kind": "text", "delta": text_of(&piece.payload)});
        let event = |stream: &mut Stream| (stream.message.message_id, stream.event("stream.delta", &delta));
        let (message_id, event) = lock(&self.streams).get_mut(&piece.stream_no).map(event).ok_or(NOT_OPEN)?;
        self.ask(event).await?;
        Ok(SendResp { message_id, client_msg_no: piece.stream_no })
    }

    pub(super) async fn close_stream(&self, named: StreamNo) -> Result<(), String> {
        let event = lock(&self.streams).get_mut(&named.stream_no).ok_or(NOT_OPEN)?.event("stream.close", &json!({}));
        self.ask(event).await?;
        lock(&self.streams).remove(&named.stream_no);
        Ok(())
    }

    /// The connection has ended: what was written is stored, and readers stop waiting for more.
    pub async fn abandon_streams(&self) {
        let streams = std::mem::take(&mut *lock(&self.streams));
        for mut stream in streams.into_values() {
            let _ = self.ask(stream.event("stream.error", &json!({"error": "the plugin ended"}))).await;
        }
    }
}
