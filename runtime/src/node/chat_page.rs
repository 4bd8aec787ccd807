//! Opens the port of the chat page and names its demo users during node startup.

use super::{ListenAddrs, NodeConfig, StartError};
use std::sync::Arc;
use std::time::Duration;
use wukong_api::api::{ProfilePatch, ReadProfile, SetUserProfile};
use wukong_api::error::Refusal;
use wukong_api::ids::channel::person_key;
use wukong_api::limits::CALL_TIMEOUT;
use wukong_http::demo::{DEFAULT_ADDR, DemoServer, Endpoints};
use wukong_net::cluster::Addresses;
use wukong_net::shards::ShardApi;
use wukong_net::tls::HttpPort;
use wukong_proto::Actor;

/// The pause before the next attempt to name a demo user, while the user's slot is not ready.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Binds the port of the chat page. Returns `None` if the page is disabled, or if no address is configured and the
/// default port is in use.
///
/// `api_connections` is the connection limit of the HTTP API, from which the limit of this port is derived.
pub(super) fn open(config: &NodeConfig, api_connections: usize) -> Result<Option<DemoServer>, StartError> {
    let Some(options) = &config.demo else { return Ok(None) };
    let addr = options.addr.unwrap_or(DEFAULT_ADDR);
    DemoServer::listen(options, api_connections).map_err(|error| StartError::Listen {
        purpose: "the chat page",
        option: "--demo-addr",
        addr,
        error,
    })
}

/// Returns the addresses and login requirements that the server passes to the page.
pub(super) fn endpoints(config: &NodeConfig, bound: ListenAddrs, advertised: &Addresses) -> Endpoints {
    let has_api = bound.client_api.is_some();
    Endpoints {
        client_api: bound.client_api,
        https: config.tls.https.contains(&HttpPort::Client),
        websocket: config.external.ws_addr.is_none().then_some(bound.websocket),
        wss: bound.wss.filter(|_| config.external.wss_addr.is_none()),
        advertised: advertised.clone(),
        token_auth: config.token_auth,
        uid_claim: config.login_jwt.is_enabled().then(|| config.login_jwt.uid_claim.clone()),
        reactions: config.client_api.as_ref().map(|options| options.reactions.clone()).unwrap_or_default(),
        features: config.client_api.iter().flat_map(|api| &api.features).map(|feature| feature.name()).collect(),
        search: config.search && has_api,
        files_url: config.files.as_ref().filter(|_| has_api).map(|files| files.link_base.clone()),
    }
}

/// Gives each of `users`, which are pairs of a uid and a name, that name unless the user has one.
pub(super) async fn name_demo_users(core: Arc<dyn ShardApi>, users: Vec<(String, String)>) {
    for (uid, name) in &users {
        while let Err(refusal) = name_user(&core, uid, name).await {
            if !matches!(refusal, Refusal::Busy | Refusal::Timeout) {
                tracing::warn!(uid, ?refusal, "failed to name a demo user; check the setting demo.users");
                break;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

async fn name_user(core: &Arc<dyn ShardApi>, uid: &str, name: &str) -> Result<(), Refusal> {
    let read = ReadProfile { viewer: Actor::Backend, channel: person_key(&uid.into()) };
    if !core.request(read, CALL_TIMEOUT).await?.profile.name.is_empty() {
        return Ok(());
    }
    let patch = ProfilePatch { name: Some(name.into()), ..ProfilePatch::default() };
    core.request(SetUserProfile { uid: uid.into(), patch, by_backend: true }, CALL_TIMEOUT).await
}
