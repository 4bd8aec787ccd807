//! Opens the port of the chat page during node startup.

use super::{ListenAddrs, NodeConfig, StartError};
use wukong_http::demo::{DEFAULT_ADDR, DemoServer, Endpoints};
use wukong_net::cluster::Addresses;
use wukong_net::tls::HttpPort;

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
