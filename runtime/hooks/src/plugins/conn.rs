//! The thread-safe handle of a plugin connection. It queues frames, matches responses to requests and signals when the
//! connection closes. The socket I/O is in `session.rs`.

use super::{frame, limits, output};
use bytes::Bytes;
use std::collections::HashMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot, watch};
use wukong_util::sync::lock;

/// An encoded frame, and an optional sender that is notified after the frame is written to the socket.
pub type QueuedFrame = (Vec<u8>, Option<oneshot::Sender<()>>);

/// The reason why a plugin connection closed.
#[derive(Clone, Debug)]
pub enum CloseReason {
    /// Either side closed the connection. The process may reconnect.
    Closed,
    /// The plugin hung, flooded the server or violated the protocol. If the server started the plugin's process, the
    /// server terminates that process.
    Fault(String),
}

/// The error of a call to a plugin.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// The plugin is not connected, or it disconnected during the call.
    #[error("the plugin is not connected")]
    NotConnected,
    /// The plugin did not respond before the timeout.
    #[error("the plugin did not respond in time")]
    Timeout,
    /// The plugin responded with an error status. Its `text` may quote the request.
    #[error("the plugin answered with status {status}: {text}")]
    Rejected {
        /// The status of the response frame.
        status: u8,
        /// The printable part of the response body.
        text: String,
    },
    /// The plugin returned a malformed response.
    #[error("{0}")]
    Failed(String),
}

impl From<prost::DecodeError> for CallError {
    fn from(e: prost::DecodeError) -> Self {
        Self::Failed(format!("failed to decode the plugin's response: {e}"))
    }
}

/// A shared handle to one plugin connection.
pub struct PluginConn {
    /// The plugin number (the plugin's string id) from the connect frame, such as `wk.plugin.hello`.
    pub plugin_no: String,
    /// The time of the last response to a call of the `Send` hook (the check before a message is accepted), or `None`
    /// if there was none yet. Used to distinguish a slow plugin from a hung one.
    pub last_send_response_at: Mutex<Option<Instant>>,
    write_queue: mpsc::Sender<QueuedFrame>,
    requests: Mutex<Requests>,
    close_reason: watch::Sender<Option<CloseReason>>,
    /// Set after `/plugin/start` has succeeded and [`limits::WARM_UP_DELAY`] has passed.
    ready: AtomicBool,
    stop_requested: watch::Sender<bool>,
    /// Set by the first call to [`Self::claim_first_failure`].
    failure_reported: AtomicBool,
}

#[derive(Default)]
struct Requests {
    /// The number of requests sent, which is also the id of the latest request.
    sent_count: u64,
    response_count: u64,
    /// Senders for the response status and body, by request id.
    pending: HashMap<u64, oneshot::Sender<(u8, Bytes)>>,
}

/// Holds the connection and the id of a pending request. Removes the request when dropped, so that a timeout or
/// cancellation does not leak it.
struct PendingRequestGuard<'a>(&'a PluginConn, u64);

impl Drop for PendingRequestGuard<'_> {
    fn drop(&mut self) {
        lock(&self.0.requests).pending.remove(&self.1);
    }
}

impl PluginConn {
    pub fn new(plugin_no: String) -> (Self, mpsc::Receiver<QueuedFrame>) {
        let (write_queue, queued_frames) = mpsc::channel(limits::WRITE_QUEUE_MAX);
        (
            Self {
                plugin_no,
                last_send_response_at: Mutex::default(),
                write_queue,
                requests: Mutex::default(),
                close_reason: watch::Sender::default(),
                ready: AtomicBool::new(false),
                stop_requested: watch::Sender::default(),
                failure_reported: AtomicBool::new(false),
            },
            queued_frames,
        )
    }

    /// Returns `true` if the plugin can receive hook calls: it has started, is connected and is not stopping.
    pub fn is_serving(&self) -> bool {
        self.ready.load(Ordering::SeqCst) && !*self.stop_requested.borrow() && self.is_open()
    }

    pub fn is_open(&self) -> bool {
        self.close_reason.borrow().is_none()
    }

    pub fn start_serving(&self) {
        self.ready.store(true, Ordering::SeqCst);
    }

    /// Stops hook calls to the plugin, and makes the task in `session.rs` send the `/stop` request to the plugin.
    pub fn request_stop(&self) {
        self.stop_requested.send_replace(true);
    }

    pub async fn wait_for_stop_request(&self) {
        let _ = self.stop_requested.subscribe().wait_for(|stop_requested| *stop_requested).await;
    }

    /// Closes the connection. If it is already closed, the first reason is kept.
    pub fn close(&self, reason: CloseReason) {
        self.close_reason.send_modify(|current| *current = current.take().or(Some(reason)));
    }

    /// Waits until the connection is closed, and returns the reason.
    pub async fn closed(&self) -> CloseReason {
        self.close_reason
            .subscribe()
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|current| current.clone())
            .unwrap_or(CloseReason::Closed)
    }

    /// Returns `true` on the first call only. When the connection is lost, several `Send` hook calls can be in flight.
    /// Only the call that gets `true` reports a failure.
    pub fn claim_first_failure(&self) -> bool {
        !self.failure_reported.swap(true, Ordering::SeqCst)
    }

    /// Queues a frame, or drops it if the write queue is full.
    pub fn try_write(&self, frame: Vec<u8>) {
        let _ = self.write_queue.try_send((frame, None));
    }

    /// Queues a frame and waits until it is written to the socket.
    pub async fn write(&self, frame: Vec<u8>) -> Result<(), CallError> {
        let (written_tx, written_rx) = oneshot::channel();
        self.write_queue.send((frame, Some(written_tx))).await.map_err(|_| CallError::NotConnected)?;
        written_rx.await.map_err(|_| CallError::NotConnected)
    }

    /// Sends a request to the plugin and returns the response body. `timeout` includes the wait for space in the write
    /// queue.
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
            return Err(CallError::Rejected { status, text: output::printable(&body) });
        }
        Ok(body)
    }

    fn register_request(&self, response_tx: oneshot::Sender<(u8, Bytes)>) -> PendingRequestGuard<'_> {
        let requests = &mut *lock(&self.requests);
        requests.sent_count += 1;
        requests.pending.insert(requests.sent_count, response_tx);
        PendingRequestGuard(self, requests.sent_count)
    }

    /// Passes a response to the task that waits for it. Drops the response if no task is waiting, for example after a
    /// timeout. Returns `false` if the plugin sent more responses than it received requests.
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
