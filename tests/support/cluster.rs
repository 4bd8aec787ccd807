//! Several real servers that are one cluster.

use super::ports::Port;
use super::{Api, HttpResponse, Options, Server, Victim, wait_for};
use serde_json::{Value, json};
use std::time::Duration;

/// What the nodes of all tests prove to each other.
pub const SECRET: &str = "a secret of this test";
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
const SLOTS: usize = 64;
const TRANSFER_CONCURRENCY: usize = 16;

/// Nodes with the ids 1, 2, 3 and so on, in this order. They end with their owner.
#[derive(Debug)]
pub struct Cluster {
    pub nodes: Vec<Server>,
    ports: Vec<Port>,
}

impl Cluster {
    /// Three nodes that serve, each with these options.
    #[must_use]
    pub fn start(options: &Options) -> Cluster {
        Cluster::with_node_list(3, options).launched()
    }

    /// Each node has the list of all. None runs yet.
    #[must_use]
    pub fn with_node_list(size: usize, options: &Options) -> Cluster {
        Cluster::new(size, |cluster, _| {
            let list: Vec<String> = (0..size).map(|n| format!("{}@{}", n + 1, cluster.peer_addr(n))).collect();
            options.clone().env("WK_CLUSTER_INITNODES", list.join(" "))
        })
    }

    /// The first node knows their number, the others its address. None runs yet.
    #[must_use]
    pub fn with_join(size: usize, options: &Options) -> Cluster {
        Cluster::new(size, |cluster, index| match index {
            0 => options.clone().arg(format!("--nodes={size}")),
            _ => options.clone().arg("--join").arg(cluster.peer_addr(0)),
        })
    }

    /// Each node has the options that are made for its index, which must say how it finds the others. None runs yet.
    #[must_use]
    pub fn new(size: usize, options: impl Fn(&Cluster, usize) -> Options) -> Cluster {
        let mut cluster = Cluster { nodes: Vec::new(), ports: (0..size).map(|_| Port::claim()).collect() };
        for index in 0..size {
            let node_options = options(&cluster, index)
                .env("WK_CLUSTER_NODEID", (index + 1).to_string())
                .env("WK_CLUSTER_ADDR", cluster.peer_addr(index))
                .env("WK_CLUSTER_SECRET", SECRET);
            cluster.nodes.push(Server::new(node_options));
        }
        cluster
    }

    /// Three nodes in the guise of one server: see [`Server::service`].
    pub(super) fn start_as_server(options: &Options, with_victim: bool) -> Server {
        let mut cluster = Cluster::with_node_list(3, options);
        let front = &cluster.nodes[0];
        let routes = Options::default()
            .env("WK_EXTERNAL_TCPADDR", front.tcp())
            .env("WK_EXTERNAL_WSADDR", format!("ws://{}", front.ws()));
        for node in &mut cluster.nodes {
            // In front, so that a test's own settings win.
            node.options.env.splice(..0, routes.env.clone());
        }
        cluster.launch();
        let mut front = cluster.nodes.remove(0);
        if with_victim {
            front.victim = Victim::new(cluster.nodes.remove(1), [Operator::new(&front), cluster.operator(0)]);
        }
        front.others = Some(cluster);
        front
    }

    /// Where the other nodes reach one.
    #[must_use]
    pub fn peer_addr(&self, index: usize) -> String {
        format!("127.0.0.1:{}", self.ports[index].number())
    }

    /// See [`Self::launch`].
    #[must_use]
    pub fn launched(mut self) -> Cluster {
        self.launch();
        self
    }

    /// Starts the nodes that do not run, and waits until each sees all nodes ready and all slots led.
    ///
    /// # Panics
    /// That does not come about.
    pub fn launch(&mut self) {
        for node in &mut self.nodes {
            if !node.is_running() {
                node.spawn().expect("a process");
            }
        }
        self.nodes.iter_mut().for_each(|node| node.wait_until_ready().expect("a node that serves"));
        self.nodes.iter().for_each(|node| Operator::new(node).wait_until_healthy());
    }

    /// GET /cluster/status at one node.
    #[must_use]
    pub fn status(&self, index: usize) -> Value {
        self.operator(index).status()
    }

    #[must_use]
    pub fn operator(&self, index: usize) -> Operator {
        Operator::new(&self.nodes[index])
    }
}

/// What an operator does at one node.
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
        // The API's client has a runtime of its own, which an async test may not drop.
        let get_status = || self.call("GET", "/cluster/status", "").json();
        std::thread::scope(|scope| scope.spawn(get_status).join().expect("an answer"))
    }

    pub(super) fn wait_until_healthy(&self) {
        wait_for("a healthy cluster", RECOVERY_TIMEOUT, || (self.status()["healthy"] == true).then_some(()));
    }

    /// Waits until this node forwards nothing to a dead one, which would leave the outcome of a write unknown. Not for new leaders.
    pub(super) fn wait_until_node_down(&self, dead: u64) {
        wait_for("a death to be noticed", RECOVERY_TIMEOUT, || {
            self.status()["slots"].as_array()?.iter().all(|slot| slot["leader_id"] != dead).then_some(())
        });
    }

    /// This node leads everything from now on, until it ends.
    pub fn lead_all_slots(&self) {
        let transfer = |slot: usize| {
            let body = json!({"slot": slot, "node_id": self.node_id}).to_string();
            // It is refused while the node catches up.
            wait_for("a slot", RECOVERY_TIMEOUT, || {
                (self.call("POST", "/cluster/transfer", &body).status == 200).then_some(())
            });
        };
        std::thread::scope(|scope| {
            for first in 0..TRANSFER_CONCURRENCY {
                scope.spawn(move || (first..SLOTS).step_by(TRANSFER_CONCURRENCY).for_each(transfer));
            }
        });
    }
}
