//! Steps of scripted cluster tests that wait for their result: logins, calls, and the changes that an operator makes
//! through the controller.

use crate::clients::Clients;
use crate::cluster::{Cluster, TICK, replica};
use crate::node::SECOND;
use wukong_core::Input;
use wukong_core::api::{ApiRequest, ApiResponse, ChangeCluster, ChangeError, ChangeResponse, ClusterChange};
use wukong_core::ids::{CallId, NodeId, SlotId, StoreId};
use wukong_core::raft::config::Replica;
use wukong_core::state_machine::StateMachine;
use wukong_core::status::{ClusterReport, SlotReport};
use wukong_core::store::MemoryStore;
use wukong_core::store::topology::Topology;
use wukong_proto::ReasonCode;

/// Returns the ids of the nodes with these indexes.
pub fn node_ids(nodes: &[usize]) -> Vec<NodeId> {
    nodes.iter().map(|n| replica(*n).node).collect()
}

/// Advances time until `poll` returns a value. Panics after 12 s of simulated time.
pub fn wait_until<T>(c: &mut Cluster<Clients>, mut poll: impl FnMut(&mut Cluster<Clients>) -> Option<T>) -> T {
    for _ in 0..12 * SECOND / TICK {
        c.run_until_idle();
        if let Some(value) = poll(c) {
            return value;
        }
        c.advance(TICK);
    }
    panic!("condition not met within 12 s of simulated time");
}

/// Starts all calls at once and waits for their responses, which are returned in completion order.
pub fn call_all(c: &mut Cluster<Clients>, node_index: usize, requests: Vec<ApiRequest>) -> Vec<ApiResponse> {
    let request_count = requests.len();
    for (number, request) in (1..).zip(requests) {
        c.node(node_index).feed(0, Input::Call { call: CallId(number), request });
    }
    wait_until(c, |c| {
        (c.node(node_index).responses.len() == request_count).then(|| std::mem::take(&mut c.node(node_index).responses))
    })
}

impl Cluster<Clients> {
    /// Logs in and waits for a successful CONNACK.
    pub fn log_in(&mut self, n: usize, conn: u64, uid: &str) {
        self.node(n).connect(0, conn, uid, "dev");
        for _ in 0..1_000 {
            self.run_until_idle();
            if let [wukong_proto::Frame::ConnAck(ack)] = &self.node(n).take_frames(conn)[..] {
                return assert_eq!(ack.reason, ReasonCode::SUCCESS);
            }
            self.advance(TICK);
        }
        panic!("{uid}: timed out waiting for the CONNACK");
    }

    /// Sends a message with `msg_no` as its payload and waits for the SENDACK. Returns (reason, seq, message id).
    pub fn send_acked(&mut self, node_index: usize, conn: u64, to: &str, msg_no: &str) -> (ReasonCode, u64, i64) {
        self.node(node_index).send(conn, to, msg_no, msg_no);
        for _ in 0..2_400 {
            self.run_until_idle();
            if let Some(ack) = self.node(node_index).take_acks(conn).first() {
                return *ack;
            }
            self.advance(TICK);
        }
        panic!("{msg_no}: timed out waiting for the SENDACK");
    }

    /// Returns the report of the newest leader of `slot`, or `None` if no running node leads it.
    pub fn slot_report(&self, slot: SlotId) -> Option<SlotReport> {
        let shards = self.nodes.iter().flatten().flat_map(|node| node.shards.iter().flatten());
        shards.flat_map(StateMachine::slot_reports).filter(|report| report.slot == slot).max_by_key(|r| r.epoch)
    }

    /// Returns the status of the cluster slot on the running node that has the newest topology.
    pub fn newest_cluster_report(&self) -> ClusterReport {
        let shards = self.nodes.iter().flatten().flat_map(|node| node.shards.iter().flatten());
        let reports = shards.filter_map(|shard| shard.view().cluster());
        reports.max_by_key(|report| report.topology.version).expect("a node must be running")
    }

    /// Advances time until `is_done` returns `true`. Panics after `seconds` of simulated time.
    #[track_caller]
    pub fn wait_for(&mut self, seconds: u64, mut is_done: impl FnMut(&mut Self) -> bool) {
        let deadline = self.time + seconds * SECOND;
        while !is_done(self) {
            assert!(self.time < deadline, "condition not met within {seconds} s: {:?}", self.slot_report(SlotId(0)));
            self.advance(TICK);
        }
    }

    /// Requests `change` from the controller, and returns the resulting topology. Panics if the change is rejected.
    /// Each node must have one shard.
    #[track_caller]
    pub fn change(&mut self, change: &ClusterChange) -> Topology {
        for n in (0..self.nodes.len()).cycle().take(100) {
            if self.nodes[n].is_none() {
                continue;
            }
            let request = ChangeCluster { change: change.clone(), dry_run: false };
            match call_all(self, n, vec![request.into()]).remove(0) {
                ApiResponse::ClusterChanged(response) => match *response {
                    ChangeResponse::Accepted { topology, .. } => return *topology,
                    ChangeResponse::Rejected(ChangeError::NotController(_)) => self.advance(SECOND / 20),
                    ChangeResponse::Rejected(error) => panic!("{change:?}: {error}"),
                    ChangeResponse::Upgraded { .. } => return self.newest_cluster_report().topology,
                },
                _ => self.advance(SECOND / 20),
            }
        }
        panic!("{change:?}: no controller has responded");
    }

    /// Starts moving the replica of `slot` from node `from` to node `to`.
    #[track_caller]
    pub fn start_move(&mut self, slot: SlotId, from: usize, to: usize) {
        self.change(&ClusterChange::Move { slot, from: replica(from).node, to: replica(to).node });
    }

    /// Returns whether the leader of `slot` reports exactly these voters, and no move.
    pub fn has_voters(&self, slot: SlotId, voters: &[usize]) -> bool {
        self.slot_report(slot).is_some_and(|report| report.voters == node_ids(voters) && report.replica_move.is_none())
    }

    /// Waits until `slot` has `voters`, all of them are in sync, and all former replicas are deleted.
    #[track_caller]
    pub fn finish_moves(&mut self, slot: SlotId, voters: &[usize]) {
        self.wait_for(40, |c| {
            c.has_voters(slot, voters)
                && c.slot_report(slot).is_some_and(|report| report.out_of_sync.is_empty())
                && !c.newest_cluster_report().topology.has_unfinished_work()
        });
    }

    /// Gives the stopped node `n` an empty disk with a new store id.
    pub fn wipe(&mut self, n: usize) {
        // The ids up to 7 are those that `replica` assigns.
        let last_id = self.stores.iter().map(|store| store.0).fold(7, u128::max);
        self.disks[n] = MemoryStore::default();
        self.stores[n] = StoreId(last_id + 1);
    }

    /// Admits the empty store of node `n` and starts the node. It is either wiped, or the first node that the cluster
    /// does not have yet.
    pub fn join(&mut self, n: usize) {
        if n == self.nodes.len() {
            self.nodes.push(None);
            self.disks.push(MemoryStore::default());
            self.stores.push(replica(n).store);
            self.topologies.push(None);
            self.incarnations.push(0);
        }
        let store = Replica { store: self.stores[n], ..replica(n) };
        let topology = self.change(&ClusterChange::Join { replica: store, addr: format!("n{n}"), zone: String::new() });
        let record = topology.node(store.node).expect("the node must be admitted");
        // `start` increments the incarnation.
        self.incarnations[n] = record.incarnation_min.0 - 1;
        self.topologies[n] = Some(topology);
        // The runtime opens a link only when both nodes know of the admission.
        self.advance(SECOND);
        self.start(n);
    }
}
