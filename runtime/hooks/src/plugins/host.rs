//! The API that the server offers to plugins: sending and reading messages, cluster information and streams
//! (backend-integration 4.5). A *stream* is a message that users can read while the plugin is still writing it.

use super::error::{PluginError, Result};
use super::proto::{
    Channel, ChannelMessageBatchReq, ChannelMessageBatchResp, ChannelMessageReq, ChannelMessageResp, Channels,
    ClusterChannelBelongNodeBatchResp, ClusterChannelBelongNodeResp, ClusterConfig, ConversationChannelReq, Message,
    Node, SendReq, SendResp, Slot,
};
use super::streams::OpenStreams;
use super::{Plugins, limits};
use bytes::Bytes;
use prost::Message as _;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use wukong_api::api::{ConversationChannels, MessageSync, RequestSpec, SendRequest, SendResult};
use wukong_api::error::Refusal;
use wukong_api::ids::{ChannelKey, SlotId, channel, slot_of};
use wukong_api::limits::{CALL_TIMEOUT, SYNC_MESSAGES_DEFAULT, SYNC_MESSAGES_MAX};
use wukong_api::store::topology::SlotPlacement;
use wukong_net::concurrent;
use wukong_proto::{Actor, Flags, ReasonCode};
use wukong_util::limits::SLOTS;

const READ_MESSAGES_PATH: &str = "/channel/messages";

/// Handles the requests of one plugin connection.
pub struct HostApi {
    plugins: Arc<Plugins>,
    /// Held while a `/channel/messages` request is handled. See [`Self::lock_if_read`].
    read_lock: tokio::sync::Mutex<()>,
    pub(super) streams: Mutex<OpenStreams>,
}

/// Decodes a request, calls `handler` and encodes the response.
async fn call_handler<Req, Resp, F>(body: Bytes, handler: impl FnOnce(Req) -> F) -> Result<Vec<u8>>
where
    Req: prost::Message + Default,
    Resp: prost::Message,
    F: Future<Output = Result<Resp>>,
{
    if body.len() > limits::REQUEST_BYTES_MAX {
        return Err(PluginError::Limit(format!("a request must be at most {} bytes", limits::REQUEST_BYTES_MAX)));
    }
    let request = Req::decode(body)?;
    Ok(handler(request).await?.encode_to_vec())
}

fn parse_channel_type(value: u32) -> Result<u8> {
    u8::try_from(value).map_err(|_| PluginError::Invalid("channelType must be at most 255".to_owned()))
}

/// Returns the ids of a slot's voters in ascending order. While the slot moves, these are the old and the new voters.
fn voter_nodes(placement: &SlotPlacement) -> Vec<u64> {
    let voters = placement.target.voters.iter().chain(&placement.moving_from);
    BTreeSet::from_iter(voters.map(|voter| u64::from(voter.node.0))).into_iter().collect()
}

pub fn to_send_request(message: SendReq) -> Result<SendRequest> {
    let red_dot = message.header.as_ref().is_none_or(|header| header.red_dot);
    let header = message.header.unwrap_or_default();
    let flags =
        [(header.no_persist, Flags::NO_PERSIST), (red_dot, Flags::RED_DOT), (header.sync_once, Flags::SYNC_ONCE)];
    Ok(SendRequest {
        from_uid: message.from_uid.into(),
        channel_id: message.channel_id.into(),
        channel_type: parse_channel_type(message.channel_type)?,
        flags: flags
            .into_iter()
            .filter(|(is_set, _)| *is_set)
            .fold(Flags::default(), |combined, (_, flag)| combined.with(flag)),
        client_msg_no: crate::message::msg_no_or_generate(&message.client_msg_no),
        payload: message.payload,
        wait: true,
        from_plugin: true,
        ..SendRequest::default()
    })
}

impl HostApi {
    pub fn new(plugins: Arc<Plugins>) -> Self {
        Self { plugins, read_lock: tokio::sync::Mutex::default(), streams: Mutex::default() }
    }

    /// Acquires `read_lock` if the request for `path` reads messages. The caller must hold the guard until the response
    /// is written. A response can be several megabytes, so each connection handles only one such request at a time.
    pub async fn lock_if_read(&self, path: &str) -> Option<tokio::sync::MutexGuard<'_, ()>> {
        if path == READ_MESSAGES_PATH { Some(self.read_lock.lock().await) } else { None }
    }

    /// Handles one request and returns the encoded response. Returns `None` if the path is unknown.
    pub async fn handle_request(&self, path: &str, body: Bytes) -> Option<Result<Vec<u8>>> {
        Some(match path {
            "/message/send" => call_handler(body, |message| self.send_message(message)).await,
            READ_MESSAGES_PATH => call_handler(body, |batch| self.read_channels(batch)).await,
            "/conversation/channels" => call_handler(body, |request| self.conversations(request)).await,
            "/cluster/config" => self.cluster_config().await.map(|config| config.encode_to_vec()),
            "/cluster/channels/belongNode" => call_handler(body, |channels| self.group_by_node(channels)).await,
            "/plugin/httpForward" => call_handler(body, |request| self.plugins.forward_http(request)).await,
            "/stream/open" => call_handler(body, |message| self.open_stream(message)).await,
            "/stream/write" => call_handler(body, |chunk| self.write_stream(chunk)).await,
            "/stream/close" => call_handler(body, |stream| self.close_stream(stream)).await,
            _ => return None,
        })
    }

    /// Executes an API request on the shards.
    pub(super) async fn call_core<R: RequestSpec>(&self, mut request: R) -> Result<R::Response> {
        request.normalize_and_check().map_err(PluginError::Refused)?;
        self.plugins.context.core.request(request, CALL_TIMEOUT).await.map_err(PluginError::Refused)
    }

    pub(super) async fn send(&self, message: SendRequest) -> Result<SendResult> {
        let result = self.call_core(message).await?;
        if result.reason == ReasonCode::SUCCESS {
            Ok(result)
        } else {
            Err(PluginError::Refused(Refusal::Reason(result.reason)))
        }
    }

    async fn send_message(&self, message: SendReq) -> Result<SendResp> {
        let result = self.send(to_send_request(message)?).await?;
        Ok(SendResp { message_id: result.message_id, ..SendResp::default() })
    }

    async fn read_channels(&self, batch: ChannelMessageBatchReq) -> Result<ChannelMessageBatchResp> {
        if batch.channels.len() > limits::READ_CHANNELS_MAX {
            return Err(PluginError::Limit(format!(
                "a request can read at most {} channels",
                limits::READ_CHANNELS_MAX
            )));
        }
        let mut channels = Vec::new();
        let mut bytes_left = limits::READ_BYTES_MAX;
        for request in batch.channels {
            let limit =
                if request.limit == 0 { SYNC_MESSAGES_DEFAULT } else { SYNC_MESSAGES_MAX.min(request.limit.into()) }
                    as usize;
            let messages = self.read_messages(&request, limit, &mut bytes_left).await?;
            // A plugin requests the next page only if the number of messages equals the `limit` in the response. If the
            // size limit truncated the page, report the actual number of messages as `limit`.
            let limit = if bytes_left == 0 { messages.len() } else { limit } as u32;
            let ChannelMessageReq { channel_id, channel_type, start_message_seq, .. } = request;
            channels.push(ChannelMessageResp { channel_id, channel_type, start_message_seq, limit, messages });
        }
        Ok(ChannelMessageBatchResp { channels })
    }

    /// Reads messages until there are `limit` of them, `bytes_left` reaches zero or the channel ends. Subtracts their
    /// size from `bytes_left`. A message that only some members of a group may see is hidden from plugins: it is
    /// skipped and not counted.
    async fn read_messages(
        &self,
        request: &ChannelMessageReq,
        limit: usize,
        bytes_left: &mut usize,
    ) -> Result<Vec<Message>> {
        let mut query = MessageSync {
            channel_id: request.channel_id.as_str().into(),
            channel_type: parse_channel_type(request.channel_type)?,
            start: request.start_message_seq.max(1),
            limit: limit as i64,
            pull_up: true,
            ..MessageSync::new(Actor::from_login_uid(channel::SYSTEM_UID))
        };
        let mut messages = Vec::new();
        while *bytes_left > 0 && messages.len() < limit {
            let page = self.call_core(query.clone()).await?;
            for message in page
                .messages
                .iter()
                .filter_map(|record| Message::from_record(&page.channel_id, page.channel_type, record))
            {
                if *bytes_left > 0 && messages.len() < limit {
                    *bytes_left = bytes_left.saturating_sub(message.encoded_len());
                    messages.push(message);
                }
            }
            let Some(last) = page.messages.last().filter(|_| page.more) else { break };
            query.start = last.seq + 1;
        }
        Ok(messages)
    }

    async fn conversations(&self, request: ConversationChannelReq) -> Result<Channels> {
        let channel = |key: ChannelKey| Channel { channel_id: key.id.to_string(), channel_type: key.kind.into() };
        let keys = self.call_core(ConversationChannels { uid: request.uid.into() }).await?;
        Ok(Channels { channels: keys.into_iter().map(channel).collect() })
    }

    /// Returns the leader's node id for each slot, or 0 if the slot has no known leader. Waits for a leadership
    /// transfer of the slots in `required`.
    async fn slot_leaders(&self, required: &[SlotId]) -> Result<Vec<u64>> {
        let context = &self.plugins.context;
        let Some(cluster) = &context.cluster else { return Ok(vec![context.node_id; usize::from(SLOTS)]) };
        cluster.slot_leaders(required).await.ok_or(PluginError::Refused(Refusal::Busy))
    }

    async fn cluster_config(&self) -> Result<ClusterConfig> {
        let context = &self.plugins.context;
        let mut nodes = Vec::new();
        if let Some(cluster) = &context.cluster {
            let lookup = |node| async move { (node, cluster.api_addr(node).await) };
            for (node, addr) in concurrent::map(cluster.nodes(), concurrent::ALL, lookup).await {
                let addr = addr.map(|addr| format!("{}://{addr}", context.scheme));
                nodes.push(Node {
                    id: node.0.into(),
                    online: addr.is_some(),
                    api_server_addr: addr.unwrap_or_default(),
                });
            }
        } else {
            nodes.push(Node {
                id: context.node_id,
                api_server_addr: format!("http://{}", context.http_addr),
                online: true,
            });
        }
        let leaders = self.slot_leaders(&[]).await?;
        let topology = context.cluster.as_ref().map(|cluster| cluster.topology());
        let slots = (0..SLOTS).zip(leaders).map(|(id, leader)| {
            let placement = topology.as_ref().and_then(|topology| topology.placement(SlotId(id)));
            let replicas = placement.map_or_else(|| vec![context.node_id], voter_nodes);
            Slot { id: id.into(), leader, replicas }
        });
        Ok(ClusterConfig { nodes, slots: slots.collect() })
    }

    /// Groups channels by the node that leads their slot. The hooks for a channel are called on that node.
    async fn group_by_node(&self, request: Channels) -> Result<ClusterChannelBelongNodeBatchResp> {
        let slots: Vec<SlotId> = request.channels.iter().map(|c| slot_of(&c.channel_id, SLOTS)).collect();
        let leaders = self.slot_leaders(&slots).await?;
        let mut by_node = BTreeMap::<u64, Vec<Channel>>::new();
        for (channel, slot) in request.channels.into_iter().zip(slots) {
            match leaders[usize::from(slot.0)] {
                0 => return Err(PluginError::NoLeader(channel.channel_id)),
                node => by_node.entry(node).or_default().push(channel),
            }
        }
        if by_node.is_empty() {
            by_node.insert(self.plugins.context.node_id, Vec::new());
        }
        let nodes = by_node.into_iter().map(|(node_id, channels)| ClusterChannelBelongNodeResp { node_id, channels });
        Ok(ClusterChannelBelongNodeBatchResp { nodes: nodes.collect() })
    }
}
