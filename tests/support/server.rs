//! The real server as a child process.

use super::cluster::Operator;
use super::ports::Port;
use super::{Api, Cluster, Ports, TIMEOUT, TempDir, Victim, process, wait_for, wait_until};
use rustix::process::{Pid, Signal, kill_process};
use std::ffi::OsString;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

const LOG_TAIL_BYTES: usize = 6_000;

/// How to start a server, beyond what every test wants.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// More arguments of `wukongim run`.
    pub args: Vec<OsString>,
    /// More environment.
    pub env: Vec<(String, OsString)>,
    /// What to run the server under: a program and its own arguments, the server's command line follows.
    pub wrapper: Vec<OsString>,
}

impl Options {
    #[must_use]
    pub fn arg(mut self, arg: impl Into<OsString>) -> Options {
        self.args.push(arg.into());
        self
    }

    #[must_use]
    pub fn env(mut self, name: &str, value: impl Into<OsString>) -> Options {
        self.env.push((name.to_owned(), value.into()));
        self
    }

    /// Shortens a timeout of the server to `millis`. `runtime/src/node/timeouts.rs` lists the names.
    #[must_use]
    pub fn shorten_timeout(self, name: &str, millis: u64) -> Options {
        self.arg(format!("--test-timeout={name}={millis}ms"))
    }

    pub(super) fn env_var(&self, name: &str) -> Option<&str> {
        self.env.iter().rfind(|(key, _)| key == name)?.1.to_str()
    }
}

/// What [`Server::service`] starts.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Standalone,
    Cluster,
    ClusterWithKill,
}

impl Mode {
    fn from_env() -> Mode {
        match std::env::var("WUKONGIM_TEST_NODES").as_deref() {
            Err(_) | Ok("1") => Mode::Standalone,
            Ok("3") => Mode::Cluster,
            Ok("3+kill") => Mode::ClusterWithKill,
            Ok(other) => panic!("WUKONGIM_TEST_NODES={other}: give 1, 3 or 3+kill"),
        }
    }
}

/// A server on ports and in a data directory of its own. Ends with its owner.
#[derive(Debug)]
pub struct Server {
    dir: TempDir,
    ports: Ports,
    /// Those of its next start.
    pub options: Options,
    child: Option<Child>,
    pid: u32,
    /// The rest of its cluster, if it stands for one.
    pub(super) others: Option<Cluster>,
    /// The node of that cluster which dies during the test.
    pub victim: Victim,
}

impl Server {
    /// One that does not run yet.
    #[must_use]
    pub fn new(options: Options) -> Server {
        process::raise_open_file_limit();
        Server {
            dir: TempDir::new(),
            ports: Ports::claim(),
            options,
            child: None,
            pid: 0,
            others: None,
            victim: Victim::default(),
        }
    }

    /// Starts a server and waits until it says that it serves.
    ///
    /// # Panics
    /// It does not within [`TIMEOUT`]; what it printed is printed.
    #[must_use]
    pub fn start(options: Options) -> Server {
        let mut server = Server::new(options);
        server.launch();
        server
    }

    /// Like [`Self::start`], for tests that hold for a cluster too. With `WUKONGIM_TEST_NODES=3` it is the first of three nodes: clients
    /// connect to it and signals hit it, while [`Self::http`] and [`Self::api`] are those of the second. With `3+kill` the third is a
    /// [`Victim`].
    ///
    /// # Panics
    /// It does not come up, or the variable has another value.
    #[must_use]
    pub fn service(options: Options) -> Server {
        match Mode::from_env() {
            Mode::Standalone => Server::start(options),
            mode => Cluster::start_as_server(&options, mode == Mode::ClusterWithKill),
        }
    }

    /// The same for a test that ends the node of its clients. That one leads all slots, and no other dies.
    #[must_use]
    pub fn service_to_kill(options: Options) -> Server {
        if Mode::from_env() == Mode::Standalone {
            return Server::start(options);
        }
        let front = Cluster::start_as_server(&options, false);
        Operator::new(&front).lead_all_slots();
        front
    }

    /// Starts it again on the same ports and data.
    ///
    /// # Panics
    /// It still runs, or does not come up.
    pub fn launch(&mut self) {
        if let Err(reason) = self.try_launch() {
            panic!("{reason}\n{}", self.log_tail());
        }
    }

    /// The same, telling why it does not come up.
    ///
    /// # Errors
    /// It ended, or is not ready within [`TIMEOUT`].
    ///
    /// # Panics
    /// It still runs.
    pub fn try_launch(&mut self) -> Result<(), String> {
        self.spawn()?;
        self.wait_until_ready()
    }

    /// Starts it and waits for nothing.
    ///
    /// # Errors
    /// There is no such program.
    ///
    /// # Panics
    /// It still runs.
    pub fn spawn(&mut self) -> Result<(), String> {
        assert!(self.child.is_none(), "the server still runs");
        let _ = fs::remove_file(self.ready_file());
        let mut command = self.command();
        self.child = Some(command.spawn().map_err(|e| format!("cannot start {command:?}: {e}"))?);
        self.pid = self.child.as_ref().map_or(0, Child::id);
        Ok(())
    }

    /// Waits until it says that it serves.
    ///
    /// # Errors
    /// It ended, or is not ready within [`TIMEOUT`].
    ///
    /// # Panics
    /// It was not started.
    pub fn wait_until_ready(&mut self) -> Result<(), String> {
        let deadline = Instant::now() + TIMEOUT;
        while !self.ready_file().exists() {
            let child = self.child.as_mut().expect("just started");
            if let Ok(Some(status)) = child.try_wait() {
                self.child = None;
                return Err(format!("the server ended before it was ready: {status}"));
            }
            if Instant::now() > deadline {
                return Err(format!("the server is not ready after {TIMEOUT:?}"));
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        // Run under another program, the server is not our own child.
        let content = fs::read_to_string(self.ready_file()).unwrap_or_default();
        let content: serde_json::Value = serde_json::from_str(&content).unwrap_or_default();
        let pid = content["pid"].as_u64().and_then(|pid| u32::try_from(pid).ok());
        self.pid = pid.ok_or_else(|| format!("the ready file names no pid: {content}"))?;
        Ok(())
    }

    fn command(&self) -> Command {
        let log = File::options().create(true).append(true).open(self.log_file()).expect("a log file");
        let run = [OsString::from("run"), "--ready-file".into(), self.ready_file().into()];
        let line: Vec<OsString> = self
            .options
            .wrapper
            .iter()
            .cloned()
            .chain([crate::server_binary().into_os_string()])
            .chain(run)
            .chain(self.options.args.iter().cloned())
            .collect();
        let mut command = Command::new(&line[0]);
        command.args(&line[1..]);
        configure(&mut command, self.dir.path(), &self.ports);
        command.envs(self.options.env.iter().cloned());
        command.stdin(Stdio::null()).stdout(log.try_clone().expect("a second handle")).stderr(log);
        command
    }

    /// Ends it at once, as a crash of the process would. The page cache survives that.
    pub fn kill9(&mut self) {
        if let Some(mut child) = self.child.take() {
            signal(self.pid, Signal::KILL);
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Sends it a signal, and waits for nothing.
    ///
    /// # Panics
    /// It does not run.
    pub fn signal(&mut self, which: Signal) {
        assert!(self.is_running(), "the server has ended");
        signal(self.pid, which);
    }

    /// Asks it to stop and waits.
    ///
    /// # Panics
    /// It does not stop within [`TIMEOUT`].
    pub fn sigterm(&mut self) -> ExitStatus {
        signal(self.pid, Signal::TERM);
        self.wait_exit()
    }

    /// Waits until it ends of its own accord.
    ///
    /// # Panics
    /// It does not end within [`TIMEOUT`].
    pub fn wait_exit(&mut self) -> ExitStatus {
        let mut child = self.child.take().expect("the server runs");
        let deadline = Instant::now() + TIMEOUT;
        loop {
            if let Some(status) = child.try_wait().expect("a child of ours") {
                return status;
            }
            if Instant::now() > deadline {
                let _ = child.kill();
                let _ = child.wait();
                panic!("the server does not end within {TIMEOUT:?}\n{}", self.log_tail());
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// kill -9, then a new start.
    pub fn restart(&mut self) {
        self.kill9();
        self.launch();
    }

    /// Whether the process still runs.
    pub fn is_running(&mut self) -> bool {
        self.child.as_mut().is_some_and(|c| matches!(c.try_wait(), Ok(None)))
    }

    /// Whether it should run.
    pub(super) fn is_started(&self) -> bool {
        self.child.is_some()
    }

    /// Whether it stands for three nodes.
    #[must_use]
    pub fn is_cluster(&self) -> bool {
        self.others.is_some()
    }

    /// The one that its environment gives it, or the default.
    #[must_use]
    pub fn node_id(&self) -> u64 {
        self.options.env_var("WK_CLUSTER_NODEID").and_then(|id| id.parse().ok()).unwrap_or(1001)
    }

    /// Of the server itself, whatever it runs under.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.pid
    }

    #[must_use]
    pub fn tcp(&self) -> String {
        address(&self.ports.tcp)
    }

    #[must_use]
    pub fn ws(&self) -> String {
        address(&self.ports.ws)
    }

    #[must_use]
    pub fn http(&self) -> String {
        self.others.as_ref().map_or(self, |others| &others.nodes[0]).own_http()
    }

    /// That of this very node, also if it stands for a cluster.
    #[must_use]
    pub fn own_http(&self) -> String {
        address(&self.ports.http)
    }

    #[must_use]
    pub fn ports(&self) -> &Ports {
        &self.ports
    }

    #[must_use]
    pub fn api(&self) -> Api {
        let mut api = Api::new(&self.http());
        api.victim = self.victim.clone();
        api
    }

    /// The folder that holds everything of this server.
    #[must_use]
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    #[must_use]
    pub fn data_dir(&self) -> PathBuf {
        data_dir(self.dir.path())
    }

    #[must_use]
    pub fn ready_file(&self) -> PathBuf {
        self.dir.path().join("ready")
    }

    /// The content of the ready file: the addresses and the pid of the server.
    ///
    /// # Panics
    /// The server is not ready.
    #[must_use]
    pub fn ready_info(&self) -> serde_json::Value {
        serde_json::from_slice(&fs::read(self.ready_file()).expect("a ready file")).expect("JSON")
    }

    /// The page `/metrics`, with all shards in it. The server omits a shard that does not respond within a second.
    #[must_use]
    pub fn metrics(&self) -> String {
        // The histograms are present only if every shard responded.
        let is_complete = |page: &String| page.contains("\nwukongim_sendack_seconds_count ");
        wait_for("the metrics of all shards", TIMEOUT, || Some(self.api().get("/metrics").body).filter(is_complete))
    }

    /// The metric `wukongim_NAME`, summed over all label sets unless `name` includes labels.
    ///
    /// # Panics
    /// There is no such metric.
    #[must_use]
    pub fn metric(&self, name: &str) -> u64 {
        let (page, name) = (self.metrics(), format!("wukongim_{name}"));
        let samples = page.lines().filter_map(|line| line.strip_prefix(&name)).filter(|s| s.starts_with([' ', '{']));
        let values = samples.filter_map(|sample| sample.rsplit(' ').next()?.parse::<f64>().ok());
        values.reduce(|a, b| a + b).unwrap_or_else(|| panic!("no {name} in {page}")) as u64
    }

    /// The number of file descriptors that the server has open.
    ///
    /// # Panics
    /// The server does not run.
    #[must_use]
    pub fn open_files(&self) -> usize {
        fs::read_dir(format!("/proc/{}/fd", self.pid)).expect("the server runs").count()
    }

    /// Checks that the server closed no connection merely because its login was overdue. With this a test can tell a
    /// prompt close from that timeout without measuring time. The server must run with `WK_LOG=debug`.
    ///
    /// # Panics
    /// A login timed out, or the log does not show why connections were closed.
    pub fn assert_no_login_timed_out(&self) {
        let timed_out =
            ["proxy_headers_timed_out_total", "websocket_handshakes_timed_out_total"].map(|name| self.metric(name));
        assert_eq!(timed_out, [0, 0], "connections closed before their first frame");
        let log = self.log();
        assert!(log.contains("Closed { conn: "), "the log names no reason for a close: set WK_LOG=debug");
        let is_timeout = |line: &&str| line.contains("FirstFrameTimeout") || line.contains("AuthTimeout");
        assert_eq!(log.lines().find(is_timeout), None);
    }

    /// Waits until the server has printed `text`.
    pub fn wait_for_log(&self, text: &str) {
        wait_until(text, || self.log().contains(text));
    }

    fn log_file(&self) -> PathBuf {
        self.dir.path().join("server.log")
    }

    /// All that the server printed.
    #[must_use]
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.log_file()).unwrap_or_default()).into_owned()
    }

    /// The same of all nodes that it stands for.
    #[must_use]
    pub fn logs(&self) -> String {
        let others = self.others.iter().flat_map(|others| &others.nodes);
        others.chain([self]).map(Server::log).chain([self.victim.log()]).collect()
    }

    #[must_use]
    pub fn log_tail(&self) -> String {
        let log = self.log();
        let from = (log.len().saturating_sub(LOG_TAIL_BYTES)..).find(|at| log.is_char_boundary(*at)).unwrap_or(0);
        format!("--- the end of what the server printed:\n{}\n---", &log[from..])
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.log_tail());
        }
        self.kill9();
    }
}

/// Tells a server by its environment where to be, and hides what was meant for another one.
pub fn configure(command: &mut Command, dir: &Path, ports: &Ports) {
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("WK_") {
            command.env_remove(name);
        }
    }
    command
        .env("WK_ROOTDIR", dir)
        .env("WK_MANAGER_ON", "false")
        .env("WK_DATADIR", data_dir(dir))
        .env("WK_ADDR", format!("tcp://{}", address(&ports.tcp)))
        .env("WK_WSADDR", format!("ws://{}", address(&ports.ws)))
        .env("WK_HTTPADDR", address(&ports.http))
        .env("WK_DEMO_ON", "false")
        .env("WK_EXTERNAL_IP", "127.0.0.1");
}

fn data_dir(dir: &Path) -> PathBuf {
    dir.join("data")
}

fn address(port: &Port) -> String {
    format!("127.0.0.1:{}", port.number())
}

fn signal(pid: u32, signal: Signal) {
    if let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) {
        let _ = kill_process(pid, signal);
    }
}
