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
pub type Unwritten = (Vec<u8>, Option<oneshot::Sender<()>>);

/// Why a connection ended.
#[derive(Clone, Debug)]
pub enum End {
    /// One side closed it. The process may connect again.
    Closed,
    /// The plugin hangs, floods, or breaks the protocol. Its process is ended.
    Fault(String),
}

/// Why a plugin gave no answer.
#[derive(Debug)]
pub enum CallError {
    /// It is not connected, or no longer.
    Gone,
    Timeout,
    /// It answered with an error, or with something that cannot be read.
    Failed(String),
}

impl fmt::Display for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Gone => "the plugin is not connected",
            Self::Timeout => "the plugin did not answer in time",
            Self::Failed(why) => why,
        })
    }
}

impl From<prost::DecodeError> for CallError {
    fn from(e: prost::DecodeError) -> Self {
        Self::Failed(format!("the plugin's answer cannot be read: {e}"))
    }
}

/// See the module.
pub struct Link {
    /// The plugin's number.
    pub no: String,
    /// When it last answered a Send.
    pub checked: Mutex<Option<Instant>>,
    out: mpsc::Sender<Unwritten>,
    requests: Mutex<Requests>,
    end: watch::Sender<Option<End>>,
    warm: AtomicBool,
    dismissed: watch::Sender<bool>,
    cost_a_message: AtomicBool,
}

#[derive(Default)]
struct Requests {
    made: u64,
    answered: u64,
    waiting: HashMap<u64, oneshot::Sender<(u8, Bytes)>>,
}

/// Forgets a request however its caller goes away.
struct Waiting<'a>(&'a Link, u64);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        lock(&self.0.requests).waiting.remove(&self.1);
    }
}

impl Link {
    pub fn new(no: String) -> (Self, mpsc::Receiver<Unwritten>) {
        let (out, unwritten) = mpsc::channel(limits::UNWRITTEN_MAX);
        let (checked, requests, end, warm, dismissed, cost_a_message) = Default::default();
        (Self { no, checked, out, requests, end, warm, dismissed, cost_a_message }, unwritten)
    }

    /// Whether it gets hooks.
    pub fn serves(&self) -> bool {
        self.warm.load(Ordering::SeqCst) && !*self.dismissed.borrow() && self.is_open()
    }

    pub fn is_open(&self) -> bool {
        self.end.borrow().is_none()
    }

    pub fn begin_serving(&self) {
        self.warm.store(true, Ordering::SeqCst);
    }

    /// It gets no more hooks, and is asked to stop.
    pub fn dismiss(&self) {
        self.dismissed.send_replace(true);
    }

    pub async fn dismissed(&self) {
        let _ = self.dismissed.subscribe().wait_for(|dismissed| *dismissed).await;
    }

    /// The first reason counts.
    pub fn close(&self, why: End) {
        self.end.send_modify(|end| *end = end.take().or(Some(why)));
    }

    pub async fn closed(&self) -> End {
        self.end.subscribe().wait_for(Option::is_some).await.ok().and_then(|end| end.clone()).unwrap_or(End::Closed)
    }

    /// True once: for the one message that the end of this connection costs.
    pub fn costs_a_message(&self) -> bool {
        !self.cost_a_message.swap(true, Ordering::SeqCst)
    }

    /// Writes a frame unless others wait in its way.
    pub fn offer(&self, frame: Vec<u8>) {
        let _ = self.out.try_send((frame, None));
    }

    /// Returns when the frame is in the socket.
    pub async fn write(&self, frame: Vec<u8>) -> Result<(), CallError> {
        let (tell, written) = oneshot::channel();
        self.out.send((frame, Some(tell))).await.map_err(|_| CallError::Gone)?;
        written.await.map_err(|_| CallError::Gone)
    }

    pub async fn request(&self, path: &'static str, body: &[u8], within: Duration) -> Result<Bytes, CallError> {
        let (tell, answer) = oneshot::channel();
        let asked = async {
            let room = self.out.reserve().await.ok()?;
            let waiting = self.wait(tell);
            room.send((frame::request(waiting.1, path, body), None));
            answer.await.ok()
        };
        let (status, body) = tokio::select! {
            biased;
            answer = asked => answer.ok_or(CallError::Gone)?,
            _ = self.closed() => return Err(CallError::Gone),
            () = tokio::time::sleep(within) => return Err(CallError::Timeout),
        };
        if status != frame::OK {
            return Err(CallError::Failed(format!(
                "the plugin answered with status {status}: {}",
                output::printable(&body)
            )));
        }
        Ok(body)
    }

    fn wait(&self, tell: oneshot::Sender<(u8, Bytes)>) -> Waiting<'_> {
        let requests = &mut *lock(&self.requests);
        requests.made += 1;
        requests.waiting.insert(requests.made, tell);
        Waiting(self, requests.made)
    }

    /// Hands an answer to who waits for it; a late one is dropped. False: there are more answers than requests.
    pub fn answered(&self, id: u64, status: u8, body: Bytes) -> bool {
        let mut requests = lock(&self.requests);
        if let Some(tell) = requests.waiting.remove(&id) {
            let _ = tell.send((status, body));
        }
        let asked = requests.answered < requests.made;
        requests.answered += u64::from(asked);
        asked
    }
}
