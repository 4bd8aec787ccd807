//! Takes a cluster from one node to three, to five and back to three, and then replaces each of its disks. The tests
//! that use this scenario provide the load and check the messages.

use super::backup::run;
use super::{Cluster, Options, Server, wait_for};
use serde_json::Value;
use std::process::Command;
use std::time::Duration;
use wukong_client::blocking::Api;

/// Number of nodes at the largest size.
const NODES_MAX: usize = 5;
/// Number of nodes at the end. They are the first ones.
const NODES_LEFT: usize = 3;
/// Time within which a step must finish. Only a failing test reaches it.
const STEP_TIMEOUT: Duration = Duration::from_secs(300);
/// The number of the cluster slot.
const CLUSTER_SLOT: u64 = 64;

/// One change of the cluster.
#[derive(Clone, Copy, Debug)]
pub enum ResizeStep {
    /// Nodes join until the cluster has this size.
    Grow(usize),
    /// The last two nodes are removed.
    Shrink,
    /// The node at this index loses its disk and gets an empty one.
    ReplaceDisk(usize),
}

/// The steps of the scenario, in order.
pub const RESIZE_STEPS: [ResizeStep; 6] = [
    ResizeStep::Grow(3),
    ResizeStep::Grow(NODES_MAX),
    ResizeStep::Shrink,
    ResizeStep::ReplaceDisk(0),
    ResizeStep::ReplaceDisk(1),
    ResizeStep::ReplaceDisk(2),
];

/// Performs the steps on a cluster.
#[derive(Debug)]
pub struct Resizer {
    /// The servers that are not nodes of the cluster at present, in id order. They keep their ports reserved.
    pub spare: Vec<Server>,
    /// Whether each step kills nodes while slots are moving.
    pub with_kills: bool,
}

/// Runs `wukongim cluster ARGS` against `server`, and asserts that it succeeds.
#[track_caller]
pub fn run_cluster_ok(server: &Server, args: &str) {
    let mut command = Command::new(crate::server_binary());
    run(command.args(["cluster", "--http", &server.http()]).args(args.split(' ')).env_clear(), 0);
}

/// Waits until `server` reports a healthy cluster of `size` nodes.
#[track_caller]
pub fn wait_for_size(server: &Server, size: usize) {
    run_cluster_ok(server, &format!("status --wait --nodes {size} --timeout {}s", STEP_TIMEOUT.as_secs()));
}

/// Returns the status that `server` reports, or null if it has none at present.
#[must_use]
pub fn try_status(server: &Server) -> Value {
    let body = Api::new(&server.http()).get("/cluster/status").unwrap_or_default();
    serde_json::from_str(&body).unwrap_or_default()
}

/// Returns a move in `status` of a slot that has channels, or `None` if there is none.
#[must_use]
pub fn find_move(status: &Value) -> Option<&Value> {
    status["moves"].as_array()?.iter().find(|slot_move| slot_move["slot"] != CLUSTER_SLOT)
}

impl Resizer {
    /// Creates a cluster of one node and its four spare servers, without starting them.
    #[must_use]
    pub fn new(options: &Options, with_kills: bool) -> (Cluster, Resizer) {
        let mut cluster = Cluster::new(NODES_MAX, |cluster, index| match index {
            0 => options.clone(),
            _ => options.clone().arg(format!("--join={}", cluster.peer_addr(0))),
        });
        cluster.nodes[0].init();
        let spare = cluster.nodes.split_off(1);
        (cluster, Resizer { spare, with_kills })
    }

    /// Performs `step`, and waits until the cluster is healthy.
    ///
    /// # Panics
    /// Panics if a command fails, or if the step does not finish in time.
    pub fn run(&mut self, cluster: &mut Cluster, step: ResizeStep) {
        let (size, observer) = match step {
            ResizeStep::Grow(size) => {
                for mut node in self.spare.drain(..size - cluster.nodes.len()) {
                    node.spawn().expect("failed to spawn the server");
                    cluster.nodes.push(node);
                }
                (size, 0)
            }
            ResizeStep::Shrink => {
                run_cluster_ok(&cluster.nodes[0], "remove 4 5");
                (NODES_LEFT, 0)
            }
            ResizeStep::ReplaceDisk(index) => {
                let observer = (index + 1) % NODES_LEFT;
                replace_disk(cluster, index, observer);
                (NODES_LEFT, observer)
            }
        };
        if self.with_kills {
            kill_during_moves(cluster, observer, size);
        }
        wait_for_size(&cluster.nodes[observer], size);
        for mut node in cluster.nodes.split_off(size) {
            assert_eq!(node.wait_exit().code(), Some(1), "a removed node must exit");
            self.spare.push(node);
        }
        cluster.launch();
    }
}

/// Kills the node at `index` and starts it with an empty disk. The node at `observer` retires the old store.
fn replace_disk(cluster: &mut Cluster, index: usize, observer: usize) {
    let join_option = format!("--join={}", cluster.peer_addr(observer));
    let node = &mut cluster.nodes[index];
    node.wipe();
    node.options.args.retain(|arg| !arg.to_string_lossy().starts_with("--join="));
    node.options.args.push(join_option.into());
    node.spawn().expect("failed to spawn the server");
    node.wait_for_log(&format!("wukongim cluster replace {}", index + 1));
    run_cluster_ok(&cluster.nodes[observer], &format!("replace {}", index + 1));
}

/// Kills and restarts the node that gets a replica of a moving slot. Then does the same to the leader of a moving slot,
/// unless the cluster has become healthy with `size` nodes.
fn kill_during_moves(cluster: &mut Cluster, observer: usize, size: usize) {
    for is_first in [true, false] {
        let victim = wait_for("a moving slot", STEP_TIMEOUT, || {
            let status = try_status(&cluster.nodes[observer]);
            if status["healthy"] == true && status["nodes"].as_array()?.len() == size {
                assert!(!is_first, "the moves finished before a node was killed");
                return Some(None);
            }
            let slot_move = find_move(&status)?;
            let leader = &status["slots"][slot_move["slot"].as_u64()? as usize]["leader_id"];
            let (from, to) = (slot_move["from"].as_array()?, slot_move["to"].as_array()?);
            // If a disk was replaced, both lists are equal, and the replica goes to the node before the observer.
            let replaced = (observer + NODES_LEFT - 1) % NODES_LEFT + 1;
            let destination = to.iter().find(|id| !from.contains(id)).map_or(Some(replaced as u64), Value::as_u64);
            let id = if is_first { destination } else { leader.as_u64() };
            id?.checked_sub(1).map(Some)
        });
        let Some(index) = victim else { return };
        println!("kill -9 of node {} during a move", index + 1);
        let node = &mut cluster.nodes[index as usize];
        node.kill9();
        node.spawn().expect("failed to spawn the server");
    }
}
