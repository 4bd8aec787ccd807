//! Routes that report the state of hook receivers (docs/guide/hooks.md).
//!
//! - A *receiver* is a target of hook calls: a webhook, a plugin or the search index.
//! - A *feed* is the stream of events of one kind for one receiver. An *item* is one event of a feed.
//! - An *interceptor* is a receiver that checks each message before the server accepts the message.

pub(super) mod calls;
pub(super) mod dead_letters;
pub(super) mod plugins;

use super::prelude::*;
use super::rpc::ApiRpc;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use wukong_api::api::hooks::{FeedState, HookItem, HookState, InterceptorState, ReadHookState};
use wukong_api::ids::{FeedKind, Receiver, ShardId};
use wukong_hooks::Hub;
use wukong_net::concurrent;
use wukong_net::rpc::RpcError;
use wukong_types::hooks::{FeedStatus, HookStatus, InterceptorStatus};

/// How often the node checks that all nodes have the same hook receivers.
const COMPARE_INTERVAL: Duration = Duration::from_secs(60);

/// Encodes a hook item as the body of the call that delivers it.
type BodyEncoder = Box<dyn Fn(&HookItem) -> io::Result<Vec<u8>> + Send + Sync>;

/// The node components and settings that the `/hooks` routes need.
pub struct HookContext {
    /// The number of shards on this node.
    pub shard_count: u8,
    /// The total number of slots.
    pub slot_count: u16,
    /// Returns the display name of a receiver.
    pub receiver_name: Box<dyn Fn(Receiver) -> String + Send + Sync>,
    /// Encodes a hook item as a JSON call body. Used to show the contents of a dead letter.
    pub encode_body: BodyEncoder,
    /// The hub that calls the receivers. `None` in tests that run without a node.
    pub hub: Option<Arc<Hub>>,
}

impl Default for HookContext {
    /// Returns a context without shards, slots or receivers.
    fn default() -> Self {
        Self {
            shard_count: 0,
            slot_count: 0,
            receiver_name: Box::new(|_| String::new()),
            encode_body: Box::new(|_| Ok(Vec::new())),
            hub: None,
        }
    }
}

pub(super) fn routes() -> Vec<Route> {
    routes! { "Hooks": get_hook_status.console(&[Read(Hooks)]) }
}

/// The states of feeds and interceptors, summed over shards or nodes. Each state is paired with its receiver's name.
#[derive(Default, Serialize, Deserialize)]
pub(in crate::api) struct ReceiverStates {
    #[serde(deserialize_with = "wukong_net::rpc::skip_unknown")]
    pub feeds: Vec<(String, FeedState)>,
    #[serde(deserialize_with = "wukong_net::rpc::skip_unknown")]
    pub interceptors: Vec<(String, InterceptorState)>,
}

impl ReceiverStates {
    /// Sums the states of all shards of this node. Fails if a shard does not respond.
    pub async fn collect_local(api: &Api) -> Result<Self, HttpError> {
        let mut sum = Self::default();
        let receiver_name = &api.hooks.receiver_name;
        let read = |shard| call_shard(api, ReadHookState { shard: ShardId(shard) });
        for HookState { feeds, interceptors } in
            concurrent::try_map(0..api.hooks.shard_count, concurrent::ALL, read).await?
        {
            sum.add(Self {
                feeds: feeds.into_iter().map(|f| (receiver_name(f.feed.to), f)).collect(),
                interceptors: interceptors.into_iter().map(|state| (receiver_name(state.receiver), state)).collect(),
            });
        }
        Ok(sum)
    }

    /// Sums the states of all nodes that respond. Also returns a warning for each node that does not respond, and for
    /// each feed or interceptor that is missing on a node.
    async fn collect_cluster(api: &Api) -> Result<(Self, Vec<String>), HttpError> {
        let local = Self::collect_local(api).await?;
        let Some(cluster) = &api.cluster else { return Ok((local, Vec::new())) };
        let mut responses = cluster.call_linked_nodes::<Self>(ApiRpc::Hooks).await;
        responses.insert(cluster.node(), Ok(local));
        let mut sum = Self::default();
        let mut warnings = Vec::new();
        let mut roles = BTreeMap::new();
        for node in cluster.nodes() {
            match responses.remove(&node).unwrap_or_else(|| Err(RpcError::new("no link to the node"))) {
                Ok(mut states) => {
                    let errors = states.feeds.iter_mut().map(|(_, f)| &mut f.error);
                    let errors = errors.chain(states.interceptors.iter_mut().map(|(_, state)| &mut state.error));
                    errors.filter(|e| !e.is_empty()).for_each(|e| *e = format!("node {node}: {e}").into());
                    roles.insert(node, states.roles());
                    sum.add(states);
                }
                Err(error) => warnings.push(format!("the totals do not include node {node}: {}", error.msg)),
            }
        }
        for (node, node_roles) in roles {
            let missing_role_warning = |role| {
                format!(
                    "node {node} does not {role}, unlike other nodes; use the same webhooks and plugins on all nodes"
                )
            };
            warnings.extend((&sum.roles() - &node_roles).into_iter().map(missing_role_warning));
        }
        Ok((sum, warnings))
    }

    /// Describes each feed and interceptor as a verb phrase, such as "call interceptor NAME". `collect_cluster`
    /// compares the phrases between nodes and uses them in warnings.
    fn roles(&self) -> BTreeSet<String> {
        // The operator does not choose the feeds of a search index.
        let feeds = self.feeds.iter().filter(|(_, f)| !(f.feed.to.is_search() && f.feed.kind == FeedKind::Updated));
        let feed_roles = feeds.map(|(name, f)| format!("send {} events to {name}", f.feed.kind.event()));
        feed_roles.chain(self.interceptors.iter().map(|(name, _)| format!("call interceptor {name}"))).collect()
    }

    /// Adds the states of `other` to this sum. Both lists stay sorted, which the binary searches rely on.
    fn add(&mut self, other: Self) {
        for (name, state) in other.feeds {
            match self.feeds.binary_search_by(|(n, existing)| (existing.feed, n).cmp(&(state.feed, &name))) {
                Ok(index) => add_feed(&mut self.feeds[index].1, &state),
                Err(index) => self.feeds.insert(index, (name, state)),
            }
        }
        for (name, state) in other.interceptors {
            match self
                .interceptors
                .binary_search_by(|(n, existing)| (existing.receiver, n).cmp(&(state.receiver, &name)))
            {
                Ok(index) => add_interceptor(&mut self.interceptors[index].1, &state),
                Err(index) => self.interceptors.insert(index, (name, state)),
            }
        }
    }
}

/// Periodically compares the hook receivers of all nodes, and logs the warnings that `GET /hooks` would show. A warning
/// is not logged again if the previous comparison also produced it. Skips the comparison while this node has no
/// receivers.
pub async fn run_receiver_comparison(api: Arc<Api>) {
    let mut logged = Vec::new();
    loop {
        tokio::time::sleep(COMPARE_INTERVAL).await;
        if ReceiverStates::collect_local(&api).await.is_ok_and(|local| !local.roles().is_empty())
            && let Ok((_, warnings)) = ReceiverStates::collect_cluster(&api).await
        {
            warnings
                .iter()
                .filter(|warning| !logged.contains(*warning))
                .for_each(|warning| tracing::warn!(%warning, "hook receivers may differ between nodes"));
            logged = warnings;
        }
    }
}

fn add_feed(sum: &mut FeedState, state: &FeedState) {
    sum.pending += state.pending;
    sum.more |= state.more;
    sum.counts.calls += state.counts.calls;
    sum.counts.failed_calls += state.counts.failed_calls;
    sum.counts.accepted += state.counts.accepted;
    sum.counts.dead_lettered += state.counts.dead_lettered;
    sum.counts.lost += state.counts.lost;
    if sum.error.is_empty() {
        sum.error = state.error.clone();
    }
}

fn add_interceptor(sum: &mut InterceptorState, state: &InterceptorState) {
    sum.breaker_open |= state.breaker_open;
    sum.allowed += state.allowed;
    sum.denied += state.denied;
    sum.unanswered += state.unanswered;
    if sum.error.is_empty() {
        sum.error = state.error.clone();
    }
}

async fn get_hook_status(api: ApiState, _: Call<op::GetHookStatus>) -> HandlerResult<HookStatus> {
    let (states, warnings) = ReceiverStates::collect_cluster(&api).await?;
    let feeds = states.feeds.into_iter().map(|(receiver, state)| FeedStatus {
        receiver,
        event: state.feed.kind.event().to_owned(),
        waiting: state.pending,
        more: state.more,
        calls: state.counts.calls,
        failed_calls: state.counts.failed_calls,
        accepted: state.counts.accepted,
        dead: state.counts.dead_lettered,
        lost: state.counts.lost,
        error: state.error.to_string(),
    });
    let interceptors = states.interceptors.into_iter().map(|(receiver, state)| {
        let InterceptorState { breaker_open, allowed, denied, unanswered, error, .. } = state;
        InterceptorStatus { receiver, breaker_open, allowed, denied, unanswered, error: error.to_string() }
    });
    Ok(Json::new(&HookStatus { feeds: feeds.collect(), interceptors: interceptors.collect(), warnings }))
}
