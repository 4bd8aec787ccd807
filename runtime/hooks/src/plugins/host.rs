//! What plugins ask of the server (backend-integration 4.5).

use super::proto::{
    BelongNodeBatchResp, BelongNodeResp, Channel, ChannelMessageBatchReq, ChannelMessageBatchResp, ChannelMessageReq,
    ChannelMessageResp, Channels, ClusterConfig, ConversationChannelReq, Message, Node, SendReq, SendResp, Slot,
};
use super::streams::Streams;
use super::{Plugins, limits};
use bytes::Bytes;
use prost::Message as _;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use wukong_api::api::{ApiAnswer, ApiRequest, MessageSync, SendRequest, Sent};
use wukong_api::error::Refusal;
use wukong_api::ids::channel_type::PERSON;
use wukong_api::ids::{ChannelKey, channel, slot_of};
use wukong_api::limits::{SYNC_MESSAGES_DEFAULT, SYNC_MESSAGES_MAX};
use wukong_net::shards::refusal_text;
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
        client_msg_no: crate::message::numbered(&message.client_msg_no),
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
            "/cluster/config" => self.cluster().await.map(|config| config.encode_to_vec()),
            "/cluster/channels/belongNode" => with(body, |channels| self.nodes_of(channels)).await,
            "/plugin/httpForward" => with(body, |request| self.plugins.forward(request)).await,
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

    /// The node that leads each slot, or 0.
    async fn leaders(&self) -> Result<Vec<u64>, String> {
        let home = &self.plugins.home;
        let Some(cluster) = &home.cluster else { return Ok(vec![home.node_id; home.voters.len()]) };
        let routes = cluster.routes().await.ok_or_else(|| refusal_text(Refusal::Busy))?;
        Ok(routes.iter().map(|route| route.leader.node().0.into()).collect())
    }

    async fn cluster(&self) -> Result<ClusterConfig, String> {
        let (home, mut nodes) = (&self.plugins.home, Vec::new());
        if let Some(cluster) = &home.cluster {
            for node in cluster.nodes() {
                let addr = cluster.api_addr(node).await.map(|addr| format!("{}://{addr}", home.scheme));
                nodes.push(Node {
                    id: node.0.into(),
                    online: addr.is_some(),
                    api_server_addr: addr.unwrap_or_default(),
                });
            }
        } else {
            nodes.push(Node { id: home.node_id, api_server_addr: format!("http://{}", home.http), online: true });
        }
        let slots = (0..).zip(self.leaders().await?).zip(&home.voters).map(|((id, leader), voters)| Slot {
            id,
            leader,
            replicas: voters.iter().map(|voter| voter.node.0.into()).collect(),
        });
        Ok(ClusterConfig { nodes, slots: slots.collect() })
    }

    /// A channel belongs to the node whose plugins are told of it.
    async fn nodes_of(&self, asked: Channels) -> Result<BelongNodeBatchResp, String> {
        let (leaders, mut by_node) = (self.leaders().await?, BTreeMap::<u64, Vec<Channel>>::new());
        for channel in asked.channels {
            match leaders[usize::from(slot_of(&channel.channel_id, leaders.len() as u16).0)] {
                0 => return Err(format!("{} has no leader at the moment: try again", channel.channel_id)),
                node => by_node.entry(node).or_default().push(channel),
            }
        }
        if by_node.is_empty() {
            by_node.insert(self.plugins.home.node_id, Vec::new());
        }
        let nodes = by_node.into_iter().map(|(node_id, channels)| BelongNodeResp { node_id, channels });
        Ok(BelongNodeBatchResp { nodes: nodes.collect() })
    }
}
