//! `/bench/v1`: load generators prepare users and channels in batches (http-api 18.4). Only when it was asked for.

use super::channels::flags;
use super::node::Totals;
use super::users::set_token;
use super::{Answer, Api, Child, Failed, Members, Named, Table, answer, filled, unexpected};
use axum::extract::State;
use axum::response::Response;
use bytes::Bytes;
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::oneshot;
use wukong_api::api::{ApiAnswer, ApiRequest, ListChange};
use wukong_api::error::Refusal;
use wukong_api::limits;
use wukong_api::store::lists::List;

const VERSION: &str = "bench/v1";
const BATCH_MAX: usize = 10_000;
/// Subscribers of all items together.
const SUBSCRIBERS_MAX: usize = 1_000_000;
const PAYLOAD_MAX: usize = 10 * 1024 * 1024;
/// Calls of one batch that are under way: they share the disk's syncs.
const UNDER_WAY: usize = 256;

pub(super) fn routes(table: Table) -> Table {
    table
        .get("/bench/v1/capabilities", capabilities)
        .get("/bench/v1/capacity-target", target)
        .get("/bench/v1/snapshot", snapshot)
        .post("/bench/v1/users/tokens", tokens)
        .post("/bench/v1/channels", channels)
        .post("/bench/v1/channels/subscribers", subscribers)
        .post("/bench/v1/channels/subscribers/remove", subscribers_remove)
}

/// GET capabilities
pub async fn capabilities() -> Response {
    let types = ["person", "group"];
    answer::raw(&json!({
        "enabled": true,
        "version": VERSION,
        "supports": {
            "users_tokens_batch": true,
            "channels_batch": true,
            "channel_subscribers_batch": true,
            "channel_subscriber_removals_batch": true,
            "snapshot": true,
            "presence_snapshot": false,
            "channel_runtime_snapshot": false,
            "channel_runtime_probe": false,
            "channel_runtime_evict": false,
            "channel_runtime_faults": false,
            "channel_runtime_activate": false,
            "terminal_fence_prepare": false,
            "channel_types": types,
        },
        // Older generators look for them here.
        "channel_types": types,
        "limits": {"max_batch_size": BATCH_MAX, "max_payload_bytes": PAYLOAD_MAX},
    }))
}

/// GET capacity-target
pub async fn target(State(api): State<Arc<Api>>) -> Response {
    answer::raw(&json!({"version": VERSION, "gateway": api.addresses}))
}

/// GET snapshot
pub async fn snapshot(State(api): State<Arc<Api>>) -> Response {
    answer::raw(&json!({"version": VERSION, "counts": Totals::of(&api).await.into_value()}))
}

/// A batch: its names, and its items under either of two names.
struct Batch<'a> {
    run_id: String,
    batch_id: String,
    items: Vec<Child<'a>>,
}

impl<'a> Batch<'a> {
    fn parse(body: &'a [u8], name: &str) -> Result<Self, Failed> {
        let m = Members::parse(body)?;
        let (run_id, batch_id) = (m.needed("run_id")?, m.needed("batch_id")?);
        let mut items = m.children(name, BATCH_MAX)?;
        if items.is_empty() {
            items = m.children("items", BATCH_MAX)?;
        }
        if items.is_empty() {
            return Err(Failed::new("the batch is empty"));
        }
        Ok(Self { run_id, batch_id, items })
    }

    /// What each item asks for.
    fn calls(&self, call: impl Fn(&Members<'a>) -> Result<ApiRequest, Failed>) -> Result<Vec<ApiRequest>, Failed> {
        self.items.iter().map(|item| call(&item.members()?)).collect()
    }

    fn accepted(&self) -> Value {
        json!({"run_id": self.run_id, "batch_id": self.batch_id, "accepted": self.items.len()})
    }
}

/// Does all calls, some at a time, and fails with the first that fails.
async fn all(api: &Api, calls: Vec<ApiRequest>) -> Result<(), Failed> {
    let mut under_way: VecDeque<oneshot::Receiver<ApiAnswer>> = VecDeque::new();
    let mut calls = calls.into_iter().peekable();
    while calls.peek().is_some() || !under_way.is_empty() {
        if under_way.len() < UNDER_WAY
            && let Some(call) = calls.next()
        {
            under_way.push_back(api.core.call(call)?);
            continue;
        }
        let Some(oldest) = under_way.pop_front() else { break };
        match tokio::time::timeout(limits::CALL + super::GRACE, oldest).await {
            Ok(Ok(ApiAnswer::Done)) => {}
            Ok(Ok(ApiAnswer::Refused(refusal))) => return Err(refusal.into()),
            Ok(Ok(_)) => return Err(unexpected()),
            Ok(Err(_)) => return Err(Refusal::Busy.into()),
            Err(_) => return Err(Refusal::Timeout.into()),
        }
    }
    Ok(())
}

/// POST users/tokens
pub async fn tokens(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    let batch = Batch::parse(&body, "users")?;
    all(&api, batch.calls(set_token)?).await?;
    Ok(answer::raw(&batch.accepted()))
}

/// POST channels
pub async fn channels(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    let batch = Batch::parse(&body, "channels")?;
    let calls = batch.calls(|m| {
        let channel = Named::of(m)?.typed()?.plain()?.key();
        Ok(ApiRequest::SetChannel { channel, flags: flags(m)? })
    })?;
    all(&api, calls).await?;
    Ok(answer::raw(&batch.accepted()))
}

/// POST channels/subscribers
pub async fn subscribers(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    change_members(&api, &body, ListChange::Add).await
}

/// POST channels/subscribers/remove
pub async fn subscribers_remove(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    change_members(&api, &body, ListChange::Remove).await
}

async fn change_members(api: &Api, body: &[u8], how: fn(Vec<wukong_proto::Text>) -> ListChange) -> Answer {
    let batch = Batch::parse(body, "items")?;
    let mut changes = Vec::new();
    let mut accepted = 0;
    for item in &batch.items {
        let m = item.members()?;
        if m.boolean("reset")? {
            return Err(Failed::new("reset is not taken here: add to a new channel instead"));
        }
        let channel = Named::of(&m)?.typed()?.plain()?.not_a_person()?.key();
        let uids = filled(m.texts("subscribers", limits::LIST_CHANGE_MAX)?);
        accepted += uids.len();
        if accepted > SUBSCRIBERS_MAX {
            return Err(Failed::new(format!(
                "the batch names more than {SUBSCRIBERS_MAX} subscribers; send it in parts"
            )));
        }
        if uids.is_empty() {
            continue;
        }
        changes.push(ApiRequest::ChangeList { channel, list: List::Members, change: how(uids) });
    }
    all(api, changes).await?;
    let mut told = batch.accepted();
    told["accepted_subscribers"] = json!(accepted);
    Ok(answer::raw(&told))
}
