//! Support for a local cluster (`--nodes`): waits until it is balanced, and assigns clients to its nodes.

use anyhow::{Context, Result, bail};
use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use serde_json::json;
use wukong_client::Login;
use wukong_client::blocking::Api;
use wukong_types::cluster::RouteGroup;
use wukong_types::input::List;
use wukong_types::op;

use super::args::Args;
use super::report::Report;
use super::self_host::LocalServer;

/// The maximum number of nodes that a cluster can be bootstrapped with.
pub const NODES_MAX: usize = 7;
const BALANCE_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum number of uids in one `POST /route/batch` request.
const UIDS_PER_CALL: usize = 1000;

/// How clients are distributed over the nodes of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum ClientDistribution {
    /// Connect each user to the node that /route returns
    Route,
    /// Connect users round-robin, as a load balancer would
    Even,
}

/// The addresses of the nodes of a local cluster, and the policy for distributing clients over them.
#[derive(Clone, Debug)]
pub struct Nodes {
    /// The HTTP API address of each node.
    pub http: Vec<String>,
    /// Two addresses per node: the `tcp_addr` that identifies the node in `/route` responses, and the TCP or WebSocket
    /// address that clients connect to.
    addrs: Vec<(String, SocketAddr)>,
    spread: ClientDistribution,
}

impl Nodes {
    /// Waits until the cluster is healthy and slot leadership is evenly distributed. An unbalanced cluster would
    /// transfer leadership during the run, which would disturb the measurement and make routes stale.
    ///
    /// # Errors
    /// Fails if the cluster status cannot be read, or if the cluster is not balanced within `BALANCE_TIMEOUT`.
    pub fn wait_until_balanced(servers: &[LocalServer], args: &Args) -> Result<Nodes> {
        let http: Vec<String> = servers.iter().map(|server| server.http.to_string()).collect();
        let api = Api::new(&http[0]).with_manager_token(&args.http_token);
        let deadline = Instant::now() + BALANCE_TIMEOUT;
        loop {
            let status = api.call::<op::GetClusterStatus>(&()).context("GET /cluster/status")?;
            if status.healthy && status.nodes.iter().all(|node| node.slots_led >= status.slots.len() / servers.len()) {
                let addrs =
                    servers.iter().map(|server| (server.tcp.to_string(), if args.ws { server.ws } else { server.tcp }));
                return Ok(Nodes { http, addrs: addrs.collect(), spread: args.spread });
            }
            if Instant::now() > deadline {
                bail!("the cluster is not healthy and balanced after {BALANCE_TIMEOUT:?}: {:?}", status.nodes);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Returns the address to connect to for each of `logins`.
    ///
    /// # Errors
    /// Fails if the route request fails or returns an unknown node.
    pub fn assign_addrs(&self, api: &Api, logins: &[Login]) -> Result<Vec<SocketAddr>> {
        if self.spread == ClientDistribution::Even {
            return Ok(self.addrs.iter().map(|(_, addr)| *addr).cycle().take(logins.len()).collect());
        }
        self.route(api, &logins.iter().map(|login| login.uid.as_str()).collect::<Vec<_>>())
    }

    /// Returns all nodes except the one with the client address `excluded`, with round-robin client distribution.
    #[must_use]
    pub fn without(&self, excluded: SocketAddr) -> Nodes {
        let all = self.http.iter().cloned().zip(self.addrs.iter().cloned());
        let (http, addrs) = all.filter(|(_, (_, addr))| *addr != excluded).unzip();
        Nodes { http, addrs, spread: ClientDistribution::Even }
    }

    /// Returns, for each of `uids`, the client address of the node that leads the user's slot.
    ///
    /// # Errors
    /// Fails if the route request fails or returns an unknown node.
    pub fn route(&self, api: &Api, uids: &[&str]) -> Result<Vec<SocketAddr>> {
        let mut routes = HashMap::new();
        for chunk in uids.chunks(UIDS_PER_CALL) {
            let groups = api.call::<op::GetRoutes>(&List::new(chunk)).context("POST /route/batch")?;
            for RouteGroup { addresses, uids } in groups.0 {
                let Some((_, addr)) = self.addrs.iter().find(|(name, _)| addresses.tcp_addr == *name) else { continue };
                routes.extend(uids.into_iter().map(|uid| (uid, *addr)));
            }
        }
        uids.iter()
            .map(|uid| {
                routes.get(*uid).copied().with_context(|| format!("POST /route/batch returned no known node for {uid}"))
            })
            .collect()
    }

    /// Adds the size of the cluster and the distribution of its clients to `report`.
    pub fn report(&self, report: &mut Report) {
        let nodes = self.http.len();
        let spread = format!("{:?}", self.spread).to_lowercase();
        report.add_row(
            "cluster",
            format!("{nodes} nodes, --spread {spread}; CPU, memory and counters are totals, disk usage is per node"),
        );
        report.set("cluster", json!({ "nodes": nodes, "spread": spread }));
    }
}
