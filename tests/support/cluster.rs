//! Several real servers that are one cluster.

use super::ports::Port;
use super::{Options, Server, wait_for};
use serde_json::Value;
use std::time::Duration;

/// What the nodes of all tests prove to each other.
pub const SECRET: &str = "a secret of this test";
const HEAL_MAX: Duration = Duration::from_secs(60);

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
        Cluster::by_list(3, options).launched()
    }

    /// Each node has the list of all. None runs yet.
    #[must_use]
    pub fn by_list(size: usize, options: &Options) -> Cluster {
        Cluster::new(size, |cluster, _| {
            let list: Vec<String> = (0..size).map(|n| format!("{}@{}", n + 1, cluster.peer_addr(n))).collect();
            options.clone().env("WK_CLUSTER_INITNODES", list.join(" "))
        })
    }

    /// The first node knows their number, the others its address. None runs yet.
    #[must_use]
    pub fn by_joining(size: usize, options: &Options) -> Cluster {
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
            let own = options(&cluster, index)
                .env("WK_CLUSTER_NODEID", (index + 1).to_string())
                .env("WK_CLUSTER_ADDR", cluster.peer_addr(index))
                .env("WK_CLUSTER_SECRET", SECRET);
            cluster.nodes.push(Server::new(own));
        }
        cluster
    }

    /// Three nodes in the guise of one server: see [`Server::service`].
    pub(super) fn behind_one(options: &Options) -> Server {
        let mut cluster = Cluster::by_list(3, options);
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
            if !node.runs() {
                node.spawn().expect("a process");
            }
        }
        self.nodes.iter_mut().for_each(|node| node.until_ready().expect("a node that serves"));
        for index in 0..self.nodes.len() {
            wait_for("a healthy cluster", HEAL_MAX, || (self.status(index)["healthy"] == true).then_some(()));
        }
    }

    /// GET /cluster/status at one node.
    #[must_use]
    pub fn status(&self, index: usize) -> Value {
        let node = &self.nodes[index];
        let token =
            node.options.env.iter().rfind(|(name, _)| name == "WK_MANAGERTOKEN").and_then(|(_, token)| token.to_str());
        let ask =
            || node.api().raw("GET", "/cluster/status", token.map(|token| ("token", token)).as_slice(), "").json();
        // The API's client has a runtime of its own, which an async test may not drop.
        std::thread::scope(|scope| scope.spawn(ask).join().expect("an answer"))
    }
}
