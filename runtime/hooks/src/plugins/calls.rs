//! The hooks that the shards call: Send, PersistAfter and Receive (backend-integration 4.2 to 4.4).

use super::link::{CallError, End, Link};
use super::proto::{Conn, Message, MessageBatch, RecvPacket, SendPacket, is_for_plugins};
use super::records::Records;
use super::{Plugins, frame, limits};
use crate::{Answering, Caller};
use bytes::Bytes;
use prost::Message as _;
use std::sync::Arc;
use std::time::Instant;
use wukong_api::api::hooks::{Asked, HookAnswer, HookCall, Item, SendCheck};
use wukong_api::ids::{Feed, FeedKind, channel_type};
use wukong_net::shards::connection_id;
use wukong_proto::ReasonCode;
use wukong_util::sync::lock;

/// Kinds of messages without an answer.
const PERSIST_AFTER: u32 = 2;
const RECEIVE: u32 = 3;

/// Gives the same answer to every call.
pub struct Always(pub HookAnswer);

impl Caller for Always {
    fn call(self: Arc<Self>, _: HookCall) -> Answering {
        Box::pin(std::future::ready(self.0.clone()))
    }
}

/// Calls the plugin with this number, on whichever connection it has.
pub struct Calls {
    pub plugins: Arc<Plugins>,
    pub no: String,
}

impl Caller for Calls {
    fn call(self: Arc<Self>, call: HookCall) -> Answering {
        Box::pin(async move {
            let answer = match call.what {
                Asked::Send(message) => self.check(*message).await,
                Asked::Tell { feed, items } => self.tell(feed, &items).await,
                Asked::Token(_) => Ok(HookAnswer::Failed("plugins do not check tokens".into())),
            };
            answer.unwrap_or_else(|e| HookAnswer::Failed(e.to_string().into()))
        })
    }
}

fn away() -> HookAnswer {
    HookAnswer::Unavailable(CallError::Gone.to_string().into())
}

impl Calls {
    async fn check(&self, message: SendCheck) -> Result<HookAnswer, CallError> {
        self.plugins.until(|state| !state.awaited.contains(&self.no)).await;
        let options = &self.plugins.options;
        let without = || if options.fail_closed.contains(&self.no) { away() } else { HookAnswer::Allowed(None) };
        let Some(link) = self.plugins.serving(&self.no) else { return Ok(without()) };
        let within = options.timeout.min(limits::SEND_MAX);
        let answer = link.request("/plugin/send", &send_packet(&message).encode_to_vec(), within).await;
        match &answer {
            Ok(_) | Err(CallError::Failed(_)) => *lock(&link.checked) = Some(Instant::now()),
            // One that answers about other messages is only slow. It stays, or users could get past it by keeping it busy.
            Err(CallError::Timeout) if lock(&link.checked).is_some_and(|at| at.elapsed() < within / 2) => {}
            Err(error) => {
                if matches!(error, CallError::Timeout) {
                    link.close(End::Fault(format!("it hangs: Send gave no answer within {within:?} (plugin.timeout)")));
                }
                if !link.costs_a_message() {
                    return Ok(without());
                }
            }
        }
        Ok(verdict(SendPacket::decode(answer?)?, &message.payload))
    }

    async fn tell(&self, feed: Feed, items: &[Item]) -> Result<HookAnswer, CallError> {
        let records = self.plugins.records();
        let Some(plugin) = records.installed.get(&self.no).filter(|plugin| plugin.receiver == feed.to) else {
            // It was uninstalled.
            return Ok(HookAnswer::Accepted);
        };
        let Some(link) = self.plugins.serving(&self.no) else { return Ok(away()) };
        match feed.kind {
            FeedKind::Stored => persist_after(&link, items, plugin.info.persist_after_sync).await?,
            _ => receive(&link, items, &records).await?,
        }
        Ok(HookAnswer::Accepted)
    }
}

fn send_packet(message: &SendCheck) -> SendPacket {
    // Also for a back end's message: plugins take it for granted.
    let mut conn = Conn { uid: message.from_uid.to_string(), ..Conn::default() };
    if let Some(device) = &message.device {
        conn.conn_id = connection_id(device.conn) as i64;
        (conn.device_id, conn.device_flag, conn.device_level) =
            (device.id.to_string(), device.flag.into(), device.level.into());
    }
    SendPacket {
        from_uid: message.from_uid.to_string(),
        channel_id: message.channel_id.to_string(),
        channel_type: message.channel_type.into(),
        payload: message.payload.clone(),
        reason: ReasonCode::SUCCESS.0.into(),
        conn: Some(conn),
    }
}

fn verdict(answer: SendPacket, sent: &Bytes) -> HookAnswer {
    match u8::try_from(answer.reason) {
        Ok(0 | 1) => HookAnswer::Allowed(Some(answer.payload).filter(|payload| !payload.is_empty() && payload != sent)),
        Ok(reason) => HookAnswer::Denied(ReasonCode(reason)),
        Err(_) => HookAnswer::Denied(ReasonCode::SYSTEM_ERROR),
    }
}

async fn persist_after(link: &Link, items: &[Item], answers: bool) -> Result<(), CallError> {
    let stored = |item: &Item| match item {
        Item::Stored { channel, record } => Message::of(&channel.id, channel.kind, record),
        _ => None,
    };
    let batch = MessageBatch { messages: items.iter().filter_map(stored).collect() };
    if batch.messages.is_empty() {
        Ok(())
    } else if answers {
        link.request("/plugin/persist_after", &batch.encode_to_vec(), limits::CALL).await.map(drop)
    } else {
        link.write(frame::message(PERSIST_AFTER, &batch.encode_to_vec())).await
    }
}

async fn receive(link: &Link, items: &[Item], records: &Records) -> Result<(), CallError> {
    for item in items {
        let Item::Offline { channel, record, to } = item else { continue };
        for bot in to.iter().filter(|bot| is_for_plugins(record) && records.is_bound(&link.no, &bot.uid)) {
            let packet = RecvPacket {
                from_uid: record.from_uid.to_string(),
                to_uid: bot.uid.to_string(),
                channel_id: if channel.kind == channel_type::PERSON { &bot.uid } else { &channel.id }.to_string(),
                channel_type: channel.kind.into(),
                payload: record.payload.clone(),
            };
            link.write(frame::message(RECEIVE, &packet.encode_to_vec())).await?;
        }
    }
    Ok(())
}
