//! The `/bench/v1` routes, which load generators use to create users and channels in batches (http-api 18.4). They are
//! served only if `bench.apiEnable` is set.

use super::channels::parse_flags;
use super::node::ShardTotals;
use super::users::parse_set_token;
use super::{
    Api, ChannelParam, Fields, HandlerResult, HttpError, LazyObject, RouteTable, response, unexpected_response,
    without_blanks,
};
use axum::extract::State;
use axum::response::Response;
use bytes::Bytes;
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::oneshot;
use wukong_api::api::{ApiRequest, ApiResponse, ListChange};
use wukong_api::error::Refusal;
use wukong_api::limits;
use wukong_api::store::lists::ListKind;

const VERSION: &str = "bench/v1";
/// The maximum number of items in a batch.
const BATCH_MAX: usize = 10_000;
/// The maximum number of subscribers across all items of a batch.
const SUBSCRIBERS_MAX: usize = 1_000_000;
/// The maximum body size that `/bench/v1/capabilities` advertises. It is not enforced (KI-119).
const PAYLOAD_BYTES_MAX: usize = 10 * 1024 * 1024;
/// The maximum number of concurrent shard calls for one batch. The calls run concurrently so that their writes can
/// share a disk sync.
const IN_FLIGHT_MAX: usize = 256;

pub(super) fn routes(table: RouteTable) -> RouteTable {
    table
        .get("/bench/v1/capabilities", capabilities)
        .get("/bench/v1/capacity-target", capacity_target)
        .get("/bench/v1/snapshot", snapshot)
        .post("/bench/v1/users/tokens", set_tokens)
        .post("/bench/v1/channels", create_channels)
        .post("/bench/v1/channels/subscribers", subscribers_add)
        .post("/bench/v1/channels/subscribers/remove", subscribers_remove)
}

/// Handles `GET /bench/v1/capabilities`: lists the supported features and limits.
pub async fn capabilities() -> Response {
    let types = ["person", "group"];
    response::raw(&json!({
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
        // Older load generators read `channel_types` from the top level.
        "channel_types": types,
        "limits": {"max_batch_size": BATCH_MAX, "max_payload_bytes": PAYLOAD_BYTES_MAX},
    }))
}

/// Handles `GET /bench/v1/capacity-target`: returns the addresses that clients connect to.
pub async fn capacity_target(State(api): State<Arc<Api>>) -> Response {
    response::raw(&json!({"version": VERSION, "gateway": api.addresses}))
}

/// Handles `GET /bench/v1/snapshot`: returns this node's counters and gauges, summed over its shards.
pub async fn snapshot(State(api): State<Arc<Api>>) -> Response {
    response::raw(&json!({"version": VERSION, "counts": ShardTotals::collect(&api).await.into_value()}))
}

/// The body of a batch request.
struct Batch<'a> {
    run_id: String,
    batch_id: String,
    items: Vec<LazyObject<'a>>,
}

impl<'a> Batch<'a> {
    /// Parses a batch. The items are read from the field `name`, or from `items` if that field is missing or empty.
    fn parse(body: &'a [u8], name: &str) -> Result<Self, HttpError> {
        let fields = Fields::parse(body)?;
        let (run_id, batch_id) = (fields.required("run_id")?, fields.required("batch_id")?);
        let mut items = fields.objects(name, BATCH_MAX)?;
        if items.is_empty() {
            items = fields.objects("items", BATCH_MAX)?;
        }
        if items.is_empty() {
            return Err(HttpError::new("the batch is empty"));
        }
        Ok(Self { run_id, batch_id, items })
    }

    /// Converts each item to a shard request with `build`.
    fn build_requests(
        &self,
        build: impl Fn(&Fields<'a>) -> Result<ApiRequest, HttpError>,
    ) -> Result<Vec<ApiRequest>, HttpError> {
        self.items.iter().map(|item| build(&item.fields()?)).collect()
    }

    fn accepted_json(&self) -> Value {
        json!({"run_id": self.run_id, "batch_id": self.batch_id, "accepted": self.items.len()})
    }
}

/// Executes the requests, at most `IN_FLIGHT_MAX` at a time. Stops at the first error and returns it. Requests that
/// were already submitted may still take effect.
async fn call_all(api: &Api, requests: Vec<ApiRequest>) -> Result<(), HttpError> {
    let mut in_flight: VecDeque<oneshot::Receiver<ApiResponse>> = VecDeque::new();
    let mut requests = requests.into_iter().peekable();
    while requests.peek().is_some() || !in_flight.is_empty() {
        if in_flight.len() < IN_FLIGHT_MAX
            && let Some(request) = requests.next()
        {
            in_flight.push_back(api.core.call(request)?);
            continue;
        }
        let Some(oldest) = in_flight.pop_front() else { break };
        match tokio::time::timeout(limits::CALL_TIMEOUT + super::CALL_TIMEOUT_MARGIN, oldest).await {
            Ok(Ok(ApiResponse::Done)) => {}
            Ok(Ok(ApiResponse::Refused(refusal))) => return Err(refusal.into()),
            Ok(Ok(_)) => return Err(unexpected_response()),
            // The shard dropped the call, which means that the node is shutting down.
            Ok(Err(_)) => return Err(Refusal::Busy.into()),
            Err(_) => return Err(Refusal::Timeout.into()),
        }
    }
    Ok(())
}

/// Handles `POST /bench/v1/users/tokens`: sets the tokens of a batch of users.
pub async fn set_tokens(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    let batch = Batch::parse(&body, "users")?;
    call_all(&api, batch.build_requests(parse_set_token)?).await?;
    Ok(response::raw(&batch.accepted_json()))
}

/// Handles `POST /bench/v1/channels`: creates or updates a batch of channels.
pub async fn create_channels(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    let batch = Batch::parse(&body, "channels")?;
    let requests = batch.build_requests(|fields| {
        let channel = ChannelParam::from_fields(fields)?.require_type()?.reject_reserved_chars()?.into_key();
        Ok(ApiRequest::SetChannel { channel, flags: parse_flags(fields)? })
    })?;
    call_all(&api, requests).await?;
    Ok(response::raw(&batch.accepted_json()))
}

/// Handles `POST /bench/v1/channels/subscribers`: adds members to a batch of channels.
pub async fn subscribers_add(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    change_members(&api, &body, ListChange::Add).await
}

/// Handles `POST /bench/v1/channels/subscribers/remove`: removes members from a batch of channels.
pub async fn subscribers_remove(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    change_members(&api, &body, ListChange::Remove).await
}

async fn change_members(
    api: &Api,
    body: &[u8],
    make_change: fn(Vec<wukong_proto::Text>) -> ListChange,
) -> HandlerResult {
    let batch = Batch::parse(body, "items")?;
    let mut changes = Vec::new();
    let mut accepted = 0;
    for item in &batch.items {
        let fields = item.fields()?;
        if fields.boolean("reset")? {
            return Err(HttpError::new(
                "reset is not supported on this route; add the subscribers to a new channel instead",
            ));
        }
        let channel = ChannelParam::from_fields(&fields)?
            .require_type()?
            .reject_reserved_chars()?
            .reject_person_channel()?
            .into_key();
        let uids = without_blanks(fields.texts("subscribers", limits::LIST_CHANGE_MAX)?);
        accepted += uids.len();
        if accepted > SUBSCRIBERS_MAX {
            return Err(HttpError::new(format!(
                "the batch has more than {SUBSCRIBERS_MAX} subscribers; split it into smaller batches"
            )));
        }
        if uids.is_empty() {
            continue;
        }
        changes.push(ApiRequest::ChangeList { channel, list: ListKind::Members, change: make_change(uids) });
    }
    call_all(api, changes).await?;
    let mut result = batch.accepted_json();
    result["accepted_subscribers"] = json!(accepted);
    Ok(response::raw(&result))
}
