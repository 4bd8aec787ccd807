//! Routes that report the state of hook receivers and manage their dead letters (docs/guide/hooks.md).
//!
//! - A *receiver* is a target of hook calls: a webhook, a plugin or the search index.
//! - A *feed* is the stream of events of one kind for one receiver. An *item* is one event of a feed.
//! - An *interceptor* is a receiver that checks each message before the server accepts the message.
//! - A *dead letter* holds items that the server has stopped retrying. It is kept until an operator retries or drops
//!   it.

use super::rpc::ApiRpc;
use super::{Api, Fields, HandlerResult, HttpError, Params, RouteTable, call_shard, response, unexpected_response};
use crate::metrics::Metric;
use axum::extract::State;
use axum::http::Uri;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use wukong_api::api::hooks::{FeedState, HookItem, HookReport, HookRequest, InterceptorState};
use wukong_api::api::{ApiRequest, ApiResponse};
use wukong_api::error::Refusal;
use wukong_api::ids::{DeadLetterId, Receiver, ShardId, SlotId};
use wukong_api::store::hooks::{DeadLetter, DeadLetterCause, TaskSubject};
use wukong_hooks::Hub;
use wukong_net::rpc::RpcError;
use wukong_util::time_format::rfc3339;

/// The default number of dead letters per page. A bulk retry or drop also uses this page size, and processes all
/// entries of a page concurrently.
const PAGE_SIZE_DEFAULT: usize = 100;
const PAGE_SIZE_MAX: usize = 1_000;
/// The maximum number of pages of dead letters that one retry or drop request with `"all": true` processes.
const BULK_PAGES_MAX: usize = 100;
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

pub(super) fn routes(table: RouteTable) -> RouteTable {
    table
        .get("/hooks", status)
        .get("/hooks/dead_letters", list_dead_letters)
        .get("/hooks/dead_letter", get_dead_letter)
        .post("/hooks/retry", |State(api), body| retry_or_drop(api, body, HookRequest::Retry))
        .post("/hooks/drop", |State(api), body| retry_or_drop(api, body, HookRequest::Drop))
}

async fn query_hooks(api: &Api, request: HookRequest) -> Result<HookReport, HttpError> {
    match call_shard(api, ApiRequest::Hooks(request)).await? {
        ApiResponse::Hooks(report) => Ok(*report),
        _ => Err(unexpected_response()),
    }
}

/// The states of feeds and interceptors, summed over shards or nodes. Each state is paired with its receiver's name.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct ReceiverStates {
    feeds: Vec<(String, FeedState)>,
    interceptors: Vec<(String, InterceptorState)>,
}

impl ReceiverStates {
    /// Sums the states of all shards of this node. Fails if a shard does not respond.
    pub(super) async fn collect_local(api: &Api) -> Result<Self, HttpError> {
        let (mut sum, receiver_name) = (Self::default(), &api.hooks.receiver_name);
        for shard in (0..api.hooks.shard_count).map(ShardId) {
            let HookReport::State { feeds, interceptors } = query_hooks(api, HookRequest::State { shard }).await?
            else {
                return Err(unexpected_response());
            };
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
        let (mut sum, mut warnings, mut roles) = (Self::default(), Vec::new(), BTreeMap::new());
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
        let feed_roles = self.feeds.iter().map(|(name, f)| format!("send {} events to {name}", f.feed.kind.event()));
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
///
/// A mismatch must not prevent startup, because operators roll out webhooks and plugins one node at a time.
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

/// Handles `GET /hooks`: returns the state of all feeds and interceptors, summed over the cluster.
async fn status(State(api): State<Arc<Api>>) -> HandlerResult {
    let (ReceiverStates { feeds, interceptors }, warnings) = ReceiverStates::collect_cluster(&api).await?;
    let feeds = feeds.iter().map(|(name, f)| {
        json!({
            "receiver": name, "event": f.feed.kind.event(), "waiting": f.pending, "more": f.more,
            "calls": f.counts.calls, "failed_calls": f.counts.failed_calls, "accepted": f.counts.accepted,
            "dead": f.counts.dead_lettered, "lost": f.counts.lost, "error": f.error.as_str(),
        })
    });
    let interceptors = interceptors.iter().map(|(name, state)| {
        json!({
            "receiver": name, "breaker_open": state.breaker_open, "allowed": state.allowed, "denied": state.denied,
            "unanswered": state.unanswered, "error": state.error.as_str(),
        })
    });
    let mut result = json!({"feeds": feeds.collect::<Value>(), "interceptors": interceptors.collect::<Value>()});
    if !warnings.is_empty() {
        result["warnings"] = warnings.into();
    }
    Ok(response::raw(&result))
}

/// Returns this node's feed and interceptor metrics.
///
/// Returns no metrics if a shard does not respond, because a partial sum would look like a counter reset.
pub(super) async fn metrics(api: &Api) -> Vec<Metric> {
    let Ok(ReceiverStates { feeds, interceptors }) = ReceiverStates::collect_local(api).await else {
        return Vec::new();
    };
    let label =
        |receiver| format!("receiver=\"{}\"", (api.hooks.receiver_name)(receiver).replace(['"', '\\', '\n'], "_"));
    let per_feed = |metric: Metric, value: fn(&FeedState) -> u64| {
        let labels = |f: &FeedState| format!("{},event=\"{}\"", label(f.feed.to), f.feed.kind.event());
        feeds.iter().fold(metric, |metric, (_, f)| metric.with_value(&labels(f), value(f) as f64))
    };
    let per_interceptor = |metric: Metric, value: fn(&InterceptorState) -> u64| {
        interceptors
            .iter()
            .fold(metric, |metric, (_, state)| metric.with_value(&label(state.receiver), value(state) as f64))
    };
    let counter = |name: &str, help| Metric::counter(format_args!("wukongim_{name}"), help);
    let gauge = |name: &str, help| Metric::gauge(format!("wukongim_{name}"), help);
    vec![
        per_feed(gauge("feed_waiting", "Items pending delivery to the receiver (a lower bound)."), |f| f.pending),
        per_feed(gauge("feed_failing", "1 if the last call to the receiver failed, otherwise 0."), |f| {
            u64::from(!f.error.is_empty())
        }),
        per_feed(counter("feed_calls", "Calls made to the receiver."), |f| f.counts.calls),
        per_feed(counter("feed_failed_calls", "Failed calls to the receiver."), |f| f.counts.failed_calls),
        per_feed(counter("feed_accepted", "Items that the receiver accepted."), |f| f.counts.accepted),
        per_feed(counter("feed_dead_lettered", "Items that became dead letters."), |f| f.counts.dead_lettered),
        per_feed(counter("feed_lost", "Items dropped without becoming dead letters."), |f| f.counts.lost),
        per_interceptor(
            gauge("interceptor_breaker_open", "1 if the interceptor's circuit breaker is open, otherwise 0."),
            |state| state.breaker_open.into(),
        ),
        per_interceptor(counter("interceptor_allowed", "Checks that the interceptor allowed."), |state| state.allowed),
        per_interceptor(counter("interceptor_denied", "Checks that the interceptor denied."), |state| state.denied),
        per_interceptor(counter("interceptor_unanswered", "Checks whose call failed or was skipped."), |state| {
            state.unanswered
        }),
    ]
}

fn parse_dead_letter_id(api: &Api, text: &str) -> Result<DeadLetterId, HttpError> {
    let id: DeadLetterId = text.parse().map_err(HttpError::new)?;
    let unknown = || HttpError::new("dead letter not found; run `wukongim hooks list` to see the ids");
    if id.slot.0 < api.hooks.slot_count { Ok(id) } else { Err(unknown()) }
}

/// Parses a dead letter id that is optional, such as a pagination cursor. Returns `None` if `text` is empty.
fn parse_optional_id(api: &Api, text: &str) -> Result<Option<DeadLetterId>, HttpError> {
    (!text.is_empty()).then(|| parse_dead_letter_id(api, text)).transpose()
}

fn format_cursor(next: Option<DeadLetterId>) -> String {
    next.map(|id| id.to_string()).unwrap_or_default()
}

/// A page of dead letters, ordered by id.
struct DeadLetterPage<T> {
    dead_letters: Vec<T>,
    /// The cursor for the next page, or `None` if the end was reached. The next page may be empty.
    next: Option<DeadLetterId>,
}

/// Reads up to `limit` dead letters that follow `after`, slot by slot. Dead letters can be large, so the page holds
/// only the value that `map` returns for each of them.
async fn read_page<T>(
    api: &Api,
    mut after: Option<DeadLetterId>,
    limit: usize,
    map: impl Fn(DeadLetterId, &DeadLetter) -> T,
) -> Result<DeadLetterPage<T>, HttpError> {
    let (mut slot, mut dead_letters) = (after.map_or(0, |id| id.slot.0), Vec::new());
    while slot < api.hooks.slot_count && dead_letters.len() < limit {
        let HookReport::DeadLetters(mut entries) =
            query_hooks(api, HookRequest::DeadLetters { slot: SlotId(slot), after }).await?
        else {
            return Err(unexpected_response());
        };
        entries.truncate(limit - dead_letters.len());
        after = entries.last().map(|(id, _)| *id);
        // An empty response means that this slot has no more dead letters.
        slot += u16::from(entries.is_empty());
        dead_letters.extend(entries.iter().map(|(id, dead_letter)| map(*id, dead_letter)));
    }
    Ok(DeadLetterPage { dead_letters, next: after })
}

fn dead_letter_json(api: &Api, id: DeadLetterId, dead_letter: &DeadLetter) -> Value {
    let task = &dead_letter.task;
    let subject = match &task.subject {
        TaskSubject::Log { channel, .. } => json!({
            "channel_id": channel.id.as_str(),
            "channel_type": channel.kind,
            "first_seq": task.delivered_to + 1,
            "last_seq": task.pending_to,
        }),
        TaskSubject::Status { uid, .. } => json!({"uid": uid.as_str()}),
        TaskSubject::Stream(stream) => json!({
            "channel_id": stream.channel.id.as_str(),
            "channel_type": stream.channel.kind,
            "client_msg_no": stream.client_msg_no.as_str(),
        }),
    };
    let cause = match dead_letter.cause {
        DeadLetterCause::Rejected => "rejected",
        DeadLetterCause::MaxRetryAge => "max_retry_age",
        DeadLetterCause::Unreadable => "unreadable",
    };
    json!({
        "id": id.to_string(),
        "receiver": (api.hooks.receiver_name)(task.feed.to),
        "event": task.feed.kind.event(),
        "subject": subject,
        "count": task.pending_to.saturating_sub(task.delivered_to),
        "cause": cause,
        "at": rfc3339(dead_letter.at_ms),
        "error": dead_letter.error.as_str(),
    })
}

/// Handles `GET /hooks/dead_letters`: returns one page of dead letters.
async fn list_dead_letters(State(api): State<Arc<Api>>, uri: Uri) -> HandlerResult {
    let params = Params::from_uri(&uri);
    let limit = match params.number("limit") {
        0 => PAGE_SIZE_DEFAULT,
        n => PAGE_SIZE_MAX.min(n),
    };
    let page = read_page(&api, parse_optional_id(&api, params.text("after"))?, limit, |id, dead_letter| {
        dead_letter_json(&api, id, dead_letter)
    })
    .await?;
    Ok(response::raw(&json!({"items": page.dead_letters, "next": format_cursor(page.next)})))
}

/// Handles `GET /hooks/dead_letter`: returns one dead letter. For each item that can still be read, the response
/// includes the body that would be sent to the receiver.
async fn get_dead_letter(State(api): State<Arc<Api>>, uri: Uri) -> HandlerResult {
    let id = parse_dead_letter_id(&api, Params::from_uri(&uri).required("id")?)?;
    let HookReport::DeadLetter(dead_letter, items) = query_hooks(&api, HookRequest::DeadLetter(id)).await? else {
        return Err(unexpected_response());
    };
    let item_body = |item| serde_json::from_slice::<Value>(&(api.hooks.encode_body)(item).ok()?).ok();
    let mut result = dead_letter_json(&api, id, &dead_letter);
    result["bodies"] = items.iter().filter_map(item_body).collect();
    Ok(response::raw(&result))
}

/// Handles `POST /hooks/retry` and `POST /hooks/drop`, for one dead letter (`id`) or for all of them (`"all": true`).
async fn retry_or_drop(api: Arc<Api>, body: Bytes, make_request: fn(DeadLetterId) -> HookRequest) -> HandlerResult {
    // A misspelled or invented filter must not be ignored, because `"all": true` would then drop all dead letters.
    let fields = Fields::parse_strict(&body, &[&["id", "all", "after"]])?;
    let (count, next) = match (parse_optional_id(&api, &fields.text("id")?)?, fields.boolean("all")?) {
        (Some(id), false) => call_shard(&api, ApiRequest::Hooks(make_request(id))).await.map(|_| (1, None))?,
        (None, true) => retry_or_drop_all(&api, parse_optional_id(&api, &fields.text("after")?)?, make_request).await?,
        _ => return Err(HttpError::new("specify either the id of a dead letter or all: true")),
    };
    Ok(response::raw(&json!({"status": 200, "count": count, "next": format_cursor(next)})))
}

/// Retries or drops up to `BULK_PAGES_MAX` pages of dead letters that follow `after`.
///
/// Returns the number of dead letters processed and the cursor to continue from, if any.
async fn retry_or_drop_all(
    api: &Arc<Api>,
    mut after: Option<DeadLetterId>,
    make_request: fn(DeadLetterId) -> HookRequest,
) -> Result<(usize, Option<DeadLetterId>), HttpError> {
    let mut count = 0;
    for _ in 0..BULK_PAGES_MAX {
        let page = read_page(api, after, PAGE_SIZE_DEFAULT, |id, _| id).await?;
        // Run the calls concurrently, so that they share a disk sync.
        let mut tasks = JoinSet::new();
        for id in page.dead_letters {
            let api = api.clone();
            tasks.spawn(async move { call_shard(&api, ApiRequest::Hooks(make_request(id))).await });
        }
        for response in tasks.join_all().await {
            match response {
                Ok(_) => count += 1,
                // Another request has already retried or dropped this dead letter.
                Err(Refusal::Invalid(_)) => {}
                Err(refusal) => return Err(refusal.into()),
            }
        }
        after = page.next;
        if after.is_none() {
            break;
        }
    }
    Ok((count, after))
}
