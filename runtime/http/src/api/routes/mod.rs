//! The route table (http-api 3) and the helpers shared by the handlers. Each submodule implements one group of routes.

mod backup;
mod bench;
mod channels;
mod clock;
mod cluster;
mod conversations;
mod events;
mod hook_calls;
mod hooks;
mod import;
mod inspect;
mod lookups;
mod node;
mod openapi;
mod plugins;
mod reads;
mod restore;
mod retention;
mod rpc;
mod search;
mod sends;
mod stats;
mod timeline;
mod unsupported;
mod users;

pub(super) use cluster::{not_ready_response, unhealthy_response};
pub use hooks::HookContext;
pub(super) use restore::add_restore_epoch;
pub use rpc::serve_node_rpc;
pub use stats::run_monitor;

use super::Api;
use super::input::{Fields, LazyObject, Params};
use super::response::{self, HttpError};
use axum::Router;
use axum::handler::Handler;
use axum::http::{Method, StatusCode};
use axum::response::Response;
use axum::routing::{MethodRouter, any, get, post};
use std::sync::Arc;
use std::time::Duration;
use wukong_api::api::{ApiRequest, ApiResponse, ChannelLocator};
use wukong_api::error::Refusal;
use wukong_api::ids::channel::has_reserved_char;
use wukong_api::ids::channel_type;
use wukong_api::limits;
use wukong_proto::Text;

/// The extra time that a handler waits for a shard after `limits::CALL_TIMEOUT`. The shard enforces `CALL_TIMEOUT`
/// itself, so the handler's longer timeout expires only if the shard is stalled or has stopped.
const CALL_TIMEOUT_MARGIN: Duration = Duration::from_secs(1);

type HandlerResult = Result<Response, HttpError>;

/// The router, together with a list of its methods and paths. The list is used for trailing-slash redirects and the
/// `Allow` header.
#[derive(Default)]
pub(super) struct RouteTable {
    pub router: Router<Arc<Api>>,
    endpoints: Vec<(Method, &'static str)>,
}

impl RouteTable {
    fn add(mut self, method: Method, path: &'static str, handler: MethodRouter<Arc<Api>>) -> Self {
        self.endpoints.push((method, path));
        self.router = self.router.route(path, handler);
        self
    }

    fn get<H: Handler<T, Arc<Api>>, T: 'static>(self, path: &'static str, handler: H) -> Self {
        self.add(Method::GET, path, get(handler))
    }

    fn post<H: Handler<T, Arc<Api>>, T: 'static>(self, path: &'static str, handler: H) -> Self {
        self.add(Method::POST, path, post(handler))
    }

    /// Adds a route that accepts all methods. `path` may contain parameters. The route is listed as `GET` in
    /// `endpoints`.
    fn any<H: Handler<T, Arc<Api>>, T: 'static>(self, path: &'static str, handler: H) -> Self {
        self.add(Method::GET, path, any(handler))
    }

    /// Returns the method and path of every route.
    pub fn endpoints(&self) -> &[(Method, &'static str)] {
        &self.endpoints
    }
}

/// Builds the table of all routes that this node serves.
pub(super) fn route_table(api: &Api) -> RouteTable {
    let table = [
        sends::routes,
        import::routes,
        events::routes,
        reads::routes,
        channels::routes,
        lookups::routes,
        openapi::routes,
        backup::routes,
        restore::routes,
        hooks::routes,
        hook_calls::routes,
        inspect::routes,
        conversations::routes,
        plugins::routes,
        users::routes,
        retention::routes,
        node::routes,
        stats::routes,
        timeline::routes,
        cluster::routes,
    ]
    .into_iter()
    .fold(RouteTable::default(), |table, add_routes| add_routes(table));
    let table = unsupported::routes(table);
    let table = search::routes(table, api);
    if api.settings.bench.is_some() { bench::routes(table) } else { table }
}

/// Validates `request`, sends it to the responsible shard (usually determined by the request's user or channel), and
/// waits for the response. A refusal is returned as `Err`.
pub(super) async fn call_shard(api: &Api, request: ApiRequest) -> Result<ApiResponse, Refusal> {
    call_shard_with_timeout(api, request, limits::CALL_TIMEOUT + CALL_TIMEOUT_MARGIN).await
}

async fn call_shard_with_timeout(
    api: &Api,
    mut request: ApiRequest,
    timeout: Duration,
) -> Result<ApiResponse, Refusal> {
    request.normalize_and_check()?;
    let receiver = api.core.call(request)?;
    match tokio::time::timeout(timeout, receiver).await {
        Ok(Ok(ApiResponse::Refused(refusal))) => Err(refusal),
        Ok(Ok(response)) => Ok(response),
        // The shard dropped the call, which means that the node is shutting down.
        Ok(Err(_)) => Err(Refusal::Busy),
        Err(_) => Err(Refusal::Timeout),
    }
}

fn unexpected_response() -> HttpError {
    HttpError::with_code(StatusCode::INTERNAL_SERVER_ERROR, "internal error: unexpected response type from the core")
}

/// Sends a request whose only successful response is `ApiResponse::Done`.
async fn call_expect_done(api: &Api, request: ApiRequest) -> Result<(), HttpError> {
    match call_shard(api, request).await? {
        ApiResponse::Done => Ok(()),
        _ => Err(unexpected_response()),
    }
}

/// The `channel_id` and `channel_type` of a request. Each route chains the validation methods that it needs.
struct ChannelParam {
    id: Text,
    kind: u8,
}

impl ChannelParam {
    /// Parses the channel. `channel_id` must not be blank. `channel_type` is 0 if it is missing.
    fn from_fields(fields: &Fields) -> Result<Self, HttpError> {
        Ok(Self { id: Text::from(fields.required("channel_id")?), kind: fields.u8("channel_type")? })
    }

    /// Rejects a `channel_type` that is missing or 0.
    fn require_type(self) -> Result<Self, HttpError> {
        if self.kind == 0 { Err(HttpError::new("channel_type is required")) } else { Ok(self) }
    }

    /// Rejects an id that contains `@`, `#` or `&`, which are reserved as separators in composite ids.
    fn reject_reserved_chars(self) -> Result<Self, HttpError> {
        if has_reserved_char(&self.id) { Err(reserved_chars_error()) } else { Ok(self) }
    }

    /// Rejects a person channel (a chat between two users), which has no member list and cannot be deleted.
    fn reject_person_channel(self) -> Result<Self, HttpError> {
        let reason = "a person channel (channel_type 1) has no members and cannot be deleted";
        if self.kind == channel_type::PERSON { Err(HttpError::new(reason)) } else { Ok(self) }
    }

    fn into_key(self) -> wukong_api::ids::ChannelKey {
        wukong_api::ids::ChannelKey { id: self.id, kind: self.kind }
    }
}

fn reserved_chars_error() -> HttpError {
    HttpError::new("channel_id must not contain @, # or &")
}

/// Validates `login_uid`, the user on whose behalf the request is made. It is required for person channels.
fn check_login_uid(login_uid: &str, kind: u8) -> Result<Text, HttpError> {
    if kind == channel_type::PERSON && login_uid.trim().is_empty() {
        return Err(HttpError::new("login_uid is required for a person channel (channel_type 1)"));
    }
    Ok(Text::from(login_uid))
}

/// Parses a [`ChannelLocator`] from the query string: the channel to read and the user who reads it.
fn locator_from_query(params: &Params) -> Result<ChannelLocator, HttpError> {
    let channel_id = Text::from(params.required("channel_id")?);
    Ok(ChannelLocator {
        login_uid: Text::from(params.text("login_uid")),
        channel_id,
        channel_type: params.number("channel_type"),
    })
}

/// Removes the blank strings from `list`.
fn without_blanks(list: Vec<Text>) -> Vec<Text> {
    list.into_iter().filter(|text| !text.trim().is_empty()).collect()
}

/// Returns the non-blank uids in the array field `name`. Fails if there are none.
fn required_uids(fields: &Fields, name: &str) -> Result<Vec<Text>, HttpError> {
    let uids = without_blanks(fields.texts(name, limits::LIST_CHANGE_MAX)?);
    if uids.is_empty() {
        Err(HttpError::new(format!("{name} must contain at least one non-empty uid")))
    } else {
        Ok(uids)
    }
}

fn ok_response(_: ()) -> Response {
    response::ok()
}
