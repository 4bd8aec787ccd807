//! API calls to the shards of this node, for the HTTP layer, plugins and search.

use crate::inbox::{ConnPage, Control, Inbox, PendingCall, ShardMetrics};
use crate::wake_queue::with_queued_wakeups;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use wukong_api::api::{ApiRequest, ApiResponse, RequestSpec, ResponseData};
use wukong_api::error::Refusal;
use wukong_api::ids::{ConnRef, ShardMap};
use wukong_api::impairment::HealthStatus;
use wukong_api::state_machine::{DrainState, LifecycleState};
use wukong_api::status::MemberState;

/// The interface through which the HTTP layer reaches the shards. It is a trait so that routes can be tested without a
/// running node. The default methods serve test doubles.
pub trait ShardApi: Send + Sync {
    /// Queues a call at the local shard that is responsible for the request's channel, user or slot. Returns the
    /// `oneshot` receiver for the response.
    ///
    /// # Errors
    /// Returns [`Refusal::Busy`] if the shard has too many queued calls.
    fn call(&self, request: ApiRequest) -> Result<oneshot::Receiver<ApiResponse>, Refusal>;

    /// Returns the reason why the node is not ready, or `None` if it is ready.
    fn not_ready_reason(&self) -> Option<String> {
        None
    }

    /// Returns the node's impairments, and whether it has withdrawn. Does not wait for a shard, which may be stalled.
    fn health(&self) -> HealthStatus {
        HealthStatus::default()
    }

    /// Returns whether the node drains its clients before a shutdown. Does not wait for a shard.
    fn is_draining(&self) -> bool {
        false
    }

    /// Returns the state of the node's store in the cluster. Does not wait for a shard.
    fn member_state(&self) -> MemberState {
        MemberState::Active
    }

    /// Returns the feature level that all shards of this node use. Does not wait for a shard.
    fn feature_level(&self) -> u16 {
        wukong_api::store::levels::FEATURE_LEVEL
    }

    /// Requests the metrics of every shard. Returns one `oneshot` receiver per shard, in shard order.
    fn request_metrics(&self) -> Vec<oneshot::Receiver<ShardMetrics>> {
        Vec::new()
    }

    /// Requests one page of a shard's connections, starting at index `_from` of its connection table. Returns `None` if
    /// the shard does not exist.
    fn request_connections(&self, _shard: usize, _from: usize) -> Option<oneshot::Receiver<ConnPage>> {
        None
    }
}

impl dyn ShardApi {
    /// Queues a call like [`ShardApi::call`], and returns a future for its typed response. The call is queued before
    /// the future is polled, so several calls can be in flight while the caller awaits them one by one.
    ///
    /// # Errors
    /// Returns the shard's refusal, [`Refusal::Busy`] if the shard's queue is full or the node is shutting down, or
    /// [`Refusal::Timeout`] if no response arrives within `timeout` of the first poll.
    pub fn request<R: RequestSpec>(
        &self,
        request: R,
        timeout: Duration,
    ) -> impl Future<Output = Result<R::Response, Refusal>> + Send + use<R> {
        self.request_as(request.into(), timeout)
    }

    /// Like [`Self::request`], for a request of any type whose response is a `T`.
    ///
    /// # Errors
    /// Fails like [`Self::request`].
    pub fn request_as<T: ResponseData>(
        &self,
        request: ApiRequest,
        timeout: Duration,
    ) -> impl Future<Output = Result<T, Refusal>> + Send + use<T> {
        let pending = self.call(request);
        async move {
            match tokio::time::timeout(timeout, with_queued_wakeups(pending?)).await {
                Ok(Ok(ApiResponse::Refused(refusal))) => Err(refusal),
                Ok(Ok(response)) => T::from_response(response).ok_or_else(|| {
                    tracing::error!(expected = std::any::type_name::<T>(), "shard response has the wrong type");
                    // The request may have taken effect.
                    Refusal::Timeout
                }),
                // The shard dropped the call, which means that the node is shutting down.
                Ok(Err(_)) => Err(Refusal::Busy),
                Err(_) => Err(Refusal::Timeout),
            }
        }
    }
}

/// The [`ShardApi`] implementation for the shards of a running node.
pub struct Shards {
    /// Number of slots that channel ids and uids are hashed to.
    pub slots: u16,
    /// The shard map of this process.
    pub shard_map: ShardMap,
    /// The inbox of each shard, indexed by shard id.
    pub inboxes: Vec<Arc<Inbox>>,
    /// The lifecycle state of each shard, indexed by shard id.
    pub states: Vec<watch::Receiver<LifecycleState>>,
}

#[deny(clippy::missing_trait_methods)]
impl ShardApi for Shards {
    fn call(&self, request: ApiRequest) -> Result<oneshot::Receiver<ApiResponse>, Refusal> {
        let shard = request.target_shard(self.slots, self.shard_map);
        let (reply_to, response) = oneshot::channel();
        self.inboxes[usize::from(shard.0)].push_call(PendingCall { request, reply_to })?;
        Ok(response)
    }

    fn not_ready_reason(&self) -> Option<String> {
        let states = || self.states.iter().map(|s| *s.borrow());
        if states().any(|s| s.stopped) {
            return Some("the node is stopping".to_owned());
        }
        if self.is_draining() {
            return Some("the node is stopping, and is moving its clients to other nodes".to_owned());
        }
        let not_ready = states().filter(|s| !s.ready).count();
        (not_ready > 0).then(|| {
            format!(
                "{not_ready} of {} shards are still loading or cannot reach a majority of any slot",
                self.states.len()
            )
        })
    }

    fn health(&self) -> HealthStatus {
        self.states.iter().map(|state| state.borrow().health).fold(HealthStatus::default(), |all, shard| HealthStatus {
            condition: all.condition.union(shard.condition),
            withdrawn: all.withdrawn || shard.withdrawn,
        })
    }

    fn is_draining(&self) -> bool {
        self.states.iter().any(|state| state.borrow().drain != DrainState::NotStarted)
    }

    fn member_state(&self) -> MemberState {
        // The shards learn of a change at slightly different times.
        let states = self.states.iter().map(|state| state.borrow().member);
        states.max_by_key(|state| (state.is_retired(), *state != MemberState::Active)).unwrap_or_default()
    }

    fn feature_level(&self) -> u16 {
        self.states.iter().map(|state| state.borrow().feature_level).min().unwrap_or_default()
    }

    fn request_metrics(&self) -> Vec<oneshot::Receiver<ShardMetrics>> {
        self.inboxes.iter().map(|inbox| inbox.query(Control::Metrics)).collect()
    }

    fn request_connections(&self, shard: usize, from: usize) -> Option<oneshot::Receiver<ConnPage>> {
        Some(self.inboxes.get(shard)?.query(|reply_to| Control::Connections(from, reply_to)))
    }
}

/// Number of low bits of a [`connection_id`] that hold the shard id.
pub const SHARD_BITS: u32 = 4;

/// Returns the id by which backends refer to a connection. It is unique among the open connections of the whole
/// cluster.
#[inline]
#[must_use]
pub fn connection_id(conn: ConnRef) -> u64 {
    conn.id.0 << SHARD_BITS | u64::from(conn.shard.id().0)
}

/// Returns the error message that the API reports for `refusal`.
#[must_use]
pub fn refusal_text(refusal: Refusal) -> String {
    match refusal {
        Refusal::Invalid(error) => error.to_string(),
        Refusal::Timeout => {
            "no response within 10 s, or the node that handled the call was lost; the outcome is unknown, try again"
                .to_owned()
        }
        Refusal::Busy => "the server is busy or still starting; try again in a moment".to_owned(),
        Refusal::Store(fault) => fault.to_string(),
        Refusal::Coded(code) => code.to_string(),
        Refusal::CodedForUser(code, uid) => format!("\"{uid}\": {code}"),
        Refusal::StreamClosed => "stream closed: this event_key has ended and accepts no more events".to_owned(),
        Refusal::MessageNotFound => {
            "message not found: the channel has no stored message with this client_msg_no and from_uid (or \
             message_id). Send the message first, without no_persist, and try again"
                .to_owned()
        }
        Refusal::MessageGone => "the message was deleted or has expired, and accepts no more events".to_owned(),
        Refusal::FeatureLevelTooLow { required, active } => format!(
            "this request needs feature level {required}, but level {active} is active; install the new version on \
             all nodes, and then run `wukongim cluster upgrade`"
        ),
        Refusal::StreamFull => {
            "stream limit reached: a message can hold at most 512 KiB in 64 event_keys, and the server also limits \
             the number and total size of open streams"
                .to_owned()
        }
        Refusal::Reason(reason) => {
            reason.name().map_or_else(|| format!("rejected with reason code {reason}"), str::to_owned)
        }
    }
}
