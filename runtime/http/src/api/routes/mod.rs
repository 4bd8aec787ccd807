//! The routes (http-api 3) and the helpers shared by the handlers. Each submodule lists one group of routes in its
//! `routes` function. The name of a handler is its operation id, so it must be unique.

mod account;
mod backup;
mod bench;
mod clock;
mod cluster;
mod conversations;
mod docs;
mod files;
mod formats;
mod hooks;
mod import;
mod inspect;
mod members;
mod messages;
mod node;
mod notifications;
mod pins;
pub(super) mod probes;
mod reactions;
mod receipts;
mod reports;
mod restore;
mod retention;
mod rpc;
mod stats;
mod timeline;
mod unsupported;
mod users;

pub(super) use cluster::slot_leaders;
pub use formats::visit_formats;
pub use hooks::HookContext;
pub(super) use hooks::ReceiverStates;
pub(super) use restore::add_restore_epoch;
pub use rpc::serve_node_rpc;

/// The items that nearly every module of routes needs.
mod prelude {
    pub(super) use super::{ApiState, ChannelParamExt, HandlerResult, call_ok, call_shard};
    pub(super) use crate::api::Api;
    pub(super) use crate::api::audit::Audit;
    pub(super) use crate::api::call::{Call, Query};
    pub(super) use crate::api::input::*;
    pub(super) use crate::api::response::{Array, HttpError, Json, Paged, Status, ok};
    pub(super) use crate::api::route::{Route, routes};
    pub(super) use crate::auth::{Permission::*, Resource::*};
    pub(super) use serde::{Deserialize, Serialize};
    pub(super) use wukong_proto::{Actor, Text};
    pub(super) use wukong_types::response::Either;
    pub(super) use wukong_types::{ChannelParam, op};
}

use super::openapi::Audience;
use prelude::*;
use std::sync::Arc;
use std::time::Duration;
use wukong_api::api::{ChannelLocator, RequestSpec};
use wukong_api::error::Refusal;
use wukong_api::ids::channel::{agent_channel_users, has_reserved_char};
use wukong_api::ids::{ChannelKey, channel_type};
use wukong_api::limits;
use wukong_types::ChannelRef;
use wukong_types::subject::UserParam;

/// The time that a handler waits for a shard. The shard enforces `limits::CALL_TIMEOUT` itself, so this longer timeout
/// expires only if the shard is stalled or has stopped.
const SHARD_TIMEOUT: Duration = limits::CALL_TIMEOUT.saturating_add(Duration::from_secs(1));

type ApiState = axum::extract::State<Arc<Api>>;
type HandlerResult<T = Status> = Result<Json<T>, HttpError>;

/// Returns all routes that this node serves to the backend.
pub(super) fn all(api: &Api) -> Vec<Route> {
    for_backend(api.search.is_some(), api.settings.bench.is_some())
}

/// Returns the OpenAPI document as JSON. It includes the benchmark routes only if `with_bench` is set.
#[must_use]
pub fn openapi_document(with_bench: bool) -> String {
    let routes = for_backend(true, with_bench);
    format!("{:#}", super::openapi::document(routes.iter().map(Into::into), Audience::Backend))
}

fn for_backend(with_search: bool, with_bench: bool) -> Vec<Route> {
    select(with_search, with_bench).into_iter().filter(|route| route.operation.access.allows_backend()).collect()
}

/// Returns the routes that a user may call with a token.
pub(super) fn for_users() -> Vec<Route> {
    select(true, false).into_iter().filter(|route| route.operation.access.user_cost().is_some()).collect()
}

/// Returns the routes of both APIs on a node with the given features.
fn select(with_search: bool, with_bench: bool) -> Vec<Route> {
    let groups = [
        messages::send::routes(),
        messages::routes(),
        messages::updates::routes(),
        messages::events::routes(),
        files::routes(),
        import::routes(),
        messages::search::routes(with_search),
        members::routes(),
        members::lookups::routes(),
        members::send_ban::routes(),
        members::groups::routes(),
        members::admission::routes(),
        members::profiles::routes(),
        conversations::routes(),
        conversations::list::routes(),
        conversations::settings::routes(),
        notifications::routes(),
        receipts::routes(),
        reactions::routes(),
        pins::routes(),
        reports::routes(),
        account::routes(),
        users::routes(),
        users::sessions::routes(),
        users::connections::routes(),
        users::directory::routes(),
        inspect::routes(),
        retention::routes(),
        hooks::routes(),
        hooks::calls::routes(),
        hooks::dead_letters::routes(),
        hooks::plugins::routes(),
        cluster::routes(),
        cluster::status::routes(),
        cluster::changes::routes(),
        cluster::upgrade::routes(),
        cluster::compat::routes(),
        clock::routes(),
        probes::routes(),
        node::routes(),
        stats::routes(),
        timeline::routes(),
        backup::routes(),
        restore::routes(),
        docs::routes(),
        unsupported::routes(),
        if with_bench { bench::routes() } else { Vec::new() },
    ];
    groups.into_iter().flatten().collect()
}

/// Validates `request`, sends it to the responsible shard (usually determined by the request's user or channel), and
/// waits for the response.
pub(super) async fn call_shard<R: RequestSpec>(api: &Api, mut request: R) -> Result<R::Response, Refusal> {
    request.normalize_and_check()?;
    api.core.request(request, SHARD_TIMEOUT).await
}

/// Calls a shard with a request that has no result, and responds with `{"status":200}`.
async fn call_ok(api: &Api, request: impl RequestSpec<Response = ()>) -> HandlerResult {
    call_shard(api, request).await?;
    Ok(ok())
}

/// Returns the page size for the parameter `limit`: `default` if it is 0, and at most `max`.
fn page_size(limit: usize, default: usize, max: usize) -> usize {
    if limit == 0 { default } else { limit.min(max) }
}

/// The checks and conversions of a [`ChannelParam`] that need the core. Each route chains those that it needs.
trait ChannelParamExt: Sized {
    fn reject_reserved_chars(self) -> Result<Self, HttpError>;
    fn reject_person_channel(self) -> Result<Self, HttpError>;
    fn into_key(self) -> ChannelKey;
    fn into_locator(self, actor: Actor) -> ChannelLocator;
}

impl ChannelParamExt for ChannelParam {
    /// Rejects an id that contains `@`, `#` or `&`, which are reserved as separators in composite ids. The id
    /// `user@agent` of an agent channel is accepted.
    fn reject_reserved_chars(self) -> Result<Self, HttpError> {
        let reason = "channel_id must not contain @, # or &";
        let is_agent_channel = agent_channel_users(&self.channel_id.0, self.channel_type).is_some();
        if has_reserved_char(&self.channel_id.0) && !is_agent_channel { Err(HttpError::new(reason)) } else { Ok(self) }
    }

    /// Rejects a person channel (a chat between two users), which has no member list and cannot be deleted.
    fn reject_person_channel(self) -> Result<Self, HttpError> {
        let reason = "a person channel (channel_type 1) has no members and cannot be deleted";
        if self.channel_type == channel_type::PERSON { Err(HttpError::new(reason)) } else { Ok(self) }
    }

    fn into_key(self) -> ChannelKey {
        ChannelKey { id: self.channel_id.0, kind: self.channel_type }
    }

    fn into_locator(self, actor: Actor) -> ChannelLocator {
        ChannelLocator::new(actor, self.channel_id.0, self.channel_type)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wukong_types::operation::Access;

    #[test]
    fn every_declared_operation_has_one_handler() {
        let routes = select(true, true);
        // The client API serves links before it looks for a route.
        for operation in op::all().filter(|operation| operation.access != Access::LinkHolders) {
            let handlers = routes.iter().filter(|route| route.operation.name == operation.name);
            assert_eq!(handlers.count(), 1, "{}", operation.name);
        }
    }
}
