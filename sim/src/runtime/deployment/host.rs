//! A simulated host: its data directory, and a service manager that restarts its process.

use super::Deployment;
use super::options::NodeOptions;
use super::process::{self, Process};
use crate::disk::Disk;
use crate::runtime::node::PEER_PORT;
use crate::runtime::store::{HostDisk, lock};
use madsim::net::NetSim;
use madsim::runtime::Handle;
use madsim::task::NodeId as MadsimNodeId;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use std::{fmt, fs};
use tokio::sync::watch;
use wukong_dir::dir::{DB_DIR, RESTORE_FORMAT, RESTORED_FILE};
use wukong_dir::file;

/// The text of the error with which a write fails after [`Host::block_write`].
const BLOCKED_WRITE_ERROR: &str = "Is a directory";

/// A host with one data directory.
pub(super) struct Host {
    /// The number of the host, starting at 1.
    pub number: u8,
    /// The address of the peer port, as the operator writes it.
    pub addr: String,
    pub madsim_id: MadsimNodeId,
    pub dir: PathBuf,
    /// The rows of the database. The directory `db` exists as in production, but is empty.
    pub disk: Arc<HostDisk>,
    /// The reason for which a starting process waits.
    pub status: watch::Sender<String>,
    state: Mutex<HostState>,
}

/// The service of a host, and the behavior that the operator expects of it.
#[derive(Default)]
pub(super) struct HostState {
    /// The options of the service, or `None` while it is stopped.
    pub options: Option<NodeOptions>,
    /// The process, once it has started its shards.
    pub process: Option<Process>,
    /// The errors with which processes have exited since the operator started the service.
    pub exits: Vec<String>,
    /// A process may exit only with an error that contains one of these texts.
    pub allowed_exits: Vec<&'static str>,
    pub restriction: Restriction,
    /// Increases whenever a process ends, which cancels the restart that was scheduled before.
    generation: u64,
}

/// The limit on how far the processes of a host may get.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Restriction {
    #[default]
    None,
    /// No process may start its shards.
    NoShards,
    /// A process may start its shards, but must not become ready.
    NotReady,
    /// The operator has created another cluster here. The backend does not use it.
    OtherCluster,
}

/// A copy of a data directory.
pub(super) struct DirCopy {
    files: BTreeMap<OsString, Vec<u8>>,
    /// The durable rows, or `None` if the directory has no database.
    disk: Option<Disk>,
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "h{}", self.number)
    }
}

const fn host_ip(number: u8) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(10, 0, 0, number))
}

impl Host {
    pub fn state(&self) -> MutexGuard<'_, HostState> {
        lock(&self.state)
    }

    pub const fn peer_socket(&self) -> SocketAddr {
        SocketAddr::new(host_ip(self.number), PEER_PORT)
    }

    pub fn has_name(&self) -> bool {
        self.addr != self.peer_socket().to_string()
    }

    pub fn options(&self) -> NodeOptions {
        self.state().options.clone().expect("the service is started")
    }

    pub fn process(&self) -> Option<Process> {
        self.state().process.clone()
    }

    pub fn is_ready(&self) -> bool {
        self.state().process.as_ref().is_some_and(Process::is_ready)
    }

    /// Returns the number of exits whose error contains one of `texts`.
    pub fn count_exits(&self, texts: &[&str]) -> usize {
        self.state().exits.iter().filter(|error| texts.iter().any(|text| error.contains(text))).count()
    }

    /// Runs `task` as part of the current process. Returns `None` if the process ends first.
    pub async fn run<T: Send + 'static>(&self, task: impl Future<Output = T> + Send + 'static) -> Option<T> {
        Handle::current().get_node(self.madsim_id)?.spawn(task).await.ok()
    }

    /// Makes the next write of the file `name` fail, by occupying the name of its temporary file. A starting process
    /// then exits, which has the same effect as a crash just before that write.
    pub fn block_write(&self, name: &str) {
        fs::create_dir_all(self.dir.join(format!("{name}.tmp"))).expect("the directory is writable");
    }

    pub fn unblock_writes(&self) {
        for path in self.entries().filter(|path| path.extension().is_some_and(|extension| extension == "tmp")) {
            fs::remove_dir(path).expect("only `block_write` leaves temporary files");
        }
    }

    fn entries(&self) -> impl Iterator<Item = PathBuf> + use<> {
        fs::read_dir(&self.dir).expect("the directory exists").flatten().map(|entry| entry.path())
    }

    /// Returns a snapshot of the data directory. The process may be running.
    pub fn copy_dir(&self) -> DirCopy {
        let read = |path: PathBuf| Some((path.file_name()?.to_owned(), fs::read(&path).ok()?));
        let mut disk = self.dir.join(DB_DIR).exists().then(|| lock(&self.disk.contents).clone());
        disk.iter_mut().for_each(|disk| disk.crash(0));
        DirCopy { files: self.entries().filter_map(read).collect(), disk }
    }

    /// Empties the data directory. The service must be stopped.
    pub fn wipe(&self) {
        fs::remove_dir_all(&self.dir).and_then(|()| fs::create_dir(&self.dir)).expect("the directory is writable");
    }

    /// Replaces the data directory with `copy`. The service must be stopped.
    pub fn put_dir(&self, copy: &DirCopy) {
        self.wipe();
        for (name, bytes) in &copy.files {
            fs::write(self.dir.join(name), bytes).expect("the directory is writable");
        }
        if let Some(disk) = &copy.disk {
            self.create_database();
            *lock(&self.disk.contents) = disk.clone();
        }
    }

    pub fn create_database(&self) {
        fs::create_dir(self.dir.join(DB_DIR)).expect("the directory has no database");
        *lock(&self.disk.contents) = Disk::default();
    }

    /// Replaces the data directory with a restore of the empty backup `name`. The service must be stopped.
    pub fn restore(&self, name: &str) {
        self.wipe();
        self.create_database();
        let marker = file::append_checksum(&format!("{name}, {RESTORE_FORMAT}\n"));
        fs::write(self.dir.join(RESTORED_FILE), marker).expect("the directory is writable");
    }
}

impl Deployment {
    /// Creates a host with an empty data directory.
    pub(super) fn add_host(&self) -> Arc<Host> {
        let mut hosts = lock(&self.hosts);
        let number = hosts.len() as u8 + 1;
        let name = format!("h{number}");
        let ip = host_ip(number);
        NetSim::current().add_dns_record(&name, ip);
        let dir = self.root.join(&name);
        fs::create_dir(&dir).expect("the directory is writable");
        let addr = if self.plan.uses_names { format!("{name}:{PEER_PORT}") } else { format!("{ip}:{PEER_PORT}") };
        let madsim_id = Handle::current().create_node().name(name).ip(ip).build().id();
        let status = watch::Sender::default();
        let host = Arc::new(Host { number, addr, madsim_id, dir, disk: Arc::default(), status, state: <_>::default() });
        hosts.push(host.clone());
        host
    }

    /// Starts the stopped service of `host`, which must then run without errors.
    pub(super) fn start(self: &Arc<Self>, host: &Arc<Host>, options: NodeOptions) {
        self.start_restricted(host, options, Restriction::None, &[]);
    }

    /// Starts the stopped service of `host`, whose processes may exit with the errors `allowed_exits`.
    pub(super) fn start_restricted(
        self: &Arc<Self>,
        host: &Arc<Host>,
        options: NodeOptions,
        restriction: Restriction,
        allowed_exits: &[&'static str],
    ) {
        let NodeOptions { id, peers, .. } = &options;
        self.log(format_args!("{host}: start node {id}, {:?}, join {:?}, {restriction:?}", peers.plan, peers.join));
        let mut state = host.state();
        assert!(state.options.is_none(), "the service of {host} is already started");
        state.options = Some(options);
        state.restriction = restriction;
        state.allowed_exits = allowed_exits.to_vec();
        state.exits.clear();
        drop(state);
        // The nodes of a cluster start in any order.
        self.schedule_start(host, self.between(1, 400));
    }

    /// Kills the process of `host` and stops its service. Returns the options of the service, if it was started.
    pub(super) async fn stop(self: &Arc<Self>, host: &Arc<Host>) -> Option<NodeOptions> {
        let options = host.state().options.take()?;
        self.log(format_args!("{host}: stop"));
        self.end_process(host);
        // The tasks of the process must be dropped, which releases the lock of the data directory.
        self.sleep_ms(1, 1).await;
        Some(options)
    }

    /// Kills the process of `host`, and starts the next one after `downtime_ms`, unless the service is stopped.
    pub(super) fn crash(self: &Arc<Self>, host: &Arc<Host>, downtime_ms: u64) {
        if host.state().options.is_some() {
            self.end_process(host);
            self.schedule_start(host, downtime_ms);
        }
    }

    /// Handles the `error` with which the process of `host` exits.
    fn on_exit(self: &Arc<Self>, host: &Arc<Host>, error: String) {
        self.log(format_args!("{host}: exit: {error}"));
        let allowed = host.state().allowed_exits.iter().copied().find(|text| error.contains(text));
        if error.contains(BLOCKED_WRITE_ERROR) {
            self.count("crash before a write");
            host.unblock_writes();
        } else if let Some(text) = allowed {
            self.count(text);
        } else {
            self.recorder.report_violation(format!("EXIT {host} has exited without a cause: {error}"));
        }
        host.state().exits.push(error);
        self.crash(host, self.between(100, 1_500));
    }

    fn end_process(&self, host: &Host) {
        self.inspect_dir(host);
        Handle::current().kill(host.madsim_id);
        let mut state = host.state();
        state.generation += 1;
        state.process = None;
        host.status.send_replace(String::new());
        let mut disk = lock(&host.disk.contents);
        let kept = self.between(disk.synced(), disk.written());
        disk.crash(kept);
    }

    fn schedule_start(self: &Arc<Self>, host: &Arc<Host>, delay_ms: u64) {
        let deployment = self.clone();
        let host = host.clone();
        let generation = host.state().generation;
        self.outside.spawn(async move {
            deployment.sleep_ms(delay_ms, delay_ms).await;
            if host.state().generation != generation {
                return;
            }
            deployment.count("process started");
            let handle = Handle::current();
            handle.restart(host.madsim_id);
            handle.get_node(host.madsim_id).expect("the host exists").spawn(async move {
                let Err(error) = process::run(&deployment, &host).await;
                deployment.on_exit(&host, error.to_string());
            });
        });
    }

    /// Checks that no ready process is restricted (`ADMISSION`) or shares its store with another (`ONE-PROCESS`).
    pub(super) fn check_ready_processes(&self) {
        let mut stores = Vec::new();
        for host in lock(&self.hosts).iter().filter(|host| host.is_ready()) {
            if host.state().restriction == Restriction::NotReady {
                self.recorder.report_violation(format!("ADMISSION {host} is ready, but must stay out of the cluster"));
            }
            let store = host.process().map(|process| process.replica());
            if stores.contains(&store) {
                self.recorder.report_violation(format!("ONE-PROCESS {host} and another host are ready as {store:?}"));
            }
            stores.push(store);
        }
    }

    /// Describes the state of each started service.
    pub(super) fn describe_hosts(&self) -> String {
        let describe = |host: &Arc<Host>| {
            let state = host.state();
            let id = state.options.as_ref()?.id;
            let detail = match &state.process {
                Some(process) => process.describe(),
                None => format!("{:.150}, last exit {:.100?}", *host.status.borrow(), state.exits.last()),
            };
            Some(format!("{host} (node {id}): {detail}"))
        };
        Vec::from_iter(self.hosts().iter().filter_map(describe)).join("; ")
    }
}
