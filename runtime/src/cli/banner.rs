//! The startup banner of `wukongim run`: addresses, self-check results, warnings and next steps, on standard output.
//!
//! Each entry starts with a label that is padded to 12 columns. Continuation lines are indented by the same width.

use super::config::{HTTP_PORT, TCP_PORT};
use crate::node::{FileBudget, ListenAddrs, Node, NodeConfig, PeerOptions};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::path::Path;
use std::{env, fs};
use wukong_api::config::limits::REPLICAS;
use wukong_api::store::topology::Topology;
use wukong_storage::{free_space, measure_sync_latency};
use wukong_util::access::Host;
use wukong_util::resources::Resources;

/// The banner shows a warning if the open file limit is below this value.
const OPEN_FILES_RECOMMENDED: u64 = 65_536;
/// The soft limit on open files to request if the kernel refuses to raise the soft limit to the hard limit. That can
/// happen if the hard limit is infinite. The banner also suggests this value to the operator.
const OPEN_FILES_FALLBACK: u64 = 1 << 20;
/// Interval at which a cluster node checks which of its links to other nodes are down, while it waits to become ready.
const PEER_POLL_INTERVAL: std::time::Duration = std::time::Duration::from_secs(2);

pub use crate::logging::print_line;

/// Prints `text` with the label `warning`.
pub fn warn(text: &str) {
    print_line(&format!("warning     {text}"));
}

/// Raises the soft limit on open files to the hard limit and returns the resulting limit. `None` means unlimited.
pub fn raise_open_files_limit() -> Option<u64> {
    let limit = getrlimit(Resource::Nofile);
    let hard = Rlimit { current: limit.maximum, maximum: limit.maximum };
    if setrlimit(Resource::Nofile, hard).is_err() {
        let fallback = Some(limit.maximum.map_or(OPEN_FILES_FALLBACK, |m| m.min(OPEN_FILES_FALLBACK)));
        // If this fails too, the old limit stays in effect.
        let _ = setrlimit(Resource::Nofile, Rlimit { current: fallback, maximum: limit.maximum });
    }
    getrlimit(Resource::Nofile).current
}

/// Prints the node's identity and addresses, followed by warnings about insecure or suspicious settings.
pub fn print_startup(config: &NodeConfig, node: &Node) {
    let identity = node.identity;
    let addrs = node.listen_addrs;
    let mut text =
        format!("data        {} (node {}, store {:032x}, ", config.data_dir.display(), identity.node, identity.store.0);
    let topology = node.topology();
    // A node that has joined a running cluster does not count from 1.
    let first_incarnation = topology.as_ref().and_then(|t| t.node(identity.node)).map_or(0, |r| r.incarnation_min.0);
    let _ = match node.incarnation.0.saturating_sub(first_incarnation.saturating_sub(1)) {
        1 => writeln!(text, "first start)"),
        n => writeln!(text, "start #{n})"),
    };
    let _ = writeln!(text, "shards      {}", config.shards);
    text += &sizing_lines(config);
    let _ = writeln!(text, "TCP         {}", addrs.tcp);
    let _ = writeln!(text, "WebSocket   {}", addrs.websocket);
    for (name, addr) in [("TCP, TLS", addrs.tls_tcp), ("WSS", addrs.wss)] {
        text.extend(addr.map(|addr| format!("{name:12}{addr}\n")));
    }
    let https = if config.tls.https.contains(&wukong_net::tls::HttpPort::Api) { "https://" } else { "" };
    let note = match (addrs.http.ip().is_loopback(), &config.manager_token) {
        (true, None) => " (this host only; set --manager-token to allow other hosts)",
        (true, Some(_)) => " (this host only; requires the manager token)",
        (false, Some(_)) => " (requires the manager token)",
        (false, None) => "",
    };
    let _ = writeln!(text, "HTTP API    {https}{}{note}", addrs.http);
    text += &client_api_line(config, addrs);
    text += &console_line(config, addrs.console);
    let advertised = &node.addresses;
    let wss = if advertised.wss_addr.is_empty() { String::new() } else { format!(", {}", advertised.wss_addr) };
    let _ = writeln!(
        text,
        "Advertised  addresses that clients get from GET /route: {}, {}{wss}",
        advertised.tcp_addr, advertised.ws_addr
    );
    if let Some(page) = addrs.demo {
        let _ = writeln!(text, "Chat page   {}://{page}", config.tls.scheme(wukong_net::tls::HttpPort::Demo));
    } else if config.demo.is_some() {
        let default_addr = wukong_http::demo::DEFAULT_ADDR;
        let _ = writeln!(
            text,
            "Note        there is no chat page because {default_addr} is in use. Set --demo-addr to another address."
        );
    }
    if let Some(listen) = addrs.peers {
        let nodes: Vec<String> = node.peers().iter().map(|peer| format!("{} at {}", peer.node, peer.addr)).collect();
        let tls = if config.tls.cluster.is_some() { " with TLS" } else { "" };
        let nodes = if nodes.is_empty() { "no other nodes".to_owned() } else { nodes.join(", ") };
        let _ = writeln!(text, "Peers       {listen}{tls} (cluster {}; {nodes})", identity.cluster);
    }
    for line in config.webhooks.summary() {
        let _ = writeln!(text, "Backend     {line}");
    }
    print_line(&text);
    if let Some(warning) = token_auth_warning(config, addrs) {
        print_line(&warning);
    }
    config.webhooks.warnings().for_each(|warning| warn(&warning));
    if let Some(warning) = config.peers.as_ref().zip(topology).and_then(|(peers, t)| replicas_warning(peers, &t)) {
        warn(&warning);
    }
    if let Some(address) =
        [&advertised.tcp_addr, &advertised.ws_addr, &advertised.wss_addr].into_iter().find(|a| is_placeholder(a))
    {
        warn(&format!(
            "the advertised address {address} looks like a placeholder.\n\
             \x20           Set external.ip, or the matching external.* key, to an address that clients can reach."
        ));
    }
    if !addrs.http.ip().is_loopback() && config.manager_token.is_none() {
        warn(
            "the HTTP API is reachable from the network without authentication.\n\
             \x20           Anyone who can reach it has full access. Set --manager-token, or use a firewall.",
        );
    }
    let storage_bytes = config.storage.block_cache_bytes.saturating_add(config.storage.write_buffer_bytes) as u64;
    if storage_bytes.saturating_add(config.channel_bytes_max) > Resources::available().memory_bytes {
        warn(
            "the caches may grow beyond the available memory, and the kernel would then kill the server.\n\
             \x20           Lower storage.blockCache, storage.memtables or limits.maxChannelMemory.",
        );
    }
}

/// Returns the banner lines with the thread counts and cache sizes, and the resources on which their defaults depend.
fn sizing_lines(config: &NodeConfig) -> String {
    let Resources { cpus, memory_bytes } = Resources::available();
    let storage = &config.storage;
    let peers = config.peers.as_ref().map(|_| format!(", peers {}", config.peer_threads)).unwrap_or_default();
    format!(
        "threads     HTTP {}{peers}, readers {}, writers {} (CPUs available: {cpus})\n\
         memory      block cache {} MiB, memtables {} MiB, channels {} MiB (available: {} MiB)\n",
        config.http_threads,
        storage.reader_threads,
        storage.writer_threads,
        storage.block_cache_bytes >> 20,
        storage.write_buffer_bytes >> 20,
        config.channel_bytes_max >> 20,
        memory_bytes >> 20
    )
}

/// Returns a warning if the operator has configured another number of replicas than the cluster has.
fn replicas_warning(peers: &PeerOptions, topology: &Topology) -> Option<String> {
    let configured = peers.replication_factor;
    let actual = topology.replication_factor;
    (usize::from(configured) != REPLICAS && configured != actual).then(|| {
        format!(
            "the cluster has {actual} replicas of each slot, and cluster.replicas applies only to a new cluster.\n\
             \x20           To change the number, run `wukongim cluster replicas {configured}`."
        )
    })
}

/// Returns the one banner entry about logins without a token, or `None` if no other host or web page can use them.
fn token_auth_warning(config: &NodeConfig, addrs: ListenAddrs) -> Option<String> {
    match client_port_exposure(addrs) {
        _ if config.token_auth => None,
        Some(exposure) => Some(format!(
            "warning     client ports {exposure} without token authentication.\n\
             \x20           Anyone who can reach them, and any web page in a browser, can log in as any user.\n\
             \x20           Set --token-auth, or bind --tcp-addr and --ws-addr to 127.0.0.1 and set --allowed-origins."
        )),
        None => config.access.allowed_origins.0.is_empty().then(|| {
            "Note        without --token-auth, any web page in a browser can log in through the WebSocket port.\n\
             \x20           Set --allowed-origins to accept only your own pages."
                .to_owned()
        }),
    }
}

/// Describes how the client ports are exposed to other hosts. Returns `None` if all of them listen on loopback.
fn client_port_exposure(addrs: ListenAddrs) -> Option<&'static str> {
    let ports = [Some(addrs.tcp), Some(addrs.websocket), addrs.tls_tcp, addrs.wss];
    if ports.iter().flatten().any(|addr| addr.ip().is_unspecified()) {
        Some("listen on all interfaces")
    } else if ports.iter().flatten().any(|addr| !addr.ip().is_loopback()) {
        Some("are reachable from the network")
    } else {
        None
    }
}

/// Returns the banner line with the URL of the client API, or an empty string if nothing needs that API.
fn client_api_line(config: &NodeConfig, addrs: ListenAddrs) -> String {
    let Some(addr) = addrs.client_api else {
        let note = "Note        the chat page has no history: its client API needs --token-auth and membershipCheck.\n";
        return addrs.demo.map(|_| note.to_owned()).unwrap_or_default();
    };
    let note = match (addr.ip().is_loopback(), config.token_auth) {
        (_, false) => "this host only; accepts any token",
        (true, true) => "this host only; requires a user's token",
        (false, true) => "requires a user's token",
    };
    format!("Client API  {}://{addr} ({note})\n", config.tls.scheme(wukong_net::tls::HttpPort::Client))
}

/// Returns the banner line with the console's URL and how to sign in, or an empty string if the console is disabled.
fn console_line(config: &NodeConfig, addr: Option<SocketAddr>) -> String {
    let Some(options) = &config.console else { return String::new() };
    let Some(addr) = addr else {
        return format!(
            "warning     there is no console because {} is in use. Set --manager-addr to another address.\n",
            wukong_http::console::DEFAULT_ADDR
        );
    };
    let login_hint = match (options.accounts.is_empty(), &config.manager_token) {
        (false, _) => "sign in with an account from auth.users".to_owned(),
        (true, Some(_)) => format!("sign in as {} with the manager token", config.manager_uid),
        (true, None) => "this host only; add an account to auth.users to allow other hosts".to_owned(),
    };
    format!(
        "Console     {}://{} ({login_hint})\n",
        config.tls.scheme(wukong_net::tls::HttpPort::Manager),
        local_addr(addr)
    )
}

/// Returns `true` if `address` looks like a placeholder from a sample configuration, such as `${EXTERNAL_IP}`,
/// `your-server-ip`, `xx.xx.xx.xx`, `im.example.com` or `0.0.0.0`.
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

/// Prints the disk's sync latency, its free space and the open file limit, with a warning and a remedy for each
/// problem. A `files_limit` of `None` means unlimited.
pub fn print_self_check(config: &NodeConfig, files_limit: Option<u64>, budget: FileBudget) {
    match free_space(&config.data_dir).and_then(|space| Ok((space, measure_sync_latency(&config.data_dir)?))) {
        Ok((space, sync)) => {
            let sync_ms = sync.p50.as_secs_f64() * 1e3;
            let free_gib = space.available as f64 / (1_u64 << 30) as f64;
            print_line(&format!(
                "disk        sync latency {sync_ms:.2} ms (median of 32 writes), {free_gib:.1} GiB free"
            ));
            let reserve = config.storage.reserve_bytes;
            [space.warning(reserve), sync.warning()].into_iter().flatten().for_each(|w| warn(&w));
        }
        Err(e) => warn(&format!("failed to check the disk of the data directory: {e}")),
    }
    match files_limit {
        None => print_line("files       no limit on open files"),
        Some(n) => print_line(&format!(
            "files       open file limit {n}: enough for {} client and {} HTTP API connections",
            budget.clients, budget.api
        )),
    }
    if files_limit.is_some_and(|n| n < OPEN_FILES_RECOMMENDED) {
        warn(&format!(
            "the open file limit is low, so this node can serve at most {} clients. To serve more,\n\
             \x20           raise the hard limit: `ulimit -Hn {OPEN_FILES_FALLBACK}` in a shell, \
             LimitNOFILE={OPEN_FILES_FALLBACK} in systemd,\n\
             \x20           or --ulimit nofile={OPEN_FILES_FALLBACK} in Docker.",
            budget.clients
        ));
    }
}

/// Prints the nodes to which this node has no link, each time that this set of nodes changes. Prints nothing for an
/// empty set. Never returns.
pub async fn report_missing_peers(node: &Node) {
    let mut reported = Vec::new();
    loop {
        tokio::time::sleep(PEER_POLL_INTERVAL).await;
        let unlinked = node.peers().into_iter().filter(|peer| peer.up.is_none());
        let missing: Vec<String> = unlinked.map(|peer| format!("node {} at {}", peer.node, peer.addr)).collect();
        if missing != reported && !missing.is_empty() {
            print_line(&format!(
                "cluster     waiting for a majority of each slot's replicas; no link to {}",
                missing.join(" and ")
            ));
        }
        reported = missing;
    }
}

/// Prints the "Ready" line and commands to try.
///
/// The suggested addresses do not use TLS, because local connections do not need it and certificates are rarely valid
/// for 127.0.0.1.
pub fn print_ready(node: &Node, elapsed: std::time::Duration, token_auth: bool) {
    let addrs = node.listen_addrs;
    let program = program_name();
    let mut extra_flags = address_flag("--addr", addrs.tcp, TCP_PORT) + &address_flag("--http", addrs.http, HTTP_PORT);
    if token_auth {
        extra_flags += " --token TOKEN";
    }
    let page = addrs
        .demo
        .map(|addr| format!("Open the chat page in a browser:\n\n    http://{}/\n\n", local_addr(addr)))
        .unwrap_or_default();
    print_line(&format!(
        "\nReady after {:.2} s.\n\n{page}\
         Chat from two other terminals:\n\n    \
         {program} chat --uid alice --to bob{extra_flags}\n    \
         {program} chat --uid bob --to alice{extra_flags}\n\n\
         Check the HTTP API:\n\n    \
         curl http://{}/health\n",
        elapsed.as_secs_f64(),
        local_addr(addrs.http)
    ));
}

/// Returns ` FLAG ADDRESS` for a listener, or an empty string if this host reaches it at the flag's default.
fn address_flag(flag: &str, listener: SocketAddr, default_port: u16) -> String {
    let addr = local_addr(listener);
    if addr == format!("127.0.0.1:{default_port}") { String::new() } else { format!(" {flag} {addr}") }
}

/// Returns a short command that starts this binary. The first match is used:
///
/// 1. `wukongim`, if `PATH` resolves that name to this binary.
/// 2. `./wukongim`, if that file is this binary.
/// 3. The name with which this process was started.
fn program_name() -> String {
    let this_binary = env::current_exe().and_then(fs::canonicalize).ok();
    let is_this_binary = |path: &Path| fs::canonicalize(path).is_ok_and(|path| Some(path) == this_binary);
    let search_path = env::var_os("PATH").unwrap_or_default();
    let installed = env::split_paths(&search_path).map(|dir| dir.join("wukongim")).find(|path| path.is_file());
    if installed.is_some_and(|path| is_this_binary(&path)) {
        "wukongim".to_owned()
    } else if is_this_binary(Path::new("./wukongim")) {
        "./wukongim".to_owned()
    } else {
        env::args().next().unwrap_or_else(|| "wukongim".to_owned())
    }
}

/// Returns the address at which this host reaches a listener: 127.0.0.1 if the listener is bound to all interfaces.
pub fn local_addr(addr: SocketAddr) -> String {
    if addr.ip().is_unspecified() { format!("127.0.0.1:{}", addr.port()) } else { addr.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chat_command_names_every_address_except_the_default() {
        let flag = |listener: &str| address_flag("--addr", listener.parse().unwrap(), 5100);
        assert_eq!([flag("0.0.0.0:5100"), flag("127.0.0.1:5100")], ["", ""]);
        assert_eq!([flag("10.0.0.2:5100"), flag("0.0.0.0:6100")], [" --addr 10.0.0.2:5100", " --addr 127.0.0.1:6100"]);
    }
}
