//! What plugins ask of the server (backend-integration 4.5).

use super::proto::{
    BelongNodeBatchResp, BelongNodeResp, Channel, ChannelMessageBatchReq, ChannelMessageBatchResp, ChannelMessageReq,
    ChannelMessageResp, Channels, ClusterConfig, ConversationChannelReq, ForwardHttpReq, HttpResponse, Message, Node,
    SendReq, SendResp, Slot,
};
use super::streams::Streams;
use super::{Plugins, limits};
use crate::http::refusal_text;
use bytes::Bytes;
use prost::Message as _;
use std::sync::{Arc, Mutex};
use wukong_core::api::{ApiAnswer, ApiRequest, MessageSync, SendRequest, Sent};
use wukong_core::error::Refusal;
use wukong_core::ids::channel_type::PERSON;
use wukong_core::ids::{ChannelKey, channel};
use wukong_core::limits::{SYNC_MESSAGES_DEFAULT, SYNC_MESSAGES_MAX};
use wukong_proto::{Flags, ReasonCode};

const READ_MESSAGES: &str = "/channel/messages";

/// The server as one connection sees it.
pub struct Host {
    plugins: Arc<Plugins>,
    reading: tokio::sync::Mutex<()>,
    pub(super) streams: Mutex<Streams>,
}

/// Calls a function with a decoded request, and encodes its answer.
async fn with<Q, A, F>(body: Bytes, function: impl FnOnce(Q) -> F) -> Result<Vec<u8>, String>
where
    Q: prost::Message + Default,
    A: prost::Message,
    F: Future<Output = Result<A, String>>,
{
    if body.len() > limits::REQUEST_MAX {
        return Err(format!("a request must be at most {} bytes", limits::REQUEST_MAX));
    }
    let request = Q::decode(body).map_err(|e| e.to_string())?;
    Ok(function(request).await?.encode_to_vec())
}

fn channel_type(given: u32) -> Result<u8, String> {
    u8::try_from(given).map_err(|_| "channelType must be at most 255".to_owned())
}

fn unexpected() -> String {
    "the core gave an answer of another call".to_owned()
}

pub fn send_request(message: SendReq) -> Result<SendRequest, String> {
    let header = message.header.unwrap_or_default();
    let flags = [
        (header.no_persist, Flags::NO_PERSIST),
        (header.red_dot, Flags::RED_DOT),
        (header.sync_once, Flags::SYNC_ONCE),
    ];
    Ok(SendRequest {
        from_uid: message.from_uid.into(),
        channel_id: message.channel_id.into(),
        channel_type: channel_type(message.channel_type)?,
        flags: flags.into_iter().filter(|(set, _)| *set).fold(Flags::default(), |all, (_, flag)| all.with(flag)),
        client_msg_no: message.client_msg_no.into(),
        payload: message.payload,
        wait: true,
        by_plugin: true,
        ..SendRequest::default()
    })
}

impl Host {
    pub fn new(plugins: Arc<Plugins>) -> Self {
        Self { plugins, reading: tokio::sync::Mutex::default(), streams: Mutex::default() }
    }

    /// To be held until the answer is written: messages may be megabytes, so they are read for one request at a time.
    pub async fn turn(&self, path: &str) -> Option<tokio::sync::MutexGuard<'_, ()>> {
        if path == READ_MESSAGES { Some(self.reading.lock().await) } else { None }
    }

    /// `None`: there is no such path.
    pub async fn answer(&self, path: &str, body: Bytes) -> Option<Result<Vec<u8>, String>> {
        Some(match path {
            "/message/send" => with(body, |message| self.send_message(message)).await,
            READ_MESSAGES => with(body, |batch| self.read_channels(batch)).await,
            "/conversation/channels" => with(body, |user| self.conversations(user)).await,
            "/cluster/config" => Ok(self.cluster().encode_to_vec()),
            "/cluster/channels/belongNode" => with(body, |channels| async { Ok(self.nodes_of(channels)) }).await,
            "/plugin/httpForward" => with(body, |request| self.forward(request)).await,
            "/stream/open" => with(body, |message| self.open_stream(message)).await,
            "/stream/write" => with(body, |piece| self.write_stream(piece)).await,
            "/stream/close" => with(body, |stream| self.close_stream(stream)).await,
            _ => return None,
        })
    }

    pub(super) async fn ask(&self, mut request: ApiRequest) -> Result<ApiAnswer, String> {
        request.admit().map_err(refusal_text)?;
        match self.plugins.home.core.call(request).map_err(refusal_text)?.await {
            Ok(ApiAnswer::Refused(refusal)) => Err(refusal_text(refusal)),
            Ok(answer) => Ok(answer),
            Err(_) => Err("the server is stopping".to_owned()),
        }
    }

    pub(super) async fn send(&self, message: SendRequest) -> Result<Sent, String> {
        match self.ask(ApiRequest::Send(Box::new(message))).await? {
            ApiAnswer::Sent(sent) if sent.reason == ReasonCode::SUCCESS => Ok(sent),
            ApiAnswer::Sent(sent) => Err(refusal_text(Refusal::Reason(sent.reason))),
            _ => Err(unexpected()),
        }
    }

    async fn send_message(&self, message: SendReq) -> Result<SendResp, String> {
        let sent = self.send(send_request(message)?).await?;
        Ok(SendResp { message_id: sent.message_id, ..SendResp::default() })
    }

    async fn read_channels(&self, batch: ChannelMessageBatchReq) -> Result<ChannelMessageBatchResp, String> {
        if batch.channels.len() > limits::CHANNELS_MAX {
            return Err(format!("at most {} channels are read at once", limits::CHANNELS_MAX));
        }
        let (mut channels, mut room) = (Vec::new(), limits::READ_BYTES);
        for asked in batch.channels {
            let limit = if asked.limit == 0 { SYNC_MESSAGES_DEFAULT } else { SYNC_MESSAGES_MAX.min(asked.limit.into()) }
                as usize;
            let messages = self.read(&asked, limit, &mut room).await?;
            // Plugins read on when they got `limit` messages.
            let limit = if room == 0 { messages.len() } else { limit } as u32;
            let ChannelMessageReq { channel_id, channel_type, start_message_seq, .. } = asked;
            channels.push(ChannelMessageResp { channel_id, channel_type, start_message_seq, limit, messages });
        }
        Ok(ChannelMessageBatchResp { channels })
    }

    /// Reads on past what is not for plugins, until there are `limit` messages or no more `room` for their bytes.
    async fn read(&self, asked: &ChannelMessageReq, limit: usize, room: &mut usize) -> Result<Vec<Message>, String> {
        // The core reads for somebody, and a chat of two only for one of them.
        let pair = channel::split(&asked.channel_id).filter(|_| asked.channel_type == u32::from(PERSON));
        let mut query = MessageSync {
            login_uid: pair.map_or(channel::SYSTEM_UID, |(one, _)| one).into(),
            channel_id: asked.channel_id.as_str().into(),
            channel_type: channel_type(asked.channel_type)?,
            start: asked.start_message_seq.max(1),
            limit: limit as i64,
            up: true,
            ..MessageSync::default()
        };
        let mut messages = Vec::new();
        while *room > 0 && messages.len() < limit {
            let ApiAnswer::Messages(page) = self.ask(ApiRequest::MessageSync(query.clone())).await? else {
                return Err(unexpected());
            };
            for message in
                page.messages.iter().filter_map(|record| Message::of(&page.channel_id, page.channel_type, record))
            {
                if *room > 0 && messages.len() < limit {
                    *room = room.saturating_sub(message.encoded_len());
                    messages.push(message);
                }
            }
            let Some(last) = page.messages.last().filter(|_| page.more) else { break };
            query.start = last.seq + 1;
        }
        Ok(messages)
    }

    async fn conversations(&self, user: ConversationChannelReq) -> Result<Channels, String> {
        let channel = |key: ChannelKey| Channel { channel_id: key.id.to_string(), channel_type: key.kind.into() };
        match self.ask(ApiRequest::ConversationChannels { uid: user.uid.into() }).await? {
            ApiAnswer::Channels(keys) => Ok(Channels { channels: keys.into_iter().map(channel).collect() }),
            _ => Err(unexpected()),
        }
    }

    /// To a plugin its node leads every slot: the core forwards what belongs elsewhere.
    fn cluster(&self) -> ClusterConfig {
        let (home, id) = (&self.plugins.home, self.plugins.home.node_id);
        ClusterConfig {
            nodes: vec![Node { id, api_server_addr: format!("http://{}", home.http), online: true }],
            slots: (0..home.slots).map(|slot| Slot { id: slot.into(), leader: id, replicas: vec![id] }).collect(),
        }
    }

    fn nodes_of(&self, asked: Channels) -> BelongNodeBatchResp {
        BelongNodeBatchResp {
            nodes: vec![BelongNodeResp { node_id: self.plugins.home.node_id, channels: asked.channels }],
        }
    }

    async fn forward(&self, forward: ForwardHttpReq) -> Result<HttpResponse, String> {
        if u64::try_from(forward.to_node_id).is_ok_and(|node| node != 0 && node != self.plugins.home.node_id) {
            return Err(format!("there is no node {}: /cluster/config names the nodes", forward.to_node_id));
        }
        self.plugins.route(&forward.plugin_no, &forward.request.unwrap_or_default()).await.map_err(|e| e.to_string())
    }
}
