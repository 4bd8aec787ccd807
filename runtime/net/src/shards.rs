//! API calls to the shards of this node, for the HTTP layer, plugins and search.

use crate::inbox::{Call, ConnPage, Control, Inbox, ShardSample};
use std::sync::Arc;
use tokio::sync::{oneshot, watch};
use wukong_api::api::{ApiAnswer, ApiRequest};
use wukong_api::error::Refusal;
use wukong_api::ids::ConnRef;
use wukong_api::machine::MachineState;

/// What the edge needs of the node. A trait, so that routes are tested without one.
pub trait Core: Send + Sync {
    /// Hands a call to the shard that owns its key.
    ///
    /// # Errors
    /// The shard has too many calls waiting.
    fn call(&self, request: ApiRequest) -> Result<oneshot::Receiver<ApiAnswer>, Refusal>;

    /// Why the node does not serve, if so.
    fn not_ready(&self) -> Option<String>;

    /// Asks every shard for its figures.
    fn samples(&self) -> Vec<oneshot::Receiver<ShardSample>>;

    /// Asks a shard who is connected, from this place on. `None`: there is no such shard.
    fn connections(&self, shard: usize, from: usize) -> Option<oneshot::Receiver<ConnPage>>;
}

/// The shards of this node.
pub struct Shards {
    pub slots: u16,
    pub inboxes: Vec<Arc<Inbox>>,
    pub states: Vec<watch::Receiver<MachineState>>,
}

impl Core for Shards {
    fn call(&self, request: ApiRequest) -> Result<oneshot::Receiver<ApiAnswer>, Refusal> {
        let shards = u8::try_from(self.inboxes.len()).unwrap_or(u8::MAX);
        let home = request.home(self.slots, shards);
        let (answer, receiver) = oneshot::channel();
        self.inboxes[usize::from(home.0)].call(Call { request, answer })?;
        Ok(receiver)
    }

    fn not_ready(&self) -> Option<String> {
        let states = || self.states.iter().map(|s| *s.borrow());
        if states().any(|s| s.stopped) {
            return Some("the node is stopping".to_owned());
        }
        let waiting = states().filter(|s| !s.ready).count();
        (waiting > 0).then(|| {
            format!("{waiting} of {} shards are still loading, or reach no majority of the nodes", self.states.len())
        })
    }

    fn samples(&self) -> Vec<oneshot::Receiver<ShardSample>> {
        let ask = |inbox: &Arc<Inbox>| {
            let (to, receiver) = oneshot::channel();
            inbox.control(Control::Sample(to));
            receiver
        };
        self.inboxes.iter().map(ask).collect()
    }

    fn connections(&self, shard: usize, from: usize) -> Option<oneshot::Receiver<ConnPage>> {
        let (to, receiver) = oneshot::channel();
        self.inboxes.get(shard)?.control(Control::Connections(from, to));
        Some(receiver)
    }
}

/// The lowest bits of [`connection_id`].
pub const SHARD_BITS: u32 = 4;

/// The number by which back ends know a connection. No two that are open have the same, also in a cluster.
#[inline]
#[must_use]
pub fn connection_id(conn: ConnRef) -> u64 {
    conn.who.0 << SHARD_BITS | u64::from(conn.shard.id().0)
}

/// A refusal in the words of the API.
#[must_use]
pub fn refusal_text(refusal: Refusal) -> String {
    match refusal {
        Refusal::Invalid(why) => why.to_string(),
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
