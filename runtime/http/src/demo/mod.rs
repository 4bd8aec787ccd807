//! The port of the chat page (`web/chat`), which the reference calls the demo.
//!
//! It hands out the page and says where the other ports are. It has no way to the shards: the page logs in at the WebSocket port and
//! calls the HTTP API like anybody else, and is judged there. So whoever reaches this port may do nothing that they could not do before.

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
use wukong_net::reactor::listen::bind;
use wukong_net::tls::{HttpPort, Tls};
use wukong_util::access::Host;

static PAGE: Page = page!("chat");

/// Where the page is served unless the operator chose.
pub const DEFAULT_ADDR: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 5172);
/// In a URL, the page replaces this with the host from which it was loaded.
const PAGE_HOST: &str = "{host}";

/// What the operator chose.
#[derive(Clone, Debug)]
pub struct DemoOptions {
    /// None: [`DEFAULT_ADDR`], if that is free.
    pub addr: Option<SocketAddr>,
    /// Where browsers reach the HTTP API, without a slash at its end.
    pub api_url: Option<String>,
}

/// The addresses and login requirements of the node, from which the page's settings are derived.
pub struct Endpoints {
    /// The bound address of the HTTP API.
    pub http: SocketAddr,
    /// Whether the HTTP API uses TLS.
    pub https: bool,
    /// The bound address of the WebSocket port. `None`: an external address is configured and used instead.
    pub websocket: Option<SocketAddr>,
    /// The bound address of the WebSocket port with TLS. `None`: there is none, or an external address is used instead.
    pub wss: Option<SocketAddr>,
    /// The response of `GET /route`.
    pub advertised: Addresses,
    /// Whether clients need a token to log in.
    pub token_auth: bool,
    /// Whether the HTTP API needs the manager token.
    pub manager_token: bool,
}

/// The open port.
pub struct DemoServer {
    listener: TcpListener,
    /// Where it really listens.
    pub addr: SocketAddr,
    /// How many it may have open. They are taken from those of the HTTP API.
    pub connections_max: usize,
    api_url: Option<String>,
}

impl DemoServer {
    /// None: its default address is taken, which must not keep a second server from starting.
    ///
    /// # Errors
    /// An address that the operator chose cannot be had.
    pub fn listen(options: &DemoOptions, api_connections: usize) -> io::Result<Option<Self>> {
        let connections_max = (api_connections / 8).clamp(limits::CONNECTIONS_MIN, limits::CONNECTIONS_MAX);
        let result = bind::listeners(options.addr.unwrap_or(DEFAULT_ADDR), 1).and_then(|(mut listeners, addr)| {
            let listener = listeners.remove(0);
            listener.set_nonblocking(true)?;
            Ok(Self {
                listener: TcpListener::from_std(listener)?,
                addr,
                connections_max,
                api_url: options.api_url.clone(),
            })
        });
        match (result, options.addr) {
            (Err(error), Some(_)) => Err(error),
            (result, _) => Ok(result.ok()),
        }
    }

    /// Serves until `stop`, on the caller's runtime: visitors take no time from the HTTP API.
    pub fn spawn(self, tls: &Tls, endpoints: &Endpoints, shutdown: watch::Receiver<bool>) {
        tokio::spawn(api::serve(
            self.listener,
            tls.https_credentials(HttpPort::Demo),
            router(self.api_url, endpoints),
            self.connections_max,
            api::HEAD_TIMEOUT,
            shutdown,
        ));
    }
}

/// `/settings.json`, which `web/chat/src/server.ts` reads. Anybody may.
#[derive(Clone, Serialize)]
struct PageSettings {
    ws_url: String,
    api_url: String,
    /// What a page that came over TLS takes in their place. Empty if there is nothing else.
    wss_url: String,
    https_api_url: String,
    wants_token: bool,
    wants_manager_token: bool,
}

fn router(api_url: Option<String>, endpoints: &Endpoints) -> Router {
    let https_api = (api_url.is_none() && endpoints.https).then_some(endpoints.http);
    // All ports have one certificate, and the page's host is a name in it.
    let secure_url = |scheme, bound: SocketAddr| format!("{scheme}://{PAGE_HOST}:{}", bound.port());
    let settings = PageSettings {
        // What `/route` only guesses is wrong behind a tunnel or in a container, where the page's own host is right.
        ws_url: endpoints
            .websocket
            .map_or_else(|| endpoints.advertised.ws_addr.clone(), |bound| browser_url("ws", bound)),
        wss_url: endpoints.wss.map_or_else(|| endpoints.advertised.wss_addr.clone(), |bound| secure_url("wss", bound)),
        https_api_url: https_api.map(|bound| secure_url("https", bound)).unwrap_or_default(),
        api_url: api_url.unwrap_or_else(|| browser_url("http", endpoints.http)),
        wants_token: endpoints.token_auth,
        wants_manager_token: endpoints.manager_token,
    };
    let urls = [&settings.ws_url, &settings.wss_url, &settings.api_url, &settings.https_api_url];
    let sources: Vec<String> = urls.into_iter().filter_map(|url| csp_source(url)).collect();
    PAGE.router(&format!("'self' {}", sources.join(" ")))
        .route("/settings.json", get(move || async move { Json(settings) }))
        // Where the reference has its page.
        .route("/chatdemo", get(|| async { Redirect::temporary("./") }))
        .route("/chatdemo/", get(|| async { Redirect::temporary("../") }))
}

/// How a browser reaches a port of this node. To one on another machine, 127.0.0.1 would be somebody else.
fn browser_url(scheme: &str, bound: SocketAddr) -> String {
    if bound.ip().is_unspecified() || bound.ip() == Ipv4Addr::LOCALHOST {
        format!("{scheme}://{PAGE_HOST}:{}", bound.port())
    } else {
        format!("{scheme}://{bound}")
    }
}

/// What a content security policy has to allow for a URL. It cannot name the page's host with another port, nor an address of IPv6.
fn csp_source(url: &str) -> Option<String> {
    let url = url.replace(PAGE_HOST, "[::]");
    let (scheme, rest) = url.split_once("://")?;
    let (host, port) = Host::parse_with_port(rest.split(['/', '?']).next()?)?;
    let host = if matches!(host, Host::Address(IpAddr::V6(_))) { "*".to_owned() } else { host.to_string() };
    Some(format!("{scheme}://{host}{}", port.map(|port| format!(":{port}")).unwrap_or_default()))
}
