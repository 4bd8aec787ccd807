//! What `wukongim run` tells at its start, in plain lines on the standard output.

use super::config::{HTTP_PORT, TCP_PORT};
use crate::node::{FileBudget, Node, NodeConfig};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::fmt::Write as _;
use std::net::SocketAddr;
use wukong_storage::SelfCheck;
use wukong_util::access::Host;

/// Below this a node cannot hold many clients.
const FILES_WANTED: u64 = 65_536;
/// What is asked for when the hard limit is infinite and the kernel does not take that.
const FILES_HIGH: u64 = 1 << 20;
/// How often a member that does not serve yet looks for whom it waits.
const WAITING: std::time::Duration = std::time::Duration::from_secs(2);

pub use crate::logging::say;

pub fn warn(text: &str) {
    say(&format!("warning     {text}"));
}

/// Raises the limit of open files as far as this process may, and says what it is. None: no limit.
pub fn raise_open_files() -> Option<u64> {
    let limit = getrlimit(Resource::Nofile);
    let hard = Rlimit { current: limit.maximum, maximum: limit.maximum };
    if setrlimit(Resource::Nofile, hard).is_err() {
        let high = Some(limit.maximum.map_or(FILES_HIGH, |m| m.min(FILES_HIGH)));
        // As it was, then.
        let _ = setrlimit(Resource::Nofile, Rlimit { current: high, maximum: limit.maximum });
    }
    getrlimit(Resource::Nofile).current
}

/// Who and where.
pub fn started(config: &NodeConfig, node: &Node) {
    let (id, at) = (node.identity, node.listening);
    let mut text = format!("data        {} (node {}, store {:032x}, ", config.data_dir.display(), id.node, id.store.0);
    let _ = match node.incarnation.0 {
        1 => writeln!(text, "new)"),
        n => writeln!(text, "start {n})"),
    };
    let _ = writeln!(text, "shards      {}", config.shards);
    let _ = writeln!(text, "TCP         {}", at.tcp);
    let _ = writeln!(text, "WebSocket   {}", at.websocket);
    for (name, at) in [("TCP, TLS", at.tls_tcp), ("WSS", at.wss)] {
        text.extend(at.map(|at| format!("{name:12}{at}\n")));
    }
    let https = if config.tls.https.contains(&wukong_net::tls::Site::Api) { "https://" } else { "" };
    let note = match (at.http.ip().is_loopback(), &config.manager_token) {
        (true, None) => " (this machine only; with --manager-token it is open to others, who need the token)",
        (true, Some(_)) => " (this machine only, with the manager token)",
        (false, Some(_)) => " (with the manager token)",
        (false, None) => "",
    };
    let _ = writeln!(text, "HTTP API    {https}{}{note}", at.http);
    text += &console(config, at.manager);
    let told = &node.addresses;
    let wss = if told.wss_addr.is_empty() { String::new() } else { format!(", {}", told.wss_addr) };
    let _ = writeln!(text, "Clients     are told by GET /route: {}, {}{wss}", told.tcp_addr, told.ws_addr);
    if let Some(page) = at.demo {
        let _ = writeln!(text, "Chat page   {}://{page}", config.tls.scheme(wukong_net::tls::Site::Demo));
    } else if config.demo.is_some() {
        let taken = wukong_http::demo::DEFAULT_ADDR;
        let _ =
            writeln!(text, "Note        there is no chat page, because {taken} is taken: --demo-addr chooses another");
    }
    if let Some(listen) = at.peers {
        let nodes: Vec<String> = node.peers().iter().map(|peer| format!("{} at {}", peer.node, peer.addr)).collect();
        let tls = if config.tls.nodes.is_some() { " with TLS" } else { "" };
        let _ = writeln!(text, "Peers       {listen}{tls} (cluster {}; {})", id.cluster, nodes.join(", "));
    }
    for line in config.webhooks.summary() {
        let _ = writeln!(text, "Back end    {line}");
    }
    if !config.token_auth && config.access.allowed_origins.0.is_empty() {
        text += "Note        any web page that a person of this network opens can log in at the WebSocket port: --token-auth wants \
                 tokens, --allowed-origins names the pages\n";
    }
    say(&text);
    config.webhooks.warnings().for_each(|warning| warn(&warning));
    if let Some(address) = [&told.tcp_addr, &told.ws_addr, &told.wss_addr].into_iter().find(|a| is_placeholder(a)) {
        warn(&format!(
            "clients are told to connect to {address}, which looks like a placeholder: set external.ip, \
             or the address below external, to where they reach this server."
        ));
    }
    if !at.http.ip().is_loopback() && config.manager_token.is_none() {
        warn(
            "the HTTP API is open to the network, and whoever reaches it may do everything: set --manager-token, or keep it behind a firewall.",
        );
    }
}

/// Where the console is, and who gets in.
fn console(config: &NodeConfig, at: Option<SocketAddr>) -> String {
    let Some(options) = &config.manager else { return String::new() };
    let Some(at) = at else {
        return format!(
            "warning     there is no console: {} is taken. Choose another with --manager-addr.\n",
            wukong_http::console::DEFAULT_ADDR
        );
    };
    let who = match (options.accounts.is_empty(), &config.manager_token) {
        (false, _) => "sign in with an account of auth.users".to_owned(),
        (true, Some(_)) => format!("sign in as {} with the manager token", config.manager_uid),
        (true, None) => "open to this machine only; others need an account in auth.users".to_owned(),
    };
    format!("Console     {}://{} ({who})\n", config.tls.scheme(wukong_net::tls::Site::Manager), local(at))
}

/// What samples have where an address belongs: `${EXTERNAL_IP}`, `your-server-ip`, `xx.xx.xx.xx`, `im.example.com`, `0.0.0.0`.
fn is_placeholder(address: &str) -> bool {
    match Host::of_address(address) {
        None => !address.is_empty(),
        Some(Host::Address(ip)) => ip.is_unspecified(),
        Some(Host::Name(name)) => {
            name.split(['.', '-', '_']).any(|word| matches!(word, "your" | "example"))
                || name.bytes().all(|b| matches!(b, b'x' | b'.' | b'0'..=b'9'))
        }
    }
}

/// The state of the machine, with a remedy for what is not well.
pub fn self_check(config: &NodeConfig, files: Option<u64>, budget: FileBudget) {
    match SelfCheck::run(&config.data_dir) {
        Ok(check) => {
            let sync = check.sync.p50.as_secs_f64() * 1e3;
            let free = check.space.available as f64 / (1_u64 << 30) as f64;
            say(&format!("disk        a synced write takes {sync:.2} ms (median of 32), {free:.1} GiB free"));
            let reserve = config.storage.reserve_bytes;
            [check.space.warning(reserve), check.sync.warning()].into_iter().flatten().for_each(|w| warn(&w));
        }
        Err(e) => warn(&format!("the disk of the data directory could not be checked: {e}")),
    }
    match files {
        None => say("files       no limit of open files"),
        Some(n) => say(&format!(
            "files       {n} may be open at once, enough for {} connections of clients and {} of the HTTP API",
            budget.clients, budget.api
        )),
    }
    if files.is_some_and(|n| n < FILES_WANTED) {
        warn(&format!(
            "few files may be open, so there is room for few clients. Raise the hard limit: ulimit -Hn {FILES_HIGH}, \
             LimitNOFILE={FILES_HIGH} in a systemd unit, or --ulimit nofile={FILES_HIGH} for a container."
        ));
    }
}

/// Says which members are missing, whenever that changes. Never returns.
pub async fn waiting(node: &Node) {
    let mut told = Vec::new();
    loop {
        tokio::time::sleep(WAITING).await;
        let unlinked = node.peers().into_iter().filter(|peer| peer.up.is_none());
        let missing: Vec<String> = unlinked.map(|peer| format!("node {} at {}", peer.node, peer.addr)).collect();
        if missing != told && !missing.is_empty() {
            say(&format!(
                "cluster     waiting for a majority of each slot; there is no link to {}",
                missing.join(" and ")
            ));
        }
        told = missing;
    }
}

/// It serves now: what to try. Without TLS, which this machine does not need: a certificate seldom names 127.0.0.1.
pub fn ready(node: &Node, took: std::time::Duration, token_auth: bool) {
    let at = node.listening;
    let program = std::env::args().next().unwrap_or_else(|| "wukongim".to_owned());
    let mut more = String::new();
    if at.tcp.port() != TCP_PORT {
        let _ = write!(more, " --addr {}", local(at.tcp));
    }
    if at.http.port() != HTTP_PORT {
        let _ = write!(more, " --http {}", local(at.http));
    }
    if token_auth {
        more += " --token TOKEN";
    }
    let page = at.demo.map(|at| format!("in a browser:\n\n    http://{}/\n\nor ", local(at))).unwrap_or_default();
    say(&format!(
        "\nReady after {:.2} s. What to try next, {page}in two more terminals:\n\n    \
         {program} chat --uid alice --to bob{more}\n    \
         {program} chat --uid bob --to alice{more}\n\n    \
         curl http://{}/health\n",
        took.as_secs_f64(),
        local(at.http)
    ));
}

/// An address under which this machine reaches itself.
fn local(addr: SocketAddr) -> String {
    if addr.ip().is_unspecified() { format!("127.0.0.1:{}", addr.port()) } else { addr.to_string() }
}
