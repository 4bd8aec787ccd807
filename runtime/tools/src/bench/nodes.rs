//! `--nodes`: a cluster of our own. Where its clients connect, and what a message costs between its nodes.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use wukong_client::Login;
use wukong_client::blocking::Api;

use super::args::Args;
use super::report::Report;
use super::self_host::LocalServer;

/// The most nodes that a cluster is founded with.
pub const NODES_MAX: usize = 7;
const BALANCE_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const UIDS_PER_CALL: usize = 1000;

/// What is told for each message, and the counter behind it.
const COST_COUNTERS: [(&str, &str); 5] = [
    ("fsyncs", "wukongim_storage_syncs_total"),
    ("peer_frames", "wukongim_peer_frames_out_total"),
    ("peer_bytes", "wukongim_peer_bytes_out_total"),
    ("forwards", "wukongim_sends_forwarded_total"),
    ("remote_pushes", "wukongim_pushes_remote_total"),
];

/// To which node a client connects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum ClientDistribution {
    /// The one that /route names for its user
    Route,
    /// Each in turn, as behind a load balancer
    Even,
}

/// See the module.
#[derive(Clone, Debug)]
pub struct Nodes {
    /// The API of each.
    pub http: Vec<String>,
    /// Of each: the address by which a route names it, and where the clients of this run connect.
    addrs: Vec<(String, SocketAddr)>,
    spread: ClientDistribution,
}

impl Nodes {
    /// Waits until each node leads its share of the slots: one that moved later would disturb the run, and make routes old.
    ///
    /// # Errors
    /// That does not come about.
    pub fn wait_until_balanced(hosts: &[LocalServer], args: &Args) -> Result<Nodes, String> {
        let http: Vec<String> = hosts.iter().map(|host| host.http.to_string()).collect();
        let (api, deadline) =
            (Api::new(&http[0]).with_manager_token(&args.http_token), Instant::now() + BALANCE_TIMEOUT);
        loop {
            let text = api.get("/cluster/status").map_err(|e| format!("GET /cluster/status: {e}"))?;
            let status: Value = serde_json::from_str(&text).unwrap_or_default();
            let slots_per_node = (items(&status["slots"]).len() / hosts.len()) as u64;
            if status["healthy"] == true
                && items(&status["nodes"]).iter().all(|node| node["slots_led"].as_u64() >= Some(slots_per_node))
            {
                let addrs = hosts.iter().map(|host| (host.tcp.to_string(), if args.ws { host.ws } else { host.tcp }));
                return Ok(Nodes { http, addrs: addrs.collect(), spread: args.spread });
            }
            if Instant::now() > deadline {
                return Err(format!("the nodes do not share the slots after {BALANCE_TIMEOUT:?}: {}", status["nodes"]));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Where each of `logins` connects.
    ///
    /// # Errors
    /// The API fails, or names none of our nodes.
    pub fn assign_addrs(&self, api: &Api, logins: &[Login]) -> Result<Vec<SocketAddr>, String> {
        if self.spread == ClientDistribution::Even {
            return Ok(self.addrs.iter().map(|(_, addr)| *addr).cycle().take(logins.len()).collect());
        }
        self.route(api, &logins.iter().map(|login| login.uid.as_str()).collect::<Vec<_>>())
    }

    /// The nodes that stay when the one with this address for clients is gone. Clients go to each in turn.
    #[must_use]
    pub fn without(&self, excluded: SocketAddr) -> Nodes {
        let all = self.http.iter().cloned().zip(self.addrs.iter().cloned());
        let (http, addrs) = all.filter(|(_, (_, addr))| *addr != excluded).unzip();
        Nodes { http, addrs, spread: ClientDistribution::Even }
    }

    /// Where each of these users is sent: to the node that leads their slot.
    ///
    /// # Errors
    /// The API fails, or names none of our nodes.
    pub fn route(&self, api: &Api, uids: &[&str]) -> Result<Vec<SocketAddr>, String> {
        let mut routes = HashMap::new();
        for chunk in uids.chunks(UIDS_PER_CALL) {
            for group in items(&api.post("/route/batch", &chunk).map_err(|e| format!("POST /route/batch: {e}"))?) {
                let Some((_, addr)) = self.addrs.iter().find(|(name, _)| group["tcp_addr"] == *name) else { continue };
                routes
                    .extend(items(&group["uids"]).iter().filter_map(Value::as_str).map(|uid| (uid.to_owned(), *addr)));
            }
        }
        uids.iter()
            .map(|uid| routes.get(*uid).copied().ok_or_else(|| format!("the route of {uid} names none of our nodes")))
            .collect()
    }

    /// Adds lines on what all nodes counted while they acknowledged so many messages; returns the same as JSON.
    pub fn report(&self, report: &mut Report, deltas: &BTreeMap<String, f64>, messages: u64) -> Value {
        let costs =
            COST_COUNTERS.map(|(name, counter)| (name, deltas.get(counter).unwrap_or(&0.0) / messages.max(1) as f64));
        let (nodes, spread) = (self.http.len(), format!("{:?}", self.spread).to_lowercase());
        report.add_row(
            "cluster",
            format!("{nodes} nodes, --spread {spread}; processor, memory and counters are of all, the disk is of one"),
        );
        report.add_row(
            "per message",
            costs.map(|(name, cost)| format!("{cost:.3} {}", name.replace('_', " "))).join(", "),
        );
        json!({ "nodes": nodes, "spread": spread, "per_message": BTreeMap::from(costs) })
    }
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}
