//! Simulates a *deployment*: hosts with data directories, an operator and a backend (`sim-runtime deploy`).
//!
//! The nodes run the production bootstrap, links, node RPCs, retention and sweep of files, with real shards. Their
//! `IDENTITY` and marker files are real too, in a temporary directory. The operator creates a cluster (`formation.rs`)
//! and then runs a few procedures (`procedures.rs`, `copies.rs`), during which `faults.rs` injects faults.
//!
//! | Label | Check |
//! |---|---|
//! | `ONE-CLUSTER`, `PROMISE`, `TOPOLOGY` | The files of all hosts agree (`identities.rs`). |
//! | `ONE-PROCESS` | Two processes with the same store are never both ready. |
//! | `ADMISSION` | A node with wrong options or a wrong directory does not serve. |
//! | `EXIT` | A process exits only with an error that the operator has caused. |
//! | `LEVEL` | A cluster without earlier data has the highest feature level. |
//! | `RPC` | A node RPC is handled by the store that it is meant for. |
//! | `KEPT` | No acknowledged message, list entry or file is missing, unless it had to be deleted (`backend.rs`). |
//! | `PROGRESS` | Each procedure ends, and the maintenance jobs delete all that they must. |

mod backend;
pub mod cli;
mod copies;
mod expected;
mod faults;
mod formation;
mod host;
mod identities;
mod options;
mod procedures;
mod process;

use super::cluster::Outcome;
use super::recorder::TraceRecorder;
use super::store::lock;
use crate::sometimes::Coverage;
use anyhow::{Result, bail};
use expected::ExpectedData;
use formation::Formation;
use host::Host;
use identities::Identities;
use madsim::net::NetSim;
use madsim::runtime::{Handle, NodeHandle};
use procedures::{Operator, Procedure};
use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use wukong_check::rng::Rng;

/// The clock of madsim starts in 2022, and a data directory treats such an early time as an unset clock.
const CLOCK_ADVANCE: Duration = Duration::from_secs(5 * 365 * 24 * 3_600);
/// Time limit for each wait of the operator. It includes the faults, which end after at most 12 s.
const WAIT_MAX: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The choices that shape a run. All further choices are drawn during the run.
#[derive(Debug)]
struct DeploymentPlan {
    formation: Formation,
    procedures: Vec<Procedure>,
    /// The number of slots. A few suffice, and each one costs CPU time.
    slots: u16,
    /// Whether the nodes have host names instead of IP addresses in their options.
    uses_names: bool,
    /// Minimum and maximum one-way network latency, in microseconds.
    latency_us: (u64, u64),
}

impl DeploymentPlan {
    /// Consecutive seeds rotate through the formations and the first procedures, so a short sweep has all of them.
    fn generate(seed: u64) -> Self {
        let mut rng = Rng::fork(seed, "deployment plan", 0);
        let rotate = |count: usize| (seed % count as u64) as usize;
        let first = Procedure::ALL[rotate(Procedure::ALL.len())];
        let formation = if first.needs_single_node() {
            *rng.pick(&Formation::SINGLE_NODE)
        } else {
            Formation::ALL[rotate(Formation::ALL.len())]
        };
        let further = Vec::from_iter(Procedure::ALL.into_iter().filter(|procedure| !procedure.needs_single_node()));
        let mut procedures = vec![first];
        while procedures.len() < 3 && rng.chance(300) {
            procedures.push(*rng.pick(&further));
        }
        Self {
            formation,
            procedures,
            slots: rng.between(1, 4) as u16,
            uses_names: !formation.needs_ip_addrs() && rng.chance(300),
            latency_us: *rng.pick(&[(10, 50), (100, 1_000), (1_000, 10_000), (100, 60_000)]),
        }
    }
}

/// The state of one run. It survives the crashes of simulated processes.
struct Deployment {
    plan: DeploymentPlan,
    recorder: Arc<TraceRecorder>,
    /// The directory that holds the data directories.
    root: PathBuf,
    /// The simulated host of the operator and the backend, which never fails.
    outside: NodeHandle,
    hosts: Mutex<Vec<Arc<Host>>>,
    identities: Mutex<Identities>,
    expected: Mutex<ExpectedData>,
    rng: Mutex<Rng>,
    coverage: Mutex<Coverage>,
}

/// Runs the deployment of `seed`. Must be called in a dedicated madsim runtime. `root` must be an empty directory.
async fn run_deployment(seed: u64, root: PathBuf, print: bool) -> Outcome {
    sleep(CLOCK_ADVANCE).await;
    let plan = DeploymentPlan::generate(seed);
    let (low, high) = plan.latency_us;
    NetSim::current().update_config(|c| c.send_latency = Duration::from_micros(low)..Duration::from_micros(high));
    let deployment = Arc::new(Deployment {
        plan,
        recorder: Arc::new(TraceRecorder::new(false).with_printed_messages(print)),
        root,
        outside: Handle::current().create_node().name("outside").build(),
        hosts: Mutex::default(),
        identities: Mutex::default(),
        expected: Mutex::default(),
        rng: Mutex::new(Rng::fork(seed, "deployment", 0)),
        coverage: Mutex::default(),
    });
    deployment.log(format_args!("{:?}", deployment.plan));
    if let Err(error) = operate(&deployment).await
        && !deployment.recorder.has_violation()
    {
        deployment.recorder.report_violation(format!("PROGRESS {error}; {}", deployment.describe_hosts()));
    }
    let simulated = deployment.recorder.elapsed();
    let (trace_hash, events, violations) = deployment.recorder.finish();
    // The tasks of the processes refer to the deployment, which would otherwise never be freed.
    for host in deployment.hosts() {
        deployment.stop(&host).await;
    }
    let coverage = lock(&deployment.coverage).clone();
    let acked = lock(&deployment.expected).acked_count();
    let starts = coverage.count("process started");
    Outcome { trace_hash, events, simulated, violations, starts, acked, coverage, ..Outcome::default() }
}

async fn operate(deployment: &Arc<Deployment>) -> Result<()> {
    let mut operator = Operator::new(deployment.clone());
    operator.form_cluster(deployment.plan.formation).await?;
    let backend = backend::start(deployment).await?;
    for procedure in &deployment.plan.procedures {
        operator.run(*procedure).await?;
    }
    backend.finish().await
}

impl Deployment {
    fn hosts(&self) -> Vec<Arc<Host>> {
        lock(&self.hosts).clone()
    }

    /// Returns a random number from `low` to `high`, inclusive.
    fn between(&self, low: u64, high: u64) -> u64 {
        lock(&self.rng).between(low, high)
    }

    fn chance(&self, per_mille: u32) -> bool {
        lock(&self.rng).chance(per_mille)
    }

    fn pick<T: Clone>(&self, items: &[T]) -> T {
        lock(&self.rng).pick(items).clone()
    }

    async fn sleep_ms(&self, low: u64, high: u64) {
        sleep(Duration::from_millis(self.between(low, high))).await;
    }

    fn count(&self, name: &'static str) {
        lock(&self.coverage).hit(name);
    }

    /// Records an event. The temporary directory differs between two runs of a seed, so its path is removed.
    fn log(&self, message: fmt::Arguments<'_>) {
        let message = message.to_string().replace(&*self.root.to_string_lossy(), "");
        self.recorder.record_message(format_args!("{message}"));
    }

    /// Waits until `condition` holds. `goal` completes the sentence "waited for".
    async fn wait_for(&self, goal: &str, mut condition: impl FnMut() -> bool) -> Result<()> {
        let started = Instant::now();
        loop {
            self.check_ready_processes();
            if condition() {
                return Ok(());
            }
            self.check_deadline(started, goal)?;
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Repeats `attempt` until it returns a value.
    async fn retry<T>(&self, goal: &str, mut attempt: impl AsyncFnMut() -> Option<T>) -> Result<T> {
        let started = Instant::now();
        loop {
            if let Some(value) = attempt().await {
                return Ok(value);
            }
            self.check_deadline(started, goal)?;
            self.sleep_ms(100, 600).await;
        }
    }

    /// Fails if a wait has exceeded its limit, or if a violation has made it pointless.
    fn check_deadline(&self, started: Instant, goal: &str) -> Result<()> {
        if started.elapsed() > WAIT_MAX || self.recorder.has_violation() {
            bail!("waited {} s for {goal}", started.elapsed().as_secs());
        }
        Ok(())
    }
}
