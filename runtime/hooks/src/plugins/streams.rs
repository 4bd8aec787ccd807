//! Implements the `/stream/*` plugin requests (backend-integration 4.5). A stream is a message that users can read
//! while the plugin is still writing it. Opening a stream sends the message, and each write appends an event to that
//! message.

use super::error::{PluginError, Result};
use super::host::{HostApi, to_send_request};
use super::limits;
use super::proto::{SendReq, SendResp, StreamNo, StreamWriteReq};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::time::Instant;
use wukong_api::api::EventRequest;
use wukong_proto::Setting;
use wukong_util::clock::wall_ms;
use wukong_util::sync::lock;

/// The payload of a stream that is opened without one. Every message must have a payload, but upstream's plugin
/// development kit (PDK) sends none by default.
const EMPTY_TEXT_PAYLOAD: &str = r#"{"type":1,"content":""}"#;

/// The open streams of a connection, by stream number. The stream number is the `client_msg_no` of the stream's
/// message.
pub type OpenStreams = HashMap<String, OpenStream>;

pub struct OpenStream {
    /// The fields that all events of the stream share.
    event_template: EventRequest,
    event_count: u64,
    last_used: Instant,
}

impl OpenStream {
    fn next_event(&mut self, kind: &str, payload: &Value) -> EventRequest {
        self.event_count += 1;
        self.last_used = Instant::now();
        EventRequest {
            // Include the time to keep ids unique when a stream is reopened with the same `client_msg_no`.
            event_id: format!("{}-{}-{}", self.event_template.message_id, wall_ms(), self.event_count).into(),
            event_type: kind.into(),
            payload: payload.to_string().into(),
            ..self.event_template.clone()
        }
    }
}

/// Extracts the text from the payload of one `/stream/write` request. Plugins normally send a JSON text message, whose
/// `content` field is the text. Any other payload is used as plain text.
fn chunk_text(payload: &[u8]) -> String {
    #[derive(Deserialize)]
    struct TextChunk {
        content: String,
    }
    serde_json::from_slice(payload)
        .map_or_else(|_| String::from_utf8_lossy(payload).into_owned(), |chunk: TextChunk| chunk.content)
}

impl HostApi {
    pub(super) async fn open_stream(&self, message: SendReq) -> Result<StreamNo> {
        self.check_can_open(&message.client_msg_no)?;
        let mut request = to_send_request(message)?;
        request.setting = Setting::STREAM;
        if request.payload.is_empty() {
            request.payload = EMPTY_TEXT_PAYLOAD.into();
        }
        let result = self.send(request.clone()).await?;
        let stream_no = result.client_msg_no.to_string();
        let event_template = EventRequest {
            channel_id: request.channel_id,
            channel_type: request.channel_type,
            from_uid: request.from_uid,
            message_id: result.message_id,
            client_msg_no: result.client_msg_no,
            ..EventRequest::default()
        };
        // Check again, because a concurrent request may have opened a stream with the same number in the meantime.
        // Replacing that stream would send its later writes to the wrong channel.
        self.check_can_open(&stream_no)?;
        lock(&self.streams)
            .insert(stream_no.clone(), OpenStream { event_template, event_count: 0, last_used: Instant::now() });
        Ok(StreamNo { stream_no })
    }

    /// Returns an error if `stream_no` is already open or the limit of open streams is reached. At the limit, first
    /// forgets the idle streams.
    fn check_can_open(&self, stream_no: &str) -> Result<()> {
        let mut streams = lock(&self.streams);
        if streams.contains_key(stream_no) {
            return Err(PluginError::Invalid("a stream with this clientMsgNo is already open".to_owned()));
        }
        if streams.len() >= limits::STREAMS_MAX {
            streams.retain(|_, stream| stream.last_used.elapsed() < limits::STREAM_IDLE_TIMEOUT);
        }
        if streams.len() >= limits::STREAMS_MAX {
            return Err(PluginError::Limit(format!(
                "the limit of {} open streams is reached: close some",
                limits::STREAMS_MAX
            )));
        }
        Ok(())
    }

    pub(super) async fn write_stream(&self, chunk: StreamWriteReq) -> Result<SendResp> {
        let delta = json!({"kind": "text", "delta": chunk_text(&chunk.payload)});
        let delta_event =
            |stream: &mut OpenStream| (stream.event_template.message_id, stream.next_event("stream.delta", &delta));
        let (message_id, event) =
            lock(&self.streams).get_mut(&chunk.stream_no).map(delta_event).ok_or(PluginError::StreamNotOpen)?;
        self.call_core(event).await?;
        Ok(SendResp { message_id, client_msg_no: chunk.stream_no })
    }

    pub(super) async fn close_stream(&self, request: StreamNo) -> Result<()> {
        let event = lock(&self.streams)
            .get_mut(&request.stream_no)
            .ok_or(PluginError::StreamNotOpen)?
            .next_event("stream.close", &json!({}));
        self.call_core(event).await?;
        lock(&self.streams).remove(&request.stream_no);
        Ok(())
    }

    /// Ends all open streams with a `stream.error` event after the connection has closed. The event makes the shards
    /// store the text written so far, and tells clients to stop waiting for more.
    pub async fn abandon_streams(&self) {
        let streams = std::mem::take(&mut *lock(&self.streams));
        for mut stream in streams.into_values() {
            let _ = self.call_core(stream.next_event("stream.error", &json!({"error": "the plugin ended"}))).await;
        }
    }
}
