//! The server under load: where it is, and how users get in.

use super::webhook::WebhookReceiver;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs};

use serde_json::{Value, json};
use wukong_client::Login;
use wukong_client::blocking::Api;
use wukong_client::sys::random;

use super::net::ConnPool;
use super::nodes::Nodes;
use super::server::Process;

/// Connections from one local address; beyond it the next of 127.0.0.x is used (a port is two bytes).
const CONNS_PER_SOURCE_IP: usize = 20_000;

/// Connections to the API while a run is prepared.
const API_THREADS: usize = 8;
/// Members that one call adds to a group.
const MEMBERS_PER_CALL: usize = 1000;

/// A server.
#[derive(Clone, Debug)]
pub struct Target {
    /// Where the clients connect.
    pub addr: SocketAddr,
    /// The management API, if it was named.
    pub http: Option<String>,
    /// Where /metrics is.
    pub metrics: Option<String>,
    /// The manager token, or nothing.
    pub http_token: String,
    /// Whether each user needs a token, which the API is asked to store.
    pub token_auth: bool,
    /// Whether the clients speak WebSocket.
    pub ws: bool,
    /// The protocol version they offer.
    pub version: u8,
    /// The server's process, if it is on this machine and was named.
    pub process: Option<Process>,
    /// The receiver of its webhook, if the run has one.
    pub webhook: Option<WebhookReceiver>,
    /// All nodes, if it is a cluster of our own. `addr` and `http` are then those of the first.
    pub nodes: Option<Nodes>,
}

impl Target {
    /// The address that `text` stands for.
    ///
    /// # Errors
    /// It does not resolve.
    pub fn resolve(text: &str) -> Result<SocketAddr, String> {
        let mut addrs = text.to_socket_addrs().map_err(|e| format!("--addr {text}: {e} (expected host:port)"))?;
        addrs.next().ok_or_else(|| format!("--addr {text} resolves to no address"))
    }

    /// A client of the management API.
    ///
    /// # Errors
    /// Its address was not given.
    pub fn api(&self, purpose: &str) -> Result<Api, String> {
        let addr = self.http.as_deref().ok_or_else(|| format!("{purpose} needs the HTTP API: add --http host:port"))?;
        Ok(Api::new(addr).with_manager_token(&self.http_token))
    }

    /// A client of each node's page of metrics, if it is known where that is.
    #[must_use]
    pub fn metrics(&self) -> Option<Vec<Api>> {
        let api = |addr: &String| Api::new(addr).with_manager_token(&self.http_token);
        Some(match &self.nodes {
            Some(nodes) => nodes.http.iter().map(api).collect(),
            None => vec![api(self.metrics.as_ref().or(self.http.as_ref())?)],
        })
    }

    /// Gives each user the same token, through the API, where tokens are asked for; returns the token.
    ///
    /// # Errors
    /// The API is not there, or refuses.
    pub fn set_tokens(&self, uids: &[String]) -> Result<String, String> {
        if !self.token_auth {
            return Ok(String::new());
        }
        let token = format!("{:032x}", u128::from_be_bytes(random()));
        let body = |uid: &String| json!({ "uid": uid, "token": token, "device_flag": 0, "device_level": 0 });
        self.post_all("--token-auth", "/user/token", uids, body)?;
        Ok(token)
    }

    /// Makes each group, by its id, type and members.
    ///
    /// # Errors
    /// The API is not there, or refuses.
    pub fn create_groups(&self, groups: &[(String, u8, Vec<&str>)]) -> Result<(), String> {
        let purpose = "a workload with groups";
        self.post_all(purpose, "/channel", groups, |(id, kind, members)| {
            let first = &members[..members.len().min(MEMBERS_PER_CALL)];
            json!({ "channel_id": id, "channel_type": kind, "subscribers": first })
        })?;
        let add_requests = |(id, kind, members): &(String, u8, Vec<&str>)| {
            let add = |chunk: &[&str]| json!({ "channel_id": id, "channel_type": kind, "subscribers": chunk });
            members.chunks(MEMBERS_PER_CALL).skip(1).map(add).collect::<Vec<_>>()
        };
        let requests: Vec<Value> = groups.iter().flat_map(add_requests).collect();
        self.post_all(purpose, "/channel/subscriber_add", &requests, Value::clone)
    }

    /// One POST for each of `items`, several at a time.
    fn post_all<T: Sync>(
        &self,
        purpose: &str,
        path: &str,
        items: &[T],
        body: impl Fn(&T) -> Value + Sync,
    ) -> Result<(), String> {
        let post = |chunk: &[T]| {
            let api = self.api(purpose)?;
            for item in chunk {
                api.post(path, &body(item)).map_err(|e| format!("POST {path} at {}: {e}", self.http_addr_label()))?;
            }
            Ok::<(), String>(())
        };
        let chunk_size = items.len().div_ceil(API_THREADS).max(1);
        std::thread::scope(|scope| {
            let threads: Vec<_> = items.chunks(chunk_size).map(|chunk| scope.spawn(move || post(chunk))).collect();
            threads.into_iter().try_for_each(|thread| thread.join().map_err(|_| "a caller panicked")?)
        })
    }

    fn http_addr_label(&self) -> &str {
        self.http.as_deref().unwrap_or("?")
    }

    /// Where clients connect, as GET /route of the API says.
    ///
    /// # Errors
    /// The API is not there, or names no address.
    pub fn route(http: &str, http_token: &str, ws: bool) -> Result<SocketAddr, String> {
        let response = Api::new(http)
            .with_manager_token(http_token)
            .get("/route")
            .map_err(|e| format!("GET /route at {http}: {e}"))?;
        let name = if ws { "ws_addr" } else { "tcp_addr" };
        let json: Value = serde_json::from_str(&response).unwrap_or_default();
        let addr = json[name].as_str().filter(|addr| !addr.is_empty());
        let addr = addr.ok_or_else(|| format!("GET /route at {http} names no {name}: add --addr host:port"))?;
        Target::resolve(addr.rsplit_once("//").map_or(addr, |(_, addr)| addr))
    }

    /// The logins of `uids`, as apps, each with one device.
    pub fn logins<'a>(&self, uids: &'a [String], token: &'a str) -> impl Iterator<Item = Login> + 'a {
        let version = self.version;
        uids.iter().map(move |uid| Login {
            token: token.to_owned(),
            device_id: format!("{uid}-1"),
            version,
            ..Login::new(uid)
        })
    }

    /// Gives `uids` tokens where they need them, and connects them, in order.
    ///
    /// # Errors
    /// One of them cannot get in.
    pub fn log_in_all(&self, uids: &[String]) -> Result<ConnPool, String> {
        let token = self.set_tokens(uids)?;
        self.log_in(self.logins(uids, &token))
    }

    pub(super) fn login_refused_message(&self, reason: wukong_proto::ReasonCode) -> String {
        let hint = match (reason, self.token_auth) {
            (wukong_proto::ReasonCode::AUTH_FAIL, false) => {
                " (the server asks for tokens: add --token-auth --http host:port)"
            }
            _ => "",
        };
        format!("the server refused a login: {reason}{hint}")
    }

    pub(super) fn connect_error_message(addr: SocketAddr, no: usize, error: &std::io::Error) -> String {
        let hint = match error.kind() {
            std::io::ErrorKind::ConnectionRefused => {
                ". Nothing listens there: start a server with `wukongim run`, or let this command start one: --self-host"
            }
            std::io::ErrorKind::AddrInUse | std::io::ErrorKind::AddrNotAvailable => {
                ". The ports of this machine are used up: wait a minute, or use fewer connections"
            }
            _ => "",
        };
        format!("cannot connect to {addr} (connection {no}): {error}{hint}")
    }

    /// On loopback the clients are spread over source addresses, for want of ports.
    pub(super) fn source_addr(&self, no: usize) -> Option<SocketAddr> {
        let block = no / CONNS_PER_SOURCE_IP;
        let needs_other_ip = self.addr.ip().is_loopback() && self.addr.is_ipv4() && block > 0;
        needs_other_ip.then(|| SocketAddr::new(IpAddr::V4(Ipv4Addr::new(127, 0, 0, 2 + (block % 250) as u8)), 0))
    }
}
