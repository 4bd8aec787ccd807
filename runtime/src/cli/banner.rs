//! What `wukongim run` tells at its start, in plain lines on the standard output.

use super::config::{HTTP_PORT, TCP_PORT};
use crate::node::{FileBudget, Node, NodeConfig};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::fmt::Write as _;
use std::net::SocketAddr;
use wukong_storage::SelfCheck;
use wukong_util::access::Host;

/// Below this a node cannot hold many clients.
const OPEN_FILES_RECOMMENDED: u64 = 65_536;
/// What is asked for when the hard limit is infinite and the kernel does not take that.
const OPEN_FILES_FALLBACK: u64 = 1 << 20;
/// How often a member that does not serve yet looks for whom it waits.
const PEER_POLL_INTERVAL: std::time::Duration = std::time::Duration::from_secs(2);

pub use crate::logging::print_line;

pub fn warn(text: &str) {
    print_line(&format!("warning     {text}"));
}

/// Raises the limit of open files as far as this process may, and says what it is. None: no limit.
pub fn raise_open_files_limit() -> Option<u64> {
    let limit = getrlimit(Resource::Nofile);
    let hard = Rlimit { current: limit.maximum, maximum: limit.maximum };
    if setrlimit(Resource::Nofile, hard).is_err() {
        let fallback = Some(limit.maximum.map_or(OPEN_FILES_FALLBACK, |m| m.min(OPEN_FILES_FALLBACK)));
        // As it was, then.
        let _ = setrlimit(Resource::Nofile, Rlimit { current: fallback, maximum: limit.maximum });
    }
    getrlimit(Resource::Nofile).current
}

/// Who and where.
pub fn print_startup(config: &NodeConfig, node: &Node) {
    let (identity, addrs) = (node.identity, node.listen_addrs);
    let mut text =
        format!("data        {} (node {}, store {:032x}, ", config.data_dir.display(), identity.node, identity.store.0);
    let _ = match node.incarnation.0 {
        1 => writeln!(text, "new)"),
        n => writeln!(text, "start {n})"),
    };
    let _ = writeln!(text, "shards      {}", config.shards);
    let _ = writeln!(text, "TCP         {}", addrs.tcp);
    let _ = writeln!(text, "WebSocket   {}", addrs.websocket);
    for (name, addr) in [("TCP, TLS", addrs.tls_tcp), ("WSS", addrs.wss)] {
        text.extend(addr.map(|addr| format!("{name:12}{addr}\n")));
    }
    let https = if config.tls.https.contains(&wukong_net::tls::HttpPort::Api) { "https://" } else { "" };
    let note = match (addrs.http.ip().is_loopback(), &config.manager_token) {
        (true, None) => " (this machine only; with --manager-token it is open to others, who need the token)",
        (true, Some(_)) => " (this machine only, with the manager token)",
        (false, Some(_)) => " (with the manager token)",
        (false, None) => "",
    };
    let _ = writeln!(text, "HTTP API    {https}{}{note}", addrs.http);
    text += &console_line(config, addrs.console);
    let advertised = &node.addresses;
    let wss = if advertised.wss_addr.is_empty() { String::new() } else { format!(", {}", advertised.wss_addr) };
    let _ = writeln!(text, "Clients     are told by GET /route: {}, {}{wss}", advertised.tcp_addr, advertised.ws_addr);
    if let Some(page) = addrs.demo {
        let _ = writeln!(text, "Chat page   {}://{page}", config.tls.scheme(wukong_net::tls::HttpPort::Demo));
    } else if config.demo.is_some() {
        let default_addr = wukong_http::demo::DEFAULT_ADDR;
        let _ = writeln!(
            text,
            "Note        there is no chat page, because {default_addr} is taken: --demo-addr chooses another"
        );
    }
    if let Some(listen) = addrs.peers {
        let nodes: Vec<String> = node.peers().iter().map(|peer| format!("{} at {}", peer.node, peer.addr)).collect();
        let tls = if config.tls.cluster.is_some() { " with TLS" } else { "" };
        let _ = writeln!(text, "Peers       {listen}{tls} (cluster {}; {})", identity.cluster, nodes.join(", "));
    }
    for line in config.webhooks.summary() {
        let _ = writeln!(text, "Back end    {line}");
    }
    if !config.token_auth && config.access.allowed_origins.0.is_empty() {
        text += "Note        any web page that a person of this network opens can log in at the WebSocket port: --token-auth wants \
                 tokens, --allowed-origins names the pages\n";
    }
    print_line(&text);
    config.webhooks.warnings().for_each(|warning| warn(&warning));
    if let Some(address) =
        [&advertised.tcp_addr, &advertised.ws_addr, &advertised.wss_addr].into_iter().find(|a| is_placeholder(a))
    {
        warn(&format!(
            "clients are told to connect to {address}, which looks like a placeholder: set external.ip, \
             or the address below external, to where they reach this server."
        ));
    }
    if !addrs.http.ip().is_loopback() && config.manager_token.is_none() {
        warn(
            "the HTTP API is open to the network, and whoever reaches it may do everything: set --manager-token, or keep it behind a firewall.",
        );
    }
}

/// Where the console is, and who gets in.
fn console_line(config: &NodeConfig, addr: Option<SocketAddr>) -> String {
    let Some(options) = &config.console else { return String::new() };
    let Some(addr) = addr else {
        return format!(
            "warning     there is no console: {} is taken. Choose another with --manager-addr.\n",
            wukong_http::console::DEFAULT_ADDR
        );
    };
    let login_hint = match (options.accounts.is_empty(), &config.manager_token) {
        (false, _) => "sign in with an account of auth.users".to_owned(),
        (true, Some(_)) => format!("sign in as {} with the manager token", config.manager_uid),
        (true, None) => "open to this machine only; others need an account in auth.users".to_owned(),
    };
    format!(
        "Console     {}://{} ({login_hint})\n",
        config.tls.scheme(wukong_net::tls::HttpPort::Manager),
        local_addr(addr)
    )
}

/// What samples have where an address belongs: `${EXTERNAL_IP}`, `your-server-ip`, `xx.xx.xx.xx`, `im.example.com`, `0.0.0.0`.
fn is_placeholder(address: &str) -> bool {
    match Host::from_address(address) {
        None => !address.is_empty(),
        Some(Host::Address(ip)) => ip.is_unspecified(),
        Some(Host::Name(name)) => {
            name.split(['.', '-', '_']).any(|word| matches!(word, "your" | "example"))
                || name.bytes().all(|b| matches!(b, b'x' | b'.' | b'0'..=b'9'))
        }
    }
}

/// The state of the machine, with a remedy for what is not well.
pub fn print_self_check(config: &NodeConfig, files_limit: Option<u64>, budget: FileBudget) {
    match SelfCheck::run(&config.data_dir) {
        Ok(check) => {
            let sync_ms = check.sync.p50.as_secs_f64() * 1e3;
            let free_gib = check.space.available as f64 / (1_u64 << 30) as f64;
            print_line(&format!(
                "disk        a synced write takes {sync_ms:.2} ms (median of 32), {free_gib:.1} GiB free"
            ));
            let reserve = config.storage.reserve_bytes;
            [check.space.warning(reserve), check.sync.warning()].into_iter().flatten().for_each(|w| warn(&w));
        }
        Err(e) => warn(&format!("the disk of the data directory could not be checked: {e}")),
    }
    match files_limit {
        None => print_line("files       no limit of open files"),
        Some(n) => print_line(&format!(
            "files       {n} may be open at once, enough for {} connections of clients and {} of the HTTP API",
            budget.clients, budget.api
        )),
    }
    if files_limit.is_some_and(|n| n < OPEN_FILES_RECOMMENDED) {
        warn(&format!(
            "few files may be open, so there is room for few clients. Raise the hard limit: ulimit -Hn {OPEN_FILES_FALLBACK}, \
             LimitNOFILE={OPEN_FILES_FALLBACK} in a systemd unit, or --ulimit nofile={OPEN_FILES_FALLBACK} for a container."
        ));
    }
}

/// Says which members are missing, whenever that changes. Never returns.
pub async fn report_missing_peers(node: &Node) {
    let mut reported = Vec::new();
    loop {
        tokio::time::sleep(PEER_POLL_INTERVAL).await;
        let unlinked = node.peers().into_iter().filter(|peer| peer.up.is_none());
        let missing: Vec<String> = unlinked.map(|peer| format!("node {} at {}", peer.node, peer.addr)).collect();
        if missing != reported && !missing.is_empty() {
            print_line(&format!(
                "cluster     waiting for a majority of each slot; there is no link to {}",
                missing.join(" and ")
            ));
        }
        reported = missing;
    }
}

/// It serves now: what to try. Without TLS, which this machine does not need: a certificate seldom names 127.0.0.1.
pub fn print_ready(node: &Node, elapsed: std::time::Duration, token_auth: bool) {
    let addrs = node.listen_addrs;
    let program = std::env::args().next().unwrap_or_else(|| "wukongim".to_owned());
    let mut extra_flags = String::new();
    if addrs.tcp.port() != TCP_PORT {
        let _ = write!(extra_flags, " --addr {}", local_addr(addrs.tcp));
    }
    if addrs.http.port() != HTTP_PORT {
        let _ = write!(extra_flags, " --http {}", local_addr(addrs.http));
    }
    if token_auth {
        extra_flags += " --token TOKEN";
    }
    let page =
        addrs.demo.map(|addr| format!("in a browser:\n\n    http://{}/\n\nor ", local_addr(addr))).unwrap_or_default();
    print_line(&format!(
        "\nReady after {:.2} s. What to try next, {page}in two more terminals:\n\n    \
         {program} chat --uid alice --to bob{extra_flags}\n    \
         {program} chat --uid bob --to alice{extra_flags}\n\n    \
         curl http://{}/health\n",
        elapsed.as_secs_f64(),
        local_addr(addrs.http)
    ));
}

/// An address under which this machine reaches itself.
fn local_addr(addr: SocketAddr) -> String {
    if addr.ip().is_unspecified() { format!("127.0.0.1:{}", addr.port()) } else { addr.to_string() }
}
