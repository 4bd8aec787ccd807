//! The server under test: its addresses and login settings, and the HTTP API calls that prepare a run.

use anyhow::{Context, Result, anyhow, ensure};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hmac::{Hmac, KeyInit, Mac};
use serde_json::json;
use sha2::Sha256;
use wukong_client::blocking::Api;
use wukong_client::sys::{random, wall_ms};
use wukong_client::{ApiError, Channel, Login, Token};
use wukong_types::op;

use super::args::Args;
use super::net::ConnPool;
use super::nodes::Nodes;
use super::self_host::LocalServer;
use super::server::Process;

/// The maximum number of loopback connections per source IP address. One address has a limited number of ports, so
/// further connections use the next address in 127.0.0.x.
const CONNS_PER_SOURCE_IP: usize = 20_000;

/// The number of concurrent HTTP API requests during setup.
const API_THREADS: usize = 8;
/// The maximum number of members added to a group per API request.
const MEMBERS_PER_CALL: usize = 1000;
/// The lifetime of a JWT in seconds. It exceeds any run, because the server closes a connection whose JWT expires.
const JWT_SECONDS: u64 = 366 * 86_400;

/// The server or local cluster under test.
#[derive(Clone, Debug)]
pub struct Target {
    /// The address that clients connect to.
    pub addr: SocketAddr,
    /// The address of the HTTP API, or `None` if it was not given.
    pub http: Option<String>,
    /// The address that serves `/metrics`. `None` means the same as `http`.
    pub metrics: Option<String>,
    /// The manager token for the HTTP API. Empty if none was given.
    pub http_token: String,
    /// If `true`, each user logs in with a token that is first set through the HTTP API.
    pub token_auth: bool,
    /// If set, each user logs in with a JWT that is signed with this secret.
    pub jwt_secret: Option<String>,
    /// If `true`, clients connect over WebSocket instead of TCP.
    pub ws: bool,
    /// The protocol version that clients offer in CONNECT.
    pub version: u8,
    /// The server's process, or `None` if it is remote or its PID is unknown.
    pub process: Option<Process>,
    /// The nodes of a local cluster, or `None` for a single server. If set, `addr` and `http` refer to the first node.
    pub nodes: Option<Nodes>,
}

impl Target {
    /// Resolves `host:port` to its first socket address.
    ///
    /// # Errors
    /// Fails if `text` is malformed or does not resolve.
    pub fn resolve(text: &str) -> Result<SocketAddr> {
        let mut addrs = text.to_socket_addrs().map_err(|e| anyhow!("--addr {text}: {e} (expected host:port)"))?;
        addrs.next().with_context(|| format!("--addr {text} resolves to no address"))
    }

    /// Returns an HTTP API client. `purpose` names the feature that needs the API, and is used in the error message.
    ///
    /// # Errors
    /// Fails if the API address was not given.
    pub fn api(&self, purpose: &str) -> Result<Api> {
        let addr =
            self.http.as_deref().with_context(|| format!("{purpose} needs the HTTP API: add --http host:port"))?;
        Ok(Api::new(addr).with_manager_token(&self.http_token))
    }

    /// Returns the number of seqs that a new channel skips because the server was restored from a backup. Returns 0 if
    /// the API address is unknown or the server lacks the route, as upstream WuKongIM does.
    #[must_use]
    pub fn skipped_seqs(&self) -> u64 {
        let response = self.api("reading the skipped seqs").ok().and_then(|api| api.get("/restore").ok());
        let history = response.and_then(|text| serde_json::from_str::<serde_json::Value>(&text).ok());
        history.and_then(|history| history["skipped_seqs"].as_u64()).unwrap_or(0)
    }

    /// Returns the `build` label of the first node's `wukongim_build_info`, or `None` if it cannot be read.
    #[must_use]
    pub fn server_build(&self) -> Option<String> {
        let metrics = self.metrics()?.first()?.get("/metrics").ok()?;
        let labels = metrics.lines().find_map(|line| line.strip_prefix("wukongim_build_info{"))?;
        Some(labels.split_once("build=\"")?.1.split_once('"')?.0.to_owned())
    }

    /// Returns one client per node for reading `/metrics`, or `None` if the address is unknown.
    #[must_use]
    pub fn metrics(&self) -> Option<Vec<Api>> {
        let api = |addr: &String| Api::new(addr).with_manager_token(&self.http_token);
        Some(match &self.metrics {
            Some(addr) if self.nodes.is_none() => vec![api(addr)],
            _ => self.http_addrs()?.iter().map(api).collect(),
        })
    }

    /// Returns the HTTP API address of each node, or `None` if the address is unknown.
    #[must_use]
    pub fn http_addrs(&self) -> Option<&[String]> {
        self.nodes.as_ref().map(|nodes| &nodes.http[..]).or(self.http.as_ref().map(std::slice::from_ref))
    }

    /// Updates the addresses and processes to those of the local `servers`, which have just started or restarted. If
    /// they form a cluster, waits until it is balanced.
    ///
    /// # Errors
    /// Fails if the cluster does not become balanced.
    pub fn attach(&mut self, servers: &[LocalServer], args: &Args) -> Result<()> {
        let first = servers.first().context("no local server was started")?;
        self.addr = if args.ws { first.ws } else { first.tcp };
        self.http = Some(first.http.to_string());
        self.process = Some(Process::from_pids(servers.iter().map(LocalServer::pid)));
        self.nodes = (servers.len() > 1).then(|| Nodes::wait_until_balanced(servers, args)).transpose()?;
        Ok(())
    }

    /// Generates one random token, sets it for all `uids` through the HTTP API, and returns it. If `token_auth` is
    /// `false`, sends no request and returns an empty string.
    ///
    /// # Errors
    /// Fails if the API address is unknown or a request fails.
    pub fn set_tokens(&self, uids: &[String]) -> Result<String> {
        if !self.token_auth {
            return Ok(String::new());
        }
        let token = format!("{:032x}", u128::from_be_bytes(random()));
        self.post_all("--token-auth", "/user/token", uids, |api, uid| {
            let token = Token { uid: uid.clone(), token: token.clone(), ..Token::default() };
            api.block_on(async |api| api.set_token(&token).await)
        })?;
        Ok(token)
    }

    /// Creates groups through the HTTP API. Each element of `groups` is (channel ID, channel type, member uids).
    ///
    /// # Errors
    /// Fails if the API address is unknown or a request fails.
    pub fn create_groups(&self, groups: &[(String, u8, Vec<&str>)]) -> Result<()> {
        self.post_all("a workload with groups", "/channel", groups, |api, (id, kind, members)| {
            let group = Channel { id: id.clone(), kind: *kind };
            let mut chunks = members.chunks(MEMBERS_PER_CALL);
            let first = chunks.next().unwrap_or_default();
            api.block_on(async |api| api.create_channel(&group, first).await)?;
            chunks.try_for_each(|chunk| api.block_on(async |api| api.add_members(&group, chunk).await))
        })
    }

    /// Runs `send` for each of `items`, from up to `API_THREADS` threads. Errors name the route `path`.
    fn post_all<T: Sync>(
        &self,
        purpose: &str,
        path: &str,
        items: &[T],
        send: impl Fn(&Api, &T) -> Result<(), ApiError> + Sync,
    ) -> Result<()> {
        let http = self.http.as_deref().unwrap_or("?");
        let post = |chunk: &[T]| {
            let api = self.api(purpose)?;
            chunk.iter().try_for_each(|item| send(&api, item)).with_context(|| format!("POST {path} at {http}"))
        };
        let chunk_size = items.len().div_ceil(API_THREADS).max(1);
        std::thread::scope(|scope| {
            let threads: Vec<_> = items.chunks(chunk_size).map(|chunk| scope.spawn(move || post(chunk))).collect();
            threads.into_iter().try_for_each(|thread| thread.join().ok().context("an API request thread panicked")?)
        })
    }

    /// Asks the HTTP API at `http` for the address that clients connect to (`GET /route`). Returns the WebSocket
    /// address if `ws` is `true`, and otherwise the TCP address.
    ///
    /// # Errors
    /// Fails if the request fails or the response has no usable address.
    pub fn route(http: &str, http_token: &str, ws: bool) -> Result<SocketAddr> {
        let api = Api::new(http).with_manager_token(http_token);
        let route = api.call::<op::GetRoute>(&Default::default()).with_context(|| format!("GET /route at {http}"))?;
        let (name, addr) = if ws { ("ws_addr", route.ws_addr.as_str()) } else { ("tcp_addr", route.tcp_addr.as_str()) };
        ensure!(!addr.is_empty(), "GET /route at {http} returned no {name}: add --addr host:port");
        Target::resolve(addr.rsplit_once("//").map_or(addr, |(_, addr)| addr))
    }

    /// Returns a new JWT of `uid`, or `None` without a `jwt_secret`.
    #[must_use]
    pub fn jwt(&self, uid: &str) -> Option<String> {
        let mac = Hmac::<Sha256>::new_from_slice(self.jwt_secret.as_ref()?.as_bytes()).ok()?;
        let now = wall_ms() as u64 / 1000;
        let parts = [json!({ "alg": "HS256" }), json!({ "sub": uid, "iat": now, "exp": now + JWT_SECONDS })];
        let signed = parts.map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        let signature = URL_SAFE_NO_PAD.encode(mac.chain_update(&signed).finalize().into_bytes());
        Some(format!("{signed}.{signature}"))
    }

    /// Returns a `Login` for each of `uids`. Each user has a single device.
    pub fn logins<'a>(&'a self, uids: &'a [String], token: &'a str) -> impl Iterator<Item = Login> + 'a {
        let version = self.version;
        uids.iter().map(move |uid| Login {
            token: self.jwt(uid).unwrap_or_else(|| token.to_owned()),
            device_id: format!("{uid}-1"),
            version,
            ..Login::new(uid)
        })
    }

    /// Sets tokens for `uids` if `token_auth` is `true`, and logs in all users. The connections have the same order as
    /// `uids`.
    ///
    /// # Errors
    /// Fails if a token cannot be set or a login fails.
    pub fn log_in_all(&self, uids: &[String]) -> Result<ConnPool> {
        let token = self.set_tokens(uids)?;
        self.log_in(self.logins(uids, &token))
    }

    pub(super) fn login_refused_message(&self, reason: wukong_proto::ReasonCode) -> String {
        let hint = match (reason, self.token_auth) {
            (wukong_proto::ReasonCode::AUTH_FAIL, false) => {
                " (the server requires tokens: add --token-auth --http host:port)"
            }
            _ => "",
        };
        format!("the server rejected a login: {reason}{hint}")
    }

    pub(super) fn connect_error_message(addr: SocketAddr, no: usize, error: &std::io::Error) -> String {
        let hint = match error.kind() {
            std::io::ErrorKind::ConnectionRefused => {
                ". Start a server with `wukongim run`, or add --self-host to start a temporary one"
            }
            std::io::ErrorKind::AddrInUse | std::io::ErrorKind::AddrNotAvailable => {
                ". This host has no free local ports: wait a minute, or use fewer connections"
            }
            _ => "",
        };
        format!("cannot connect to {addr} (connection {no}): {error}{hint}")
    }

    /// Returns the source address for connection number `no`, or `None` to let the OS choose. Loopback connections are
    /// spread over several source IPs to avoid running out of ports.
    pub(super) fn source_addr(&self, no: usize) -> Option<SocketAddr> {
        let block = no / CONNS_PER_SOURCE_IP;
        let needs_other_ip = self.addr.ip().is_loopback() && self.addr.is_ipv4() && block > 0;
        needs_other_ip.then(|| SocketAddr::new(IpAddr::V4(Ipv4Addr::new(127, 0, 0, 2 + (block % 250) as u8)), 0))
    }
}
