//! API calls to the shards of this node, for the HTTP layer, plugins and search.

use crate::inbox::{ConnPage, Control, Inbox, PendingCall, ShardMetrics};
use std::sync::Arc;
use tokio::sync::{oneshot, watch};
use wukong_api::api::{ApiRequest, ApiResponse};
use wukong_api::error::Refusal;
use wukong_api::ids::ConnRef;
use wukong_api::state_machine::LifecycleState;

/// What the edge needs of the node. A trait, so that routes are tested without one.
pub trait ShardApi: Send + Sync {
    /// Hands a call to the shard that owns its key.
    ///
    /// # Errors
    /// The shard has too many calls waiting.
    fn call(&self, request: ApiRequest) -> Result<oneshot::Receiver<ApiResponse>, Refusal>;

    /// Why the node does not serve, if so.
    fn not_ready_reason(&self) -> Option<String>;

    /// Asks every shard for its figures.
    fn request_metrics(&self) -> Vec<oneshot::Receiver<ShardMetrics>>;

    /// Asks a shard who is connected, from this place on. `None`: there is no such shard.
    fn request_connections(&self, shard: usize, from: usize) -> Option<oneshot::Receiver<ConnPage>>;
}

/// The shards of this node.
pub struct Shards {
    pub slots: u16,
    pub inboxes: Vec<Arc<Inbox>>,
    pub states: Vec<watch::Receiver<LifecycleState>>,
}

impl ShardApi for Shards {
    fn call(&self, request: ApiRequest) -> Result<oneshot::Receiver<ApiResponse>, Refusal> {
        let shards = u8::try_from(self.inboxes.len()).unwrap_or(u8::MAX);
        let shard = request.target_shard(self.slots, shards);
        let (reply_to, response) = oneshot::channel();
        self.inboxes[usize::from(shard.0)].push_call(PendingCall { request, reply_to })?;
        Ok(response)
    }

    fn not_ready_reason(&self) -> Option<String> {
        let states = || self.states.iter().map(|s| *s.borrow());
        if states().any(|s| s.stopped) {
            return Some("the node is stopping".to_owned());
        }
        let not_ready = states().filter(|s| !s.ready).count();
        (not_ready > 0).then(|| {
            format!("{not_ready} of {} shards are still loading, or reach no majority of the nodes", self.states.len())
        })
    }

    fn request_metrics(&self) -> Vec<oneshot::Receiver<ShardMetrics>> {
        let request = |inbox: &Arc<Inbox>| {
            let (reply_to, response) = oneshot::channel();
            inbox.push_control(Control::Metrics(reply_to));
            response
        };
        self.inboxes.iter().map(request).collect()
    }

    fn request_connections(&self, shard: usize, from: usize) -> Option<oneshot::Receiver<ConnPage>> {
        let (reply_to, response) = oneshot::channel();
        self.inboxes.get(shard)?.push_control(Control::Connections(from, reply_to));
        Some(response)
    }
}

/// The lowest bits of [`connection_id`].
pub const SHARD_BITS: u32 = 4;

/// The number by which back ends know a connection. No two that are open have the same, also in a cluster.
#[inline]
#[must_use]
pub fn connection_id(conn: ConnRef) -> u64 {
    conn.id.0 << SHARD_BITS | u64::from(conn.shard.id().0)
}

/// A refusal in the words of the API.
#[must_use]
pub fn refusal_text(refusal: Refusal) -> String {
    match refusal {
        Refusal::Invalid(error) => error.to_string(),
        Refusal::Timeout => {
            "no answer within 10 s, or the node that had the call was lost; whether it was done is unknown, ask again"
                .to_owned()
        }
        Refusal::Busy => "the server is busy or still starting; try again in a moment".to_owned(),
        Refusal::Store(fault) => fault.to_string(),
        Refusal::StreamClosed => "stream closed: nothing is added to an event_key behind its end".to_owned(),
        Refusal::StreamLost => {
            "what the deltas of this event_key added up to is lost (a restart, or 10 min without one): \
            send stream.snapshot with all of it, then go on; or end it with payload.snapshot"
                .to_owned()
        }
        Refusal::StreamFull => {
            "no room: a message holds 512 KiB in 64 event_keys at most, and the server has many at once".to_owned()
        }
        Refusal::Reason(reason) => reason.name().map_or_else(|| format!("refused: reason {reason}"), str::to_owned),
    }
}
