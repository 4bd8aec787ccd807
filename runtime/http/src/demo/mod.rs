//! Serves the chat page (`web/chat`), which upstream WuKongIM calls the demo.
//!
//! The page has its own port, which serves only the page's files and its settings, such as the addresses of the other
//! ports. This port has no access to the shards. Like any other client, the page logs in at the WebSocket port and
//! calls the client API, and those ports check its credentials. Access to the page's port therefore grants no
//! additional rights.

mod limits;

use crate::api;
use crate::web::{Page, page};
use axum::response::Redirect;
use axum::routing::get;
use axum::{Json, Router};
use serde::Serialize;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use tokio::net::TcpListener;
use tokio::sync::watch;
use wukong_net::cluster::Addresses;
use wukong_net::io_threads::IoThreads;
use wukong_net::reactor::listen::bind;
use wukong_net::tls::{HttpPort, Tls};
use wukong_util::access::Host;

static PAGE: Page = page!("chat");
/// The files that a browser needs for notifications.
static APP_FILES: Page<2> = Page([
    page!("chat", "/worker.js", "worker.js", "text/javascript"),
    page!("chat", "/manifest.json", "manifest.json", "application/manifest+json"),
]);

/// The default listen address of the chat page.
pub const DEFAULT_ADDR: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 5172);
/// A placeholder in URLs. The page replaces it with the host that it was loaded from.
const PAGE_HOST: &str = "{host}";

/// The operator's settings for the chat page.
#[derive(Clone, Debug)]
pub struct DemoOptions {
    /// The listen address. With `None`, the page is served on [`DEFAULT_ADDR`] if that address is free.
    pub addr: Option<SocketAddr>,
    /// The URL at which browsers reach the client API, without a trailing slash. `None` derives it from the API's
    /// bound address.
    pub api_url: Option<String>,
    /// The URL at which browsers reach the bucket of the attachments. `None` if there is no bucket.
    pub bucket_url: Option<String>,
    /// The identity provider at which users sign in. With `None`, they enter their token.
    pub oidc: Option<OidcClient>,
}

/// The registration of the chat page at an OIDC provider.
#[derive(Clone, Debug, Serialize)]
pub struct OidcClient {
    /// The URL of the provider, from which the page discovers its endpoints.
    pub issuer: String,
    /// The ID of a public client.
    pub client_id: String,
}

/// The addresses and login requirements of the node, from which the page's settings are derived.
pub struct Endpoints {
    /// The bound address of the client API. `None` if it is disabled.
    pub client_api: Option<SocketAddr>,
    /// Whether the client API uses TLS.
    pub https: bool,
    /// The bound address of the WebSocket port. `None` if an external address is configured; the page then uses the
    /// address in `advertised`.
    pub websocket: Option<SocketAddr>,
    /// The bound address of the WebSocket port with TLS. `None` if there is no such port, or if an external address is
    /// configured.
    pub wss: Option<SocketAddr>,
    /// The client addresses that `GET /route` returns.
    pub advertised: Addresses,
    /// Whether clients need a token to log in.
    pub token_auth: bool,
    /// The claim of a JWT that holds the uid. `None` if JWT login is disabled.
    pub uid_claim: Option<String>,
    /// The reactions that users may set.
    pub reactions: Vec<String>,
    /// The names in `clientApi.features`.
    pub features: Vec<&'static str>,
    /// Whether users can search messages.
    pub search: bool,
    /// The base URL of the links to attachments. `None` if attachments are disabled.
    pub files_url: Option<String>,
}

/// The chat page's server, bound to its port but not yet accepting connections.
pub struct DemoServer {
    listener: TcpListener,
    /// The bound address.
    pub addr: SocketAddr,
    /// The connection limit of this port. It is subtracted from the HTTP API's limit.
    pub connections_max: usize,
    options: DemoOptions,
}

impl DemoServer {
    /// Binds the port. `api_connections` is the HTTP API's connection limit, from which this port's limit is derived.
    ///
    /// Returns `None` if no address is configured and the default address cannot be bound. This is not an error, so
    /// that a second server on the same host can still start.
    ///
    /// # Errors
    /// Fails if the configured address cannot be bound.
    pub fn listen(options: &DemoOptions, api_connections: usize) -> io::Result<Option<Self>> {
        let connections_max = (api_connections / 8).clamp(limits::CONNECTIONS_MIN, limits::CONNECTIONS_MAX);
        let result = bind::listeners(options.addr.unwrap_or(DEFAULT_ADDR), 1).and_then(|(mut listeners, addr)| {
            let listener = listeners.remove(0);
            listener.set_nonblocking(true)?;
            Ok(Self { listener: TcpListener::from_std(listener)?, addr, connections_max, options: options.clone() })
        });
        match (result, options.addr) {
            (Err(error), Some(_)) => Err(error),
            (result, _) => Ok(result.ok()),
        }
    }

    /// Spawns a task that serves the page until `shutdown` is signaled.
    ///
    /// The task runs on the caller's tokio runtime. The HTTP API has a separate runtime, so page requests do not occupy
    /// the API's threads.
    pub fn spawn(self, tls: &Tls, endpoints: &Endpoints, shutdown: watch::Receiver<bool>) {
        tokio::spawn(api::serve(
            self.listener,
            tls.https_credentials(HttpPort::Demo),
            router(self.options, endpoints),
            self.connections_max,
            api::HEAD_TIMEOUT,
            IoThreads::default(),
            shutdown,
        ));
    }
}

/// The response of `/settings.json`, which needs no authentication. `web/chat/src/server.ts` reads it.
#[derive(Clone, Serialize)]
struct PageSettings {
    ws_url: String,
    /// Empty if the client API is disabled.
    client_api_url: String,
    /// Replaces `ws_url` if the page was loaded over TLS. Empty if there is no separate TLS URL.
    wss_url: String,
    /// Replaces `client_api_url` if the page was loaded over TLS. Empty if there is no separate TLS URL.
    https_client_api_url: String,
    /// Whether users need a token to log in.
    wants_token: bool,
    /// The claim of a JWT that holds the uid. `None` if JWT login is disabled.
    uid_claim: Option<String>,
    /// The reactions that users may set.
    reactions: Vec<String>,
    /// The names in `clientApi.features`.
    features: Vec<&'static str>,
    /// Whether users can search messages.
    search: bool,
    /// The base URL of the links to attachments. `None` if attachments are disabled.
    files_url: Option<String>,
    /// `None` if users enter their token.
    oidc: Option<OidcClient>,
}

fn router(options: DemoOptions, endpoints: &Endpoints) -> Router {
    let DemoOptions { api_url, bucket_url, oidc, .. } = options;
    let https_api = endpoints.client_api.filter(|_| api_url.is_none() && endpoints.https);
    // The TLS ports use the same certificate as this port, so the certificate is valid for the host that the page was
    // loaded from.
    let secure_url = |scheme, bound: SocketAddr| format!("{scheme}://{PAGE_HOST}:{}", bound.port());
    let settings = PageSettings {
        // If no external address is configured, the address in `advertised` is a guess, which is wrong behind a tunnel
        // or in a container. In that case, build the URL from the bound address instead.
        ws_url: endpoints
            .websocket
            .map_or_else(|| endpoints.advertised.ws_addr.clone(), |bound| browser_url("ws", bound)),
        wss_url: endpoints.wss.map_or_else(|| endpoints.advertised.wss_addr.clone(), |bound| secure_url("wss", bound)),
        https_client_api_url: https_api.map(|bound| secure_url("https", bound)).unwrap_or_default(),
        client_api_url: api_url.or(endpoints.client_api.map(|bound| browser_url("http", bound))).unwrap_or_default(),
        wants_token: endpoints.token_auth,
        uid_claim: endpoints.uid_claim.clone(),
        reactions: endpoints.reactions.clone(),
        features: endpoints.features.clone(),
        search: endpoints.search,
        files_url: endpoints.files_url.clone(),
        oidc,
    };
    let urls = [&settings.ws_url, &settings.wss_url, &settings.client_api_url, &settings.https_client_api_url];
    let issuer = settings.oidc.as_ref().map(|client| &client.issuer);
    let connect_src = csp_sources(urls.into_iter().chain(bucket_url.as_ref()).chain(issuer));
    // A link redirects to the bucket.
    let img_src = csp_sources(settings.files_url.iter().chain(bucket_url.as_ref()));
    PAGE.router(&img_src, &connect_src)
        .merge(APP_FILES.router(&img_src, &connect_src))
        .route("/settings.json", get(move || async move { Json(settings) }))
        // Upstream serves its page at this path.
        .route("/chatdemo", get(|| async { Redirect::temporary("./") }))
        .route("/chatdemo/", get(|| async { Redirect::temporary("../") }))
}

/// Returns the URL at which a browser reaches a port of this node.
///
/// A wildcard address or 127.0.0.1 is replaced with [`PAGE_HOST`]. Otherwise, a browser on another host would try to
/// connect to the host that the browser itself runs on.
fn browser_url(scheme: &str, bound: SocketAddr) -> String {
    if bound.ip().is_unspecified() || bound.ip() == Ipv4Addr::LOCALHOST {
        format!("{scheme}://{PAGE_HOST}:{}", bound.port())
    } else {
        format!("{scheme}://{bound}")
    }
}

/// Returns a source list that allows the page's own origin and those of `urls`.
fn csp_sources<'a>(urls: impl Iterator<Item = &'a String>) -> String {
    let mut sources = vec!["'self'".to_owned()];
    sources.extend(urls.filter_map(|url| csp_source(url)));
    sources.join(" ")
}

/// Returns the Content Security Policy source that allows connections to `url`, or `None` if the URL is invalid.
///
/// A policy can express neither an IPv6 address nor "the page's own host, but another port". In both cases, the source
/// uses `*` as its host.
fn csp_source(url: &str) -> Option<String> {
    // Replace the placeholder with an IPv6 address, so that the URL can be parsed. The code below turns that address
    // into `*`.
    let url = url.replace(PAGE_HOST, "[::]");
    let (scheme, rest) = url.split_once("://")?;
    let (host, port) = Host::parse_with_port(rest.split(['/', '?']).next()?)?;
    let host = if matches!(host, Host::Address(IpAddr::V6(_))) { "*".to_owned() } else { host.to_string() };
    Some(format!("{scheme}://{host}{}", port.map(|port| format!(":{port}")).unwrap_or_default()))
}
