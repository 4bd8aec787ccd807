//! A plugin's connection as other threads use it: requests, their answers, and its end.

use super::{frame, limits, output};
use bytes::Bytes;
use std::collections::HashMap;
use std::fmt;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot, watch};
use wukong_util::sync::lock;

/// A frame, and who wants to know when it is written.
pub type QueuedFrame = (Vec<u8>, Option<oneshot::Sender<()>>);

/// Why a connection ended.
#[derive(Clone, Debug)]
pub enum CloseReason {
    /// One side closed it. The process may connect again.
    Closed,
    /// The plugin hangs, floods, or breaks the protocol. Its process is ended.
    Fault(String),
}

/// Why a plugin gave no answer.
#[derive(Debug)]
pub enum CallError {
    /// It is not connected, or no longer.
    NotConnected,
    Timeout,
    /// It answered with an error, or with something that cannot be read.
    Failed(String),
}

impl fmt::Display for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NotConnected => "the plugin is not connected",
            Self::Timeout => "the plugin did not answer in time",
            Self::Failed(reason) => reason,
        })
    }
}

impl From<prost::DecodeError> for CallError {
    fn from(e: prost::DecodeError) -> Self {
        Self::Failed(format!("the plugin's answer cannot be read: {e}"))
    }
}

/// See the module.
pub struct PluginConn {
    /// The plugin's number.
    pub plugin_no: String,
    /// When it last answered a Send.
    pub last_send_response_at: Mutex<Option<Instant>>,
    write_queue: mpsc::Sender<QueuedFrame>,
    requests: Mutex<Requests>,
    close_reason: watch::Sender<Option<CloseReason>>,
    ready: AtomicBool,
    stop_requested: watch::Sender<bool>,
    failure_reported: AtomicBool,
}

#[derive(Default)]
struct Requests {
    sent_count: u64,
    response_count: u64,
    pending: HashMap<u64, oneshot::Sender<(u8, Bytes)>>,
}

/// Forgets a request however its caller goes away.
struct PendingRequestGuard<'a>(&'a PluginConn, u64);

impl Drop for PendingRequestGuard<'_> {
    fn drop(&mut self) {
        lock(&self.0.requests).pending.remove(&self.1);
    }
}

impl PluginConn {
    pub fn new(plugin_no: String) -> (Self, mpsc::Receiver<QueuedFrame>) {
        let (write_queue, queued_frames) = mpsc::channel(limits::WRITE_QUEUE_MAX);
        let (last_send_response_at, requests, close_reason, ready, stop_requested, failure_reported) =
            Default::default();
        (
            Self {
                plugin_no,
                last_send_response_at,
                write_queue,
                requests,
                close_reason,
                ready,
                stop_requested,
                failure_reported,
            },
            queued_frames,
        )
    }

    /// Whether it gets hooks.
    pub fn is_serving(&self) -> bool {
        self.ready.load(Ordering::SeqCst) && !*self.stop_requested.borrow() && self.is_open()
    }

    pub fn is_open(&self) -> bool {
        self.close_reason.borrow().is_none()
    }

    pub fn start_serving(&self) {
        self.ready.store(true, Ordering::SeqCst);
    }

    /// It gets no more hooks, and is asked to stop.
    pub fn request_stop(&self) {
        self.stop_requested.send_replace(true);
    }

    pub async fn wait_for_stop_request(&self) {
        let _ = self.stop_requested.subscribe().wait_for(|stop_requested| *stop_requested).await;
    }

    /// The first reason counts.
    pub fn close(&self, reason: CloseReason) {
        self.close_reason.send_modify(|current| *current = current.take().or(Some(reason)));
    }

    pub async fn closed(&self) -> CloseReason {
        self.close_reason
            .subscribe()
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|current| current.clone())
            .unwrap_or(CloseReason::Closed)
    }

    /// True once: for the one message that the end of this connection costs.
    pub fn claim_first_failure(&self) -> bool {
        !self.failure_reported.swap(true, Ordering::SeqCst)
    }

    /// Writes a frame unless others wait in its way.
    pub fn try_write(&self, frame: Vec<u8>) {
        let _ = self.write_queue.try_send((frame, None));
    }

    /// Returns when the frame is in the socket.
    pub async fn write(&self, frame: Vec<u8>) -> Result<(), CallError> {
        let (written_tx, written_rx) = oneshot::channel();
        self.write_queue.send((frame, Some(written_tx))).await.map_err(|_| CallError::NotConnected)?;
        written_rx.await.map_err(|_| CallError::NotConnected)
    }

    pub async fn request(&self, path: &'static str, body: &[u8], timeout: Duration) -> Result<Bytes, CallError> {
        let (response_tx, response_rx) = oneshot::channel();
        let round_trip = async {
            let permit = self.write_queue.reserve().await.ok()?;
            let guard = self.register_request(response_tx);
            permit.send((frame::request(guard.1, path, body), None));
            response_rx.await.ok()
        };
        let (status, body) = tokio::select! {
            biased;
            response = round_trip => response.ok_or(CallError::NotConnected)?,
            _ = self.closed() => return Err(CallError::NotConnected),
            () = tokio::time::sleep(timeout) => return Err(CallError::Timeout),
        };
        if status != frame::OK {
            return Err(CallError::Failed(format!(
                "the plugin answered with status {status}: {}",
                output::printable(&body)
            )));
        }
        Ok(body)
    }

    fn register_request(&self, response_tx: oneshot::Sender<(u8, Bytes)>) -> PendingRequestGuard<'_> {
        let requests = &mut *lock(&self.requests);
        requests.sent_count += 1;
        requests.pending.insert(requests.sent_count, response_tx);
        PendingRequestGuard(self, requests.sent_count)
    }

    /// Hands an answer to who waits for it; a late one is dropped. False: there are more answers than requests.
    pub fn on_response(&self, id: u64, status: u8, body: Bytes) -> bool {
        let mut requests = lock(&self.requests);
        if let Some(response_tx) = requests.pending.remove(&id) {
            let _ = response_tx.send((status, body));
        }
        let is_expected = requests.response_count < requests.sent_count;
        requests.response_count += u64::from(is_expected);
        is_expected
    }
}
