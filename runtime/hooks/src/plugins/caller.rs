//! Translates the shards' hook calls into the plugin hooks `Send`, `PersistAfter` and `Receive` (backend-integration
//! 4.2 to 4.4).
//!
//! `Send` checks a message before the server accepts it. `PersistAfter` reports stored messages. `Receive` delivers the
//! messages for a *bot*, which is a user that is bound to the plugin.

use super::conn::{CallError, CloseReason, PluginConn};
use super::proto::{Conn, Message, MessageBatch, RecvPacket, SendPacket, is_visible_to_plugins};
use super::records::PluginRecords;
use super::{Plugins, frame, limits};
use crate::{CallFuture, HookCaller};
use bytes::Bytes;
use prost::Message as _;
use std::sync::Arc;
use std::time::Instant;
use wukong_api::api::hooks::{HookCall, HookItem, HookPayload, HookResult, SendCheck};
use wukong_api::ids::{Feed, FeedKind, channel_type};
use wukong_net::shards::connection_id;
use wukong_proto::ReasonCode;
use wukong_util::sync::lock;

/// The wire type of the one-way message (a call without a response) for the `PersistAfter` hook.
const PERSIST_AFTER: u32 = 2;
/// The wire type of the one-way message for the `Receive` hook.
const RECEIVE: u32 = 3;

/// A [`HookCaller`] that returns the same result for every call.
pub struct FixedResultCaller(pub HookResult);

impl HookCaller for FixedResultCaller {
    fn call(self: Arc<Self>, _: HookCall) -> CallFuture {
        Box::pin(std::future::ready(self.0.clone()))
    }
}

/// The [`HookCaller`] for one plugin. It looks up the plugin's current connection for each call.
pub struct PluginCaller {
    pub plugins: Arc<Plugins>,
    pub plugin_no: String,
}

impl HookCaller for PluginCaller {
    fn call(self: Arc<Self>, call: HookCall) -> CallFuture {
        Box::pin(async move {
            let result = match call.payload {
                HookPayload::CheckSend(message) => self.check_send(*message).await,
                HookPayload::Notify { feed, items } => self.notify(feed, &items).await,
                HookPayload::CheckToken(_) => Ok(HookResult::Failed("plugins do not check tokens".into())),
            };
            result.unwrap_or_else(|error| match error {
                // The text may quote a message. Dead letters and the log would keep it after an erasure.
                CallError::Rejected { status, text } => {
                    tracing::debug!(plugin = %self.plugin_no, status, error = %text, "plugin call failed");
                    HookResult::Failed(format!("the plugin answered with status {status}").into())
                }
                error => HookResult::Failed(error.to_string().into()),
            })
        })
    }
}

fn not_connected() -> HookResult {
    HookResult::Unavailable(CallError::NotConnected.to_string().into())
}

impl PluginCaller {
    /// Runs the plugin's `Send` hook. If the plugin is not connected, the message is allowed unless the plugin is
    /// listed in `plugin.failClosed`. Just after the server starts, the call first waits for the plugin to connect.
    async fn check_send(&self, message: SendCheck) -> Result<HookResult, CallError> {
        self.plugins.wait_until(|state| !state.pending_startup.contains(&self.plugin_no)).await;
        let options = &self.plugins.options;
        let fallback =
            || if options.fail_closed.contains(&self.plugin_no) { not_connected() } else { HookResult::Allowed(None) };
        let Some(conn) = self.plugins.serving_conn(&self.plugin_no) else { return Ok(fallback()) };
        let timeout = options.timeout.min(limits::SEND_TIMEOUT_MAX);
        let response = conn.request("/plugin/send", &send_packet(&message).encode_to_vec(), timeout).await;
        match &response {
            Ok(_) | Err(CallError::Rejected { .. } | CallError::Failed(_)) => {
                *lock(&conn.last_send_response_at) = Some(Instant::now())
            }
            // If the plugin recently responded to another `Send` call, it is slow, not hung, so keep it connected.
            // Disconnecting it would let users bypass its checks by overloading it.
            Err(CallError::Timeout)
                if lock(&conn.last_send_response_at).is_some_and(|at| at.elapsed() < timeout / 2) => {}
            Err(error) => {
                if matches!(error, CallError::Timeout) {
                    conn.close(CloseReason::Fault(format!(
                        "the plugin hangs: Send did not respond within {timeout:?} (plugin.timeout)"
                    )));
                }
                // When a connection is lost, only the first of its in-flight `Send` calls reports a failure. The other
                // calls are handled as if the plugin were not connected.
                if !conn.claim_first_failure() {
                    return Ok(fallback());
                }
            }
        }
        Ok(to_hook_result(SendPacket::decode(response?)?, &message.payload))
    }

    /// Delivers `items` to the plugin's `PersistAfter` or `Receive` hook, depending on the kind of `feed`.
    async fn notify(&self, feed: Feed, items: &[HookItem]) -> Result<HookResult, CallError> {
        let records = self.plugins.records();
        let Some(plugin) = records.installed.get(&self.plugin_no).filter(|plugin| plugin.receiver == feed.to) else {
            // Discard the items only if no node has the plugin anymore.
            let is_needed = self.plugins.remote_feeds(&records).contains_key(&feed);
            return Ok(if is_needed { not_connected() } else { HookResult::Accepted });
        };
        let Some(conn) = self.plugins.serving_conn(&self.plugin_no) else { return Ok(not_connected()) };
        match feed.kind {
            FeedKind::Stored => call_persist_after(&conn, items, plugin.info.persist_after_sync).await?,
            _ => call_receive(&conn, items, &records).await?,
        }
        Ok(HookResult::Accepted)
    }
}

fn send_packet(message: &SendCheck) -> SendPacket {
    // Plugins expect `conn` to be set, even for a message that a backend sent.
    let mut conn = Conn { uid: message.from_uid.to_string(), ..Conn::default() };
    if let Some(device) = &message.device {
        conn.conn_id = connection_id(device.conn) as i64;
        conn.device_id = device.id.to_string();
        conn.device_flag = device.flag.into();
        conn.device_level = device.level.into();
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

fn to_hook_result(response: SendPacket, original_payload: &Bytes) -> HookResult {
    match u8::try_from(response.reason) {
        // Reason 1 is `SUCCESS`, and 0 means that the plugin set no reason. An empty payload keeps the original.
        Ok(0 | 1) => HookResult::Allowed(
            Some(response.payload).filter(|payload| !payload.is_empty() && payload != original_payload),
        ),
        Ok(reason) => HookResult::Denied(ReasonCode(reason)),
        Err(_) => HookResult::Denied(ReasonCode::SYSTEM_ERROR),
    }
}

async fn call_persist_after(conn: &PluginConn, items: &[HookItem], expects_response: bool) -> Result<(), CallError> {
    let to_message = |item: &HookItem| match item {
        HookItem::Stored { channel, record, .. } => Message::from_record(&channel.id, channel.kind, record),
        _ => None,
    };
    let batch = MessageBatch { messages: items.iter().filter_map(to_message).collect() };
    if batch.messages.is_empty() {
        Ok(())
    } else if expects_response {
        conn.request("/plugin/persist_after", &batch.encode_to_vec(), limits::CALL_TIMEOUT).await.map(drop)
    } else {
        conn.write(frame::message(PERSIST_AFTER, &batch.encode_to_vec())).await
    }
}

async fn call_receive(conn: &PluginConn, items: &[HookItem], records: &PluginRecords) -> Result<(), CallError> {
    for item in items {
        let HookItem::Offline { channel, record, to: recipients } = item else { continue };
        for bot in
            recipients.iter().filter(|bot| is_visible_to_plugins(record) && records.is_bound(&conn.plugin_no, &bot.uid))
        {
            let packet = RecvPacket {
                from_uid: record.from_uid.to_string(),
                to_uid: bot.uid.to_string(),
                channel_id: if channel.kind == channel_type::PERSON { &bot.uid } else { &channel.id }.to_string(),
                channel_type: channel.kind.into(),
                payload: record.payload.clone(),
            };
            conn.write(frame::message(RECEIVE, &packet.encode_to_vec())).await?;
        }
    }
    Ok(())
}
