//! Starts and controls a cluster of real server processes.

use super::ports::Port;
use super::{Api, HttpResponse, Options, Server, Victim, wait_for};
use serde_json::{Value, json};
use std::time::Duration;

/// The cluster secret that all tests use.
pub const SECRET: &str = "a secret of this test";
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
const SLOTS: usize = 64;
/// Number of slot leadership transfers that [`Operator::lead_all_slots`] runs at the same time.
const TRANSFER_CONCURRENCY: usize = 16;

/// A cluster whose processes are killed on drop.
#[derive(Debug)]
pub struct Cluster {
    /// The nodes in id order: the node at index `i` has id `i + 1`.
    pub nodes: Vec<Server>,
    /// The peer port of each node.
    ports: Vec<Port>,
}

impl Cluster {
    /// Starts three nodes with the same options, and waits until the cluster is healthy.
    #[must_use]
    pub fn start(options: &Options) -> Cluster {
        Cluster::with_node_list(3, options).launched()
    }

    /// Creates `size` nodes that each have the full node list. Does not start them. A single node needs no
    /// `wukongim init`, like the only pod of the Helm chart.
    #[must_use]
    pub fn with_node_list(size: usize, options: &Options) -> Cluster {
        let options = if size == 1 { options.clone().env("WK_CLUSTER_AUTOINIT", "true") } else { options.clone() };
        Cluster::new(size, |cluster, _| {
            let list: Vec<String> = (0..size).map(|n| format!("{}@{}", n + 1, cluster.peer_addr(n))).collect();
            options.clone().env("WK_CLUSTER_INITNODES", list.join(" "))
        })
    }

    /// Creates `size` nodes without starting them. The first is the bootstrap node (`--nodes`), and the others join it
    /// (`--join`).
    #[must_use]
    pub fn with_join(size: usize, options: &Options) -> Cluster {
        Cluster::new(size, |cluster, index| match index {
            0 => options.clone().arg(format!("--nodes={size}")),
            _ => options.clone().arg("--join").arg(cluster.peer_addr(0)),
        })
    }

    /// Creates `size` nodes without starting them.
    ///
    /// `options` is called with each node's index. Its result must configure how that node finds the others.
    #[must_use]
    pub fn new(size: usize, options: impl Fn(&Cluster, usize) -> Options) -> Cluster {
        let mut cluster = Cluster { nodes: Vec::new(), ports: (0..size).map(|_| Port::claim()).collect() };
        for index in 0..size {
            let node_options = options(&cluster, index);
            cluster.push_node(index, node_options);
        }
        cluster
    }

    /// Creates a node with the next id that joins through the first node (`--join`), without starting it. Returns its
    /// index.
    pub fn add_node(&mut self, options: &Options) -> usize {
        let (index, options) = (self.ports.len(), options.clone().arg("--join").arg(self.peer_addr(0)));
        self.ports.push(Port::claim());
        self.push_node(index, options);
        index
    }

    fn push_node(&mut self, index: usize, mut options: Options) {
        // A drain would slow down every test that stops a node. A later entry of the test overrides this one.
        options.env.insert(0, ("WK_DRAINTIME".to_owned(), "0".into()));
        let options = options
            .env("WK_CLUSTER_NODEID", (index + 1).to_string())
            .env("WK_CLUSTER_ADDR", self.peer_addr(index))
            .env("WK_CLUSTER_SECRET", SECRET);
        self.nodes.push(Server::new(options));
    }

    /// Starts three nodes and returns the first as a `Server` that represents the cluster. See [`Server::service`].
    ///
    /// If `with_victim` is `true`, the third node becomes the [`Victim`], which is killed during the test.
    pub(super) fn start_as_server(options: &Options, with_victim: bool) -> Server {
        let mut cluster = Cluster::with_node_list(3, options);
        let front = &cluster.nodes[0];
        // The first node (`front`) represents the cluster. Every node advertises the addresses of that node, so that
        // all clients connect to it.
        let advertised_addrs = Options::default()
            .env("WK_EXTERNAL_TCPADDR", front.tcp())
            .env("WK_EXTERNAL_WSADDR", format!("ws://{}", front.ws()));
        for node in &mut cluster.nodes {
            // Insert these variables first. Later entries override them, so the test's own settings take precedence.
            node.options.env.splice(..0, advertised_addrs.env.clone());
        }
        cluster.launch();
        let mut front = cluster.nodes.remove(0);
        if with_victim {
            front.victim = Victim::new(cluster.nodes.remove(1), [Operator::new(&front), cluster.operator(0)]);
        }
        front.others = Some(cluster);
        front
    }

    /// Returns the peer address (`host:port`) of the node at `index`.
    #[must_use]
    pub fn peer_addr(&self, index: usize) -> String {
        format!("127.0.0.1:{}", self.ports[index].number())
    }

    /// Calls [`Self::launch`] and returns the cluster.
    #[must_use]
    pub fn launched(mut self) -> Cluster {
        self.launch();
        self
    }

    /// Starts all stopped nodes, and waits until every node reports that all nodes are ready and all slots have a
    /// leader.
    ///
    /// # Panics
    /// Panics if a node fails to start or the cluster does not become healthy in time.
    pub fn launch(&mut self) {
        for node in &mut self.nodes {
            if !node.is_running() {
                node.spawn().expect("failed to spawn the server");
            }
        }
        self.nodes.iter_mut().for_each(|node| node.wait_until_ready().expect("the node did not become ready"));
        self.nodes.iter().for_each(|node| Operator::new(node).wait_until_healthy());
    }

    /// Returns the response of `GET /cluster/status` from the node at `index`.
    #[must_use]
    pub fn status(&self, index: usize) -> Value {
        self.operator(index).status()
    }

    /// Returns an admin client for the node at `index`.
    #[must_use]
    pub fn operator(&self, index: usize) -> Operator {
        Operator::new(&self.nodes[index])
    }
}

/// A client for the cluster admin routes of one node.
#[derive(Debug)]
pub struct Operator {
    node_id: u64,
    http: String,
    token: Option<String>,
}

impl Operator {
    pub(super) fn new(node: &Server) -> Operator {
        let token = node.options.env_var("WK_MANAGERTOKEN").map(str::to_owned);
        Operator { node_id: node.node_id(), http: node.own_http(), token }
    }

    fn call(&self, method: &str, path: &str, body: &str) -> HttpResponse {
        Api::new(&self.http).request(method, path, self.token.as_deref().map(|token| ("token", token)).as_slice(), body)
    }

    fn status(&self) -> Value {
        // Use another thread, because the API client owns a tokio runtime, which an async test must not drop.
        let get_status = || self.call("GET", "/cluster/status", "").json();
        std::thread::scope(|scope| scope.spawn(get_status).join().expect("the request thread panicked"))
    }

    pub(super) fn wait_until_healthy(&self) {
        wait_for("a healthy cluster", RECOVERY_TIMEOUT, || (self.status()["healthy"] == true).then_some(()));
    }

    /// Waits until this node no longer considers the node with the id `dead` to be the leader of any slot. Until then,
    /// it could forward a write to the dead node, and that write would have an unknown outcome. Does not wait for new
    /// leaders.
    pub(super) fn wait_until_node_down(&self, dead: u64) {
        wait_for("the node failure to be detected", RECOVERY_TIMEOUT, || {
            self.status()["slots"].as_array()?.iter().all(|slot| slot["leader_id"] != dead).then_some(())
        });
    }

    /// Transfers the leadership of all slots to this node. The node remains their leader until it stops.
    pub fn lead_all_slots(&self) {
        std::thread::scope(|scope| {
            for first in 0..TRANSFER_CONCURRENCY {
                scope.spawn(move || (first..SLOTS).step_by(TRANSFER_CONCURRENCY).for_each(|slot| self.lead_slot(slot)));
            }
        });
    }

    /// Transfers the leadership of the slot of `id`, a uid or a channel id, to this node until it stops.
    pub fn lead_slot_of(&self, id: &str) {
        self.lead_slot(crc32fast::hash(id.as_bytes()) as usize % SLOTS);
    }

    fn lead_slot(&self, slot: usize) {
        let body = json!({"slot": slot, "node_id": self.node_id}).to_string();
        // Retry, because a transfer is rejected while the node is catching up.
        wait_for("a slot transfer", RECOVERY_TIMEOUT, || {
            (self.call("POST", "/cluster/transfer", &body).status == 200).then_some(())
        });
    }
}
