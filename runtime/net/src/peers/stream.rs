//! Drives one stream of a link from start to end. A link between two nodes has one stream per [`LinkClass`].
//!
//! A stream runs the handshake, waits for the link's other streams, and then delivers received frames to the shards.
//! The control stream also sends pings and detects an unresponsive peer.

use super::handshake::{self, HandshakeError};
use super::link_manager::{LinkManager, LinkPhase, LinkStream};
use super::queue::{AbortOnDrop, SendQueue};
use super::unauthenticated::InboundConn;
use super::wire::{self, Incoming, PeerStream};
use super::{
    CONNECT_TIMEOUT, HANDSHAKE_QUEUE_BYTES, KEEPALIVE_TIMEOUT, LINGER_TIMEOUT, LINK_SETUP_TIMEOUT, PING_INTERVAL,
};
use bytes::Bytes;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};
use wukong_api::ids::{LinkClass, NodeId};
use wukong_proto::hello::{Handshake, is_transport};

/// Maximum number of received messages that are delivered as one batch.
const BATCH_MESSAGES: usize = 256;
/// A batch ends once it has at least this many bytes. The size limit of the shards' inboxes is checked only between
/// batches, so the batch size bounds how far one stream can fill an inbox beyond that limit.
const BATCH_BYTES: usize = 256 * 1024;
/// Interval at which a paused stream checks whether the inboxes are below their limit again.
const BACKPRESSURE_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Describes how a stream ended.
pub(super) struct StreamEnd {
    /// Whether the stream's link was up before the stream ended.
    pub was_up: bool,
    pub reason: String,
}

impl StreamEnd {
    pub fn before_link_up(reason: impl Into<String>) -> Self {
        Self { was_up: false, reason: reason.into() }
    }
}

/// Opens one stream of a link and serves it until it ends.
pub(super) async fn dial(
    manager: &Arc<LinkManager>,
    node: NodeId,
    addr: &str,
    class: LinkClass,
    link_id: u64,
) -> StreamEnd {
    let out = SendQueue::new(HANDSHAKE_QUEUE_BYTES);
    let _abort_guard = AbortOnDrop(out.clone());
    let incoming = match timeout(CONNECT_TIMEOUT, wire::dial(addr, manager.admission.tls.as_ref(), out.clone())).await {
        Ok(Ok(incoming)) => incoming,
        Ok(Err(reason)) => return StreamEnd::before_link_up(format!("cannot reach {addr}: {reason}")),
        Err(_) => return StreamEnd::before_link_up(format!("cannot reach {addr}: connection timed out")),
    };
    let mut stream = PeerStream { out, incoming };
    match timeout(LINK_SETUP_TIMEOUT, handshake::dial(manager, &mut stream, node, class, link_id)).await {
        Ok(Ok(info)) => {
            stream.incoming.mark_authenticated();
            match manager.attach_stream(&info, &stream.out, None) {
                Ok(link_stream) => serve(manager, link_stream, stream.incoming).await,
                Err(refusal) => refuse(manager, stream, HandshakeError::RefusedLocally(refusal)).await,
            }
        }
        Ok(Err(error)) => refuse(manager, stream, error).await,
        Err(_) => StreamEnd::before_link_up("the handshake timed out"),
    }
}

/// Serves an inbound stream, which is not authenticated yet, and closes its connection when the stream ends. The stream
/// either belongs to a link or carries a node RPC (a single request from another node).
pub(super) async fn accept(manager: &Arc<LinkManager>, mut stream: PeerStream, conn: Arc<InboundConn>) {
    let started = Instant::now();
    let handshake_result =
        match (timeout(LINK_SETUP_TIMEOUT, stream.recv_handshake()).await, &manager.admission.rpc_transport) {
            (Ok(Ok(Handshake::NodeRpc { nonce, target })), Some(rpc_transport)) => {
                return rpc_transport.accept(stream, &conn, nonce, target).await;
            }
            (Ok(Ok(first_message)), _) => {
                timeout(
                    LINK_SETUP_TIMEOUT.saturating_sub(started.elapsed()),
                    handshake::accept(manager, &mut stream, &conn, first_message),
                )
                .await
            }
            // Not worth a warning: this also happens when a node cancels a node RPC.
            (Ok(Err(HandshakeError::Transport(reason))), _) => {
                tracing::debug!(%reason, "stream to the peer port ended before the handshake");
                stream.out.abort();
                return conn.close();
            }
            (Ok(Err(error)), _) => Ok(Err(error)),
            (Err(elapsed), _) => Err(elapsed),
        };
    match handshake_result {
        Ok(Ok(info)) => {
            conn.mark_authenticated();
            stream.incoming.mark_authenticated();
            match manager.attach_stream(&info, &stream.out, Some(&Handshake::Welcome)) {
                Ok(link_stream) => {
                    serve(manager, link_stream, stream.incoming).await;
                    // Give the transport time to send the end of the stream.
                    sleep(LINGER_TIMEOUT).await;
                }
                Err(refusal) => {
                    let end = refuse(manager, stream, HandshakeError::RefusedLocally(refusal)).await;
                    manager.record_error(info.process.node, &end.reason, true);
                }
            }
        }
        Ok(Err(error)) => {
            let end = refuse(manager, stream, error).await;
            conn.log_failure(&end.reason);
        }
        Err(_) => {
            stream.out.abort();
            conn.log_failure("the handshake timed out");
        }
    }
    conn.close();
}

/// Ends a stream whose handshake failed. If this node rejected the stream, sends the refusal first and gives the peer
/// time to read it.
async fn refuse(manager: &LinkManager, mut stream: PeerStream, error: HandshakeError) -> StreamEnd {
    if let HandshakeError::RefusedLocally(refusal) = &error {
        super::stats::add(&manager.stats.peer_streams_refused, 1);
        stream.out.push([Handshake::Refused(refusal.clone()).encode()]);
        stream.out.close();
        let drain = async { while let Ok(Some(_)) = stream.incoming.next().await {} };
        let _ = timeout(LINGER_TIMEOUT, drain).await;
    }
    stream.out.abort();
    StreamEnd::before_link_up(error.to_string())
}

/// Serves an attached stream until its link ends. The stream is not read until the link is up.
async fn serve(manager: &Arc<LinkManager>, link_stream: LinkStream, mut incoming: Incoming) -> StreamEnd {
    match timeout(LINK_SETUP_TIMEOUT, link_stream.link.wait_until_not(LinkPhase::Connecting)).await {
        Ok(LinkPhase::Up) => {}
        Ok(_) => return StreamEnd::before_link_up("the link was closed before it came up"),
        Err(_) => {
            link_stream.close_link("timed out waiting for the other streams of the link");
            return StreamEnd::before_link_up("timed out waiting for the other streams of the link");
        }
    }
    let reason = tokio::select! {
        biased;
        _ = link_stream.link.wait_until_not(LinkPhase::Up) => "another stream of the link ended".to_owned(),
        reason = read_loop(manager, &link_stream, &mut incoming) => reason,
    };
    if link_stream.class.carries_shard_msgs() {
        // Do not close the link at once. Request a reset, in which both nodes agree to close the link, so that the
        // shards do not assume a node failure and start elections. If the remote process is really gone, the control
        // stream detects that.
        link_stream.request_reset(&reason);
        link_stream.link.wait_until_not(LinkPhase::Up).await;
    }
    link_stream.close_link(&reason);
    StreamEnd { was_up: true, reason }
}

/// Delivers received frames to the shards until the stream ends, and returns the reason why it ended. On the control
/// stream, also sends pings and enforces the keepalive and reset timeouts.
async fn read_loop(manager: &Arc<LinkManager>, link_stream: &LinkStream, incoming: &mut Incoming) -> String {
    let is_control = link_stream.class == LinkClass::Control;
    let mut ping_timer = interval(PING_INTERVAL);
    ping_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut last_received = Instant::now();
    let mut pings = 0;
    loop {
        if !is_control {
            wait_for_inbox_capacity(manager).await;
        }
        let batch = tokio::select! {
            biased;
            batch = next_batch(incoming) => batch,
            _ = ping_timer.tick(), if is_control => {
                if last_received.elapsed() > KEEPALIVE_TIMEOUT {
                    return format!("nothing received from the peer for {} s", KEEPALIVE_TIMEOUT.as_secs());
                }
                if let Some((_, reason)) = link_stream.link.reset_requested.get()
                    .filter(|(requested_at, _)| requested_at.elapsed() > KEEPALIVE_TIMEOUT)
                {
                    return format!("{reason}, and the peer did not acknowledge the reset");
                }
                pings += 1;
                if !link_stream.send_ping(pings) {
                    return "the control queue is full or its stream failed".to_owned();
                }
                continue;
            }
        };
        last_received = Instant::now();
        let Batch { mut messages, end_reason } = batch;
        if is_control {
            messages.iter().for_each(|message| link_stream.on_control_message(message));
        }
        // Pings, reset messages and shutdown announcements are meant for this module, not for the shards.
        messages.retain(|message| !is_transport(message));
        if !messages.is_empty()
            && let Err(error) = manager.deliver(&link_stream.link, messages)
        {
            return error.to_string();
        }
        if let Some(reason) = end_reason {
            return reason;
        }
        // The control stream is never paused, so its frames can keep filling an inbox. Closing the link is the only way
        // to bound the inbox.
        if is_control && manager.max_inbox_bytes() > 2 * manager.limits.inbox_bytes {
            return "a shard of this node is overloaded: its inbox is full".to_owned();
        }
    }
}

/// Waits while any shard's inbox is over its limit. The stream is not read in the meantime, so the sender's flow
/// control window closes (backpressure).
async fn wait_for_inbox_capacity(manager: &LinkManager) {
    if manager.max_inbox_bytes() > manager.limits.inbox_bytes {
        super::stats::add(&manager.stats.peer_reads_paused, 1);
        while manager.max_inbox_bytes() > manager.limits.inbox_bytes {
            sleep(BACKPRESSURE_POLL_INTERVAL).await;
        }
    }
}

/// Messages that were received together on one stream.
struct Batch {
    messages: Vec<Bytes>,
    /// The reason why the stream ended after these messages. `None` if the stream is still open.
    end_reason: Option<String>,
}

/// Waits for at least one message or the end of the stream, and returns the available messages up to the batch limits.
async fn next_batch(incoming: &mut Incoming) -> Batch {
    let mut messages = Vec::new();
    let end_reason = poll_fn(|cx| poll_batch(incoming, cx, &mut messages)).await;
    Batch { messages, end_reason }
}

fn poll_batch(incoming: &mut Incoming, cx: &mut Context<'_>, messages: &mut Vec<Bytes>) -> Poll<Option<String>> {
    let mut bytes = 0;
    while messages.len() < BATCH_MESSAGES && bytes < BATCH_BYTES {
        match incoming.poll_next(cx) {
            Poll::Ready(Some(Ok(message))) => {
                bytes += message.len();
                messages.push(message);
            }
            Poll::Ready(Some(Err(error))) => return Poll::Ready(Some(error.to_string())),
            Poll::Ready(None) => return Poll::Ready(Some("the peer closed the stream".to_owned())),
            Poll::Pending if messages.is_empty() => return Poll::Pending,
            Poll::Pending => break,
        }
    }
    Poll::Ready(None)
}

/// Waits until shutdown is signaled.
pub(super) async fn wait_for_shutdown(shutdown: &mut watch::Receiver<bool>) {
    // A dropped sender also means shutdown.
    let _ = shutdown.wait_for(|shutdown| *shutdown).await;
}
