//! Executes one plan: creates the simulated hosts, injects the faults and runs the final checks.
//!
//! A plan runs one of two workloads: link testers (which replace the shards to test the links between nodes), or a
//! `sim` scenario. A scenario brings its own clients, faults and checks. They run in the simulator's `World`, which the
//! `Bridge` connects to the simulated hosts.

use super::bridge::{self, Bridge};
use super::link_tester::{LinkStats, check_links};
use super::node::{self, Host};
use super::plan::{FaultKind, Plan};
use super::recorder::TraceRecorder;
use super::store::lock;
use crate::sometimes::Coverage;
use madsim::net::NetSim;
use madsim::runtime::Handle;
use madsim::task::NodeId as MadsimNodeId;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tokio::time::{sleep, sleep_until, timeout};
use wukong_check::external::ExternalView;
use wukong_net::inbox::Control;

/// Maximum time to wait for a graceful shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(8);
/// Minimum delay between the exit of a process and its restart.
const RESTART_DELAY_MIN: Duration = Duration::from_millis(5);

/// The state of one run. It survives the crashes of simulated processes.
pub struct Cluster {
    /// The plan that is being executed.
    pub plan: Plan,
    /// Collects the trace hash and the violations.
    pub recorder: Arc<TraceRecorder>,
    /// One host per node, by node index.
    pub hosts: Vec<Host>,
    /// Counters shared by all link testers.
    pub link_stats: Arc<Mutex<LinkStats>>,
    /// Access to the scenario's `World`, or `None` if the plan has no scenario.
    pub bridge: Option<Arc<Bridge>>,
    /// The madsim ID of each host, by node index. Set once the hosts are created.
    madsim_ids: OnceLock<Vec<MadsimNodeId>>,
}

/// Result of one run.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    /// Hash of all recorded events. Two runs of the same plan must have the same hash.
    pub trace_hash: u64,
    /// Number of recorded events.
    pub events: u64,
    /// Simulated duration of the run.
    pub simulated: Duration,
    /// Descriptions of the violations. Empty if the run passed.
    pub violations: Vec<String>,
    /// Counters of the link testers. All zero in runs with real shards.
    pub link_stats: LinkStats,
    /// Number of process starts on all nodes.
    pub starts: u64,
    /// Number of messages with a successful SENDACK. Zero without a scenario.
    pub acked: u64,
    /// Number of checks that the oracles made. Zero without a scenario.
    pub checks: u64,
    /// Coverage counters. Empty without a scenario.
    pub coverage: Coverage,
    /// The behavior that clients observed, for comparison with `sim`. Empty without a scenario.
    pub external: ExternalView,
}

/// Runs `plan` to completion. Must be called in a dedicated madsim runtime. With `print`, prints every event.
pub async fn run_plan(plan: Plan, print: bool) -> Outcome {
    let (low, high) = plan.latency_us;
    NetSim::current().update_config(|c| c.send_latency = Duration::from_micros(low)..Duration::from_micros(high));
    let hosts = plan.shards_per_node.iter().zip(1..).map(|(shards, id)| Host::new(id, *shards)).collect();
    let cluster = Arc::new(Cluster {
        recorder: Arc::new(TraceRecorder::new(print)),
        hosts,
        link_stats: Arc::default(),
        bridge: plan.scenario.clone().map(Bridge::new),
        madsim_ids: OnceLock::new(),
        plan,
    });
    let create_host = |index: usize| {
        let host = &cluster.hosts[index];
        let node_cluster = cluster.clone();
        let init = move || node::run_process(node_cluster.clone(), index);
        Handle::current().create_node().name(format!("n{}", host.id)).ip(host.ip()).init(init).build().id()
    };
    let madsim_ids = (0..cluster.hosts.len()).map(create_host).collect();
    cluster.madsim_ids.set(madsim_ids).expect("madsim IDs are set only once");
    if let Some(bridge) = &cluster.bridge {
        return bridge::run_scenario(cluster.clone(), bridge.clone()).await;
    }
    let started = tokio::time::Instant::now();
    let mut fault_tasks = Vec::new();
    for fault in cluster.plan.faults.clone() {
        sleep_until(started + fault.at).await;
        let cluster = cluster.clone();
        fault_tasks.push(tokio::spawn(async move { cluster.run_fault(fault.kind, fault.duration).await }));
    }
    sleep_until(started + cluster.plan.active_duration).await;
    for task in fault_tasks {
        task.await.expect("fault task panicked");
    }
    cluster.recorder.record_message(format_args!("faults end"));
    check_links(&cluster).await;
    cluster.finish()
}

impl Cluster {
    /// Stops recording and returns the outcome. The fields that only a scenario provides are left empty.
    #[must_use]
    pub fn finish(&self) -> Outcome {
        let simulated = self.recorder.elapsed();
        let (trace_hash, events, violations) = self.recorder.finish();
        let starts = self.hosts.iter().map(|s| s.disk.incarnation.load(Ordering::Relaxed)).sum();
        let link_stats = *lock(&self.link_stats);
        Outcome { trace_hash, events, simulated, violations, link_stats, starts, ..Outcome::default() }
    }

    /// Returns the madsim ID of the host with index `node`.
    pub fn madsim_id(&self, node: usize) -> MadsimNodeId {
        self.madsim_ids.get().expect("hosts have been created")[node]
    }

    /// Injects a fault and ends it after `duration`.
    async fn run_fault(&self, kind: FaultKind, duration: Duration) {
        self.recorder.record_message(format_args!("fault {kind:?} for {duration:?}"));
        let handle = Handle::current();
        let net = NetSim::current();
        match kind {
            FaultKind::Kill { node } => self.restart(node, duration).await,
            FaultKind::Shutdown { node } => {
                self.shutdown(node).await;
                self.restart(node, duration).await;
            }
            FaultKind::Pause { node } => {
                handle.pause(self.madsim_id(node));
                sleep(duration).await;
                handle.resume(self.madsim_id(node));
            }
            FaultKind::Partition { from, to } => {
                net.clog_link(self.madsim_id(from), self.madsim_id(to));
                sleep(duration).await;
                net.unclog_link(self.madsim_id(from), self.madsim_id(to));
            }
            FaultKind::Isolate { node } => {
                net.clog_node(self.madsim_id(node));
                sleep(duration).await;
                net.unclog_node(self.madsim_id(node));
            }
        }
        self.recorder.record_message(format_args!("end of {kind:?}"));
    }

    /// Kills the process of `node` and starts a new process after `downtime`. Does nothing if the node is already down.
    async fn restart(&self, node: usize, downtime: Duration) {
        let host = &self.hosts[node];
        let Some(process) = lock(&host.process).take() else { return };
        self.recorder.record_message(format_args!("n{}.{} ends", host.id, process.incarnation));
        Handle::current().kill(self.madsim_id(node));
        sleep(downtime.max(RESTART_DELAY_MIN)).await;
        Handle::current().restart(self.madsim_id(node));
    }

    /// Sends a control message to every shard of `node`. Does nothing if the node is down.
    pub fn send_control(&self, node: usize, make_control: impl Fn() -> Control) {
        if let Some(process) = &*lock(&self.hosts[node].process) {
            process.inboxes.iter().for_each(|inbox| inbox.push_control(make_control()));
        }
    }

    /// Shuts down `node` gracefully, as the `wukongim` binary does, and waits at most `SHUTDOWN_TIMEOUT` for its shards
    /// to stop.
    async fn shutdown(&self, node: usize) {
        let Some(process) = lock(&self.hosts[node].process).clone() else { return };
        self.send_control(node, || Control::Shutdown);
        let all_stopped = async {
            for mut state in process.states {
                // An error means that the reactor has exited, which also counts as stopped.
                let _ = state.wait_for(|s| s.stopped).await;
            }
        };
        let _ = timeout(SHUTDOWN_TIMEOUT, all_stopped).await;
    }
}
