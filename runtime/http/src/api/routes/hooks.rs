//! How receivers do, and their dead letters (docs/hooks.md).

use super::rpc::ApiRpc;
use super::{Answer, Api, Failed, Members, Params, Table, answer, ask, unexpected};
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
use wukong_api::api::hooks::{CheckerState, FeedState, HookReport, HookRequest, Item};
use wukong_api::api::{ApiAnswer, ApiRequest};
use wukong_api::error::Refusal;
use wukong_api::ids::{LetterId, Receiver, ShardId, SlotId};
use wukong_api::store::hooks::{Cause, DeadLetter, Subject};
use wukong_hooks::Hub;
use wukong_net::rpc::RpcError;
use wukong_util::clock_text::rfc3339;

/// Letters of a page unless the caller says otherwise, and that are changed at once.
const PAGE: usize = 100;
const PAGE_MAX: usize = 1_000;
/// Pages that one request with `all` changes.
const ALL_PAGES: usize = 100;
/// Between two looks whether all nodes have the receivers of this one.
const COMPARE_EVERY: Duration = Duration::from_secs(60);

/// Writes the body of the call that tells of an item.
type Writer = Box<dyn Fn(&Item) -> io::Result<Vec<u8>> + Send + Sync>;

/// What these routes need to know of the node.
pub struct Hooks {
    pub shards: u8,
    pub slots: u16,
    /// What operators call a receiver.
    pub name: Box<dyn Fn(Receiver) -> String + Send + Sync>,
    pub body: Writer,
    pub hub: Option<Arc<Hub>>,
}

impl Default for Hooks {
    /// There is nobody to ask.
    fn default() -> Self {
        Self { shards: 0, slots: 0, name: Box::new(|_| String::new()), body: Box::new(|_| Ok(Vec::new())), hub: None }
    }
}

pub(super) fn routes(table: Table) -> Table {
    table
        .get("/hooks", status)
        .get("/hooks/letters", list)
        .get("/hooks/letter", show)
        .post("/hooks/retry", |State(api), body| change(api, body, HookRequest::Retry))
        .post("/hooks/drop", |State(api), body| change(api, body, HookRequest::Drop))
}

async fn report(api: &Api, request: HookRequest) -> Result<HookReport, Failed> {
    match ask(api, ApiRequest::Hooks(request)).await? {
        ApiAnswer::Hooks(report) => Ok(*report),
        _ => Err(unexpected()),
    }
}

/// Feeds and checkers with the names of their receivers, each added up over shards or nodes.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct States {
    feeds: Vec<(String, FeedState)>,
    checkers: Vec<(String, CheckerState)>,
}

impl States {
    pub(super) async fn here(api: &Api) -> Result<Self, Failed> {
        let (mut sum, name) = (Self::default(), &api.hooks.name);
        for shard in (0..api.hooks.shards).map(ShardId) {
            let HookReport::State { feeds, checkers } = report(api, HookRequest::State { shard }).await? else {
                return Err(unexpected());
            };
            sum.add(Self {
                feeds: feeds.into_iter().map(|f| (name(f.feed.to), f)).collect(),
                checkers: checkers.into_iter().map(|c| (name(c.receiver), c)).collect(),
            });
        }
        Ok(sum)
    }

    /// Of all nodes that answer, with a warning for each other one and for each receiver that a node lacks.
    async fn everywhere(api: &Api) -> Result<(Self, Vec<String>), Failed> {
        let here = Self::here(api).await?;
        let Some(cluster) = &api.cluster else { return Ok((here, Vec::new())) };
        let mut answers = cluster.ask_linked::<Self>(ApiRpc::Hooks).await;
        answers.insert(cluster.node(), Ok(here));
        let (mut sum, mut warnings, mut roles) = (Self::default(), Vec::new(), BTreeMap::new());
        for node in cluster.nodes() {
            match answers.remove(&node).unwrap_or_else(|| Err(RpcError::new("there is no link to it"))) {
                Ok(mut states) => {
                    let errors = states.feeds.iter_mut().map(|(_, f)| &mut f.error);
                    let errors = errors.chain(states.checkers.iter_mut().map(|(_, c)| &mut c.error));
                    errors.filter(|e| !e.is_empty()).for_each(|e| *e = format!("at node {node}: {e}").into());
                    roles.insert(node, states.roles());
                    sum.add(states);
                }
                Err(failed) => warnings.push(format!("the receivers of node {node} are not counted: {}", failed.msg)),
            }
        }
        for (node, has) in roles {
            let lacks = |role| {
                format!("node {node} does not {role}, as others do: give all nodes the same webhooks and plugins")
            };
            warnings.extend((&sum.roles() - &has).into_iter().map(lacks));
        }
        Ok((sum, warnings))
    }

    fn roles(&self) -> BTreeSet<String> {
        let told = self.feeds.iter().map(|(name, f)| format!("tell {name} of {}", f.feed.kind.event()));
        told.chain(self.checkers.iter().map(|(name, _)| format!("ask {name}"))).collect()
    }

    fn add(&mut self, other: Self) {
        for (name, one) in other.feeds {
            match self.feeds.binary_search_by(|(n, f)| (f.feed, n).cmp(&(one.feed, &name))) {
                Ok(at) => add_feed(&mut self.feeds[at].1, &one),
                Err(at) => self.feeds.insert(at, (name, one)),
            }
        }
        for (name, one) in other.checkers {
            match self.checkers.binary_search_by(|(n, c)| (c.receiver, n).cmp(&(one.receiver, &name))) {
                Ok(at) => add_checker(&mut self.checkers[at].1, &one),
                Err(at) => self.checkers.insert(at, (name, one)),
            }
        }
    }
}

/// Logs each warning of `/hooks` when it is new. Webhooks and plugins come to one node after the other, so no start can insist on them.
pub async fn compare_receivers(api: Arc<Api>) {
    let mut logged = Vec::new();
    loop {
        tokio::time::sleep(COMPARE_EVERY).await;
        if States::here(&api).await.is_ok_and(|here| !here.roles().is_empty())
            && let Ok((_, warnings)) = States::everywhere(&api).await
        {
            warnings
                .iter()
                .filter(|warning| !logged.contains(*warning))
                .for_each(|warning| tracing::warn!("{warning}"));
            logged = warnings;
        }
    }
}

fn add_feed(sum: &mut FeedState, one: &FeedState) {
    sum.waiting += one.waiting;
    sum.more |= one.more;
    sum.counts.calls += one.counts.calls;
    sum.counts.failed_calls += one.counts.failed_calls;
    sum.counts.accepted += one.counts.accepted;
    sum.counts.dead += one.counts.dead;
    sum.counts.lost += one.counts.lost;
    if sum.error.is_empty() {
        sum.error = one.error.clone();
    }
}

fn add_checker(sum: &mut CheckerState, one: &CheckerState) {
    sum.open |= one.open;
    sum.allowed += one.allowed;
    sum.denied += one.denied;
    sum.unanswered += one.unanswered;
    if sum.error.is_empty() {
        sum.error = one.error.clone();
    }
}

/// GET /hooks
async fn status(State(api): State<Arc<Api>>) -> Answer {
    let (States { feeds, checkers }, warnings) = States::everywhere(&api).await?;
    let feeds = feeds.iter().map(|(name, f)| {
        json!({
            "receiver": name, "event": f.feed.kind.event(), "waiting": f.waiting, "more": f.more,
            "calls": f.counts.calls, "failed_calls": f.counts.failed_calls, "accepted": f.counts.accepted,
            "dead": f.counts.dead, "lost": f.counts.lost, "error": f.error.as_str(),
        })
    });
    let checkers = checkers.iter().map(|(name, c)| {
        json!({
            "receiver": name, "breaker_open": c.open, "allowed": c.allowed, "denied": c.denied,
            "unanswered": c.unanswered, "error": c.error.as_str(),
        })
    });
    let mut shown = json!({"feeds": feeds.collect::<Value>(), "checkers": checkers.collect::<Value>()});
    if !warnings.is_empty() {
        shown["warnings"] = warnings.into();
    }
    Ok(answer::raw(&shown))
}

/// The same of this node for /metrics; nothing unless all shards answer, since a smaller sum would look like a restart.
pub(super) async fn metrics(api: &Api) -> Vec<Metric> {
    let Ok(States { feeds, checkers }) = States::here(api).await else { return Vec::new() };
    let label = |receiver| format!("receiver=\"{}\"", (api.hooks.name)(receiver).replace(['"', '\\', '\n'], "_"));
    let of_feeds = |metric: Metric, value: fn(&FeedState) -> u64| {
        let labels = |f: &FeedState| format!("{},event=\"{}\"", label(f.feed.to), f.feed.kind.event());
        feeds.iter().fold(metric, |metric, (_, f)| metric.with(&labels(f), value(f) as f64))
    };
    let of_checkers = |metric: Metric, value: fn(&CheckerState) -> u64| {
        checkers.iter().fold(metric, |metric, (_, c)| metric.with(&label(c.receiver), value(c) as f64))
    };
    let counter = |name: &str, help| Metric::counter(format_args!("wukongim_{name}"), help);
    let gauge = |name: &str, help| Metric::gauge(format!("wukongim_{name}"), help);
    vec![
        of_feeds(gauge("feed_waiting", "Items that are owed, at least."), |f| f.waiting),
        of_feeds(gauge("feed_failing", "1 when the last call failed."), |f| u64::from(!f.error.is_empty())),
        of_feeds(counter("feed_calls", "Calls to the receiver."), |f| f.counts.calls),
        of_feeds(counter("feed_failed_calls", "Calls that did not succeed."), |f| f.counts.failed_calls),
        of_feeds(counter("feed_accepted", "Items that the receiver accepted."), |f| f.counts.accepted),
        of_feeds(counter("feed_dead", "Items that became dead letters."), |f| f.counts.dead),
        of_feeds(counter("feed_lost", "Items that were given up without a dead letter."), |f| f.counts.lost),
        of_checkers(gauge("checker_breaker_open", "1 while it is asked only now and then."), |c| c.open.into()),
        of_checkers(counter("checker_allowed", "Questions that it answered with yes."), |c| c.allowed),
        of_checkers(counter("checker_denied", "Questions that it answered with no."), |c| c.denied),
        of_checkers(counter("checker_unanswered", "Questions without its answer."), |c| c.unanswered),
    ]
}

fn letter_id(api: &Api, text: &str) -> Result<LetterId, Failed> {
    let id: LetterId = text.parse().map_err(Failed::new)?;
    let unknown = || Failed::new("no dead letter has this id: `wukongim hooks list` shows them");
    if id.slot.0 < api.hooks.slots { Ok(id) } else { Err(unknown()) }
}

fn cursor(api: &Api, text: &str) -> Result<Option<LetterId>, Failed> {
    (!text.is_empty()).then(|| letter_id(api, text)).transpose()
}

fn cursor_text(next: Option<LetterId>) -> String {
    next.map(|id| id.to_string()).unwrap_or_default()
}

/// Letters in the order of their ids.
struct Page<T> {
    letters: Vec<T>,
    /// More may follow this one.
    next: Option<LetterId>,
}

/// Letters can be large, so only what `keep` makes of each is held.
async fn page<T>(
    api: &Api,
    mut after: Option<LetterId>,
    most: usize,
    keep: impl Fn(LetterId, &DeadLetter) -> T,
) -> Result<Page<T>, Failed> {
    let (mut slot, mut letters) = (after.map_or(0, |id| id.slot.0), Vec::new());
    while slot < api.hooks.slots && letters.len() < most {
        let HookReport::Letters(mut found) = report(api, HookRequest::Letters { slot: SlotId(slot), after }).await?
        else {
            return Err(unexpected());
        };
        found.truncate(most - letters.len());
        after = found.last().map(|(id, _)| *id);
        slot += u16::from(found.is_empty());
        letters.extend(found.iter().map(|(id, letter)| keep(*id, letter)));
    }
    Ok(Page { letters, next: after })
}

fn summary(api: &Api, id: LetterId, letter: &DeadLetter) -> Value {
    let debt = &letter.debt;
    let about = match &debt.subject {
        Subject::Log { channel, .. } => json!({
            "channel_id": channel.id.as_str(), "channel_type": channel.kind, "first_seq": debt.told + 1, "last_seq": debt.owed,
        }),
        Subject::Status { uid, .. } => json!({"uid": uid.as_str()}),
        Subject::Stream(ended) => json!({
            "channel_id": ended.channel.id.as_str(), "channel_type": ended.channel.kind, "client_msg_no": ended.client_msg_no.as_str(),
        }),
    };
    let cause = match letter.cause {
        Cause::Rejected => "rejected",
        Cause::Horizon => "horizon",
        Cause::Unreadable => "unreadable",
    };
    json!({
        "id": id.to_string(), "receiver": (api.hooks.name)(debt.feed.to), "event": debt.feed.kind.event(), "about": about,
        "count": debt.owed.saturating_sub(debt.told), "cause": cause, "at": rfc3339(letter.at_ms), "error": letter.error.as_str(),
    })
}

/// GET /hooks/letters
async fn list(State(api): State<Arc<Api>>, uri: Uri) -> Answer {
    let p = Params::of(&uri);
    let most = match p.number("limit") {
        0 => PAGE,
        n => PAGE_MAX.min(n),
    };
    let page = page(&api, cursor(&api, p.text("after"))?, most, |id, letter| summary(&api, id, letter)).await?;
    Ok(answer::raw(&json!({"items": page.letters, "next": cursor_text(page.next)})))
}

/// GET /hooks/letter
async fn show(State(api): State<Arc<Api>>, uri: Uri) -> Answer {
    let id = letter_id(&api, Params::of(&uri).needed("id")?)?;
    let HookReport::Letter(letter, items) = report(&api, HookRequest::Letter(id)).await? else {
        return Err(unexpected());
    };
    let body = |item| serde_json::from_slice::<Value>(&(api.hooks.body)(item).ok()?).ok();
    let mut shown = summary(&api, id, &letter);
    shown["bodies"] = items.iter().filter_map(body).collect();
    Ok(answer::raw(&shown))
}

/// POST /hooks/retry and /hooks/drop
async fn change(api: Arc<Api>, body: Bytes, request: fn(LetterId) -> HookRequest) -> Answer {
    let m = Members::parse(&body)?;
    let (count, next) = match (cursor(&api, &m.text("id")?)?, m.boolean("all")?) {
        (Some(id), false) => ask(&api, ApiRequest::Hooks(request(id))).await.map(|_| (1, None))?,
        (None, true) => change_all(&api, cursor(&api, &m.text("after")?)?, request).await?,
        _ => return Err(Failed::new("give either the id of a dead letter, or all: true")),
    };
    Ok(answer::raw(&json!({"status": 200, "count": count, "next": cursor_text(next)})))
}

async fn change_all(
    api: &Arc<Api>,
    mut after: Option<LetterId>,
    request: fn(LetterId) -> HookRequest,
) -> Result<(usize, Option<LetterId>), Failed> {
    let mut count = 0;
    for _ in 0..ALL_PAGES {
        let page = page(api, after, PAGE, |id, _| id).await?;
        // At once, so that they share a sync.
        let mut asking = JoinSet::new();
        for id in page.letters {
            let api = api.clone();
            asking.spawn(async move { ask(&api, ApiRequest::Hooks(request(id))).await });
        }
        for answer in asking.join_all().await {
            match answer {
                Ok(_) => count += 1,
                // Somebody else was quicker.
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
