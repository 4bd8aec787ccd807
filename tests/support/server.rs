//! Runs the real server as a child process, with its own ports and temporary directory.
//!
//! When the server is ready, it writes its addresses and pid to the *ready file* (`--ready-file`).
//!
//! A [`Server`] can also represent a cluster of three nodes, so that the same test runs against both kinds of
//! deployment. See [`Server::service`].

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

/// Settings for starting a server, in addition to the defaults from [`configure`].
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Extra arguments for `wukongim run`.
    pub args: Vec<OsString>,
    /// Extra environment variables. A later entry overrides an earlier one.
    pub env: Vec<(String, OsString)>,
    /// A program and its arguments, such as `strace`, to put before the server's command line. If this is empty, the
    /// server runs directly.
    pub wrapper: Vec<OsString>,
    /// The server binary, or `None` for the one under test.
    pub binary: Option<OsString>,
}

impl Options {
    /// Appends a command line argument.
    #[must_use]
    pub fn arg(mut self, arg: impl Into<OsString>) -> Options {
        self.args.push(arg.into());
        self
    }

    /// Sets an environment variable.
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

/// The deployment that [`Server::service`] starts, selected by `WUKONGIM_TEST_NODES`.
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
            Ok(other) => panic!("invalid WUKONGIM_TEST_NODES={other}: expected 1, 3 or 3+kill"),
        }
    }
}

/// A server with its own ports and data directory. The process is killed on drop.
#[derive(Debug)]
pub struct Server {
    dir: TempDir,
    ports: Ports,
    /// The options for the next start.
    pub options: Options,
    child: Option<Child>,
    pid: u32,
    /// The other nodes, if this server represents a cluster (see [`Server::service`]). The node in `victim` is not
    /// among them.
    pub(super) others: Option<Cluster>,
    /// The cluster node that is killed during the test, if there is one.
    pub victim: Victim,
}

impl Server {
    /// Creates a server without starting it.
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

    /// Starts a server and waits until it is ready.
    ///
    /// # Panics
    /// Panics with the end of the server's log if the server exits or is not ready within [`TIMEOUT`].
    #[must_use]
    pub fn start(options: Options) -> Server {
        let mut server = Server::new(options);
        server.launch();
        server
    }

    /// Starts a standalone server or a cluster, depending on the environment variable `WUKONGIM_TEST_NODES`. Use this
    /// instead of [`Self::start`] in tests that must also pass against a cluster.
    ///
    /// With the value `3`, the result is the first of three nodes, and represents the cluster. Clients and signals go
    /// to that node, but [`Self::http`] and [`Self::api`] use the second node. With `3+kill`, the third node is also
    /// killed repeatedly during the test (see [`Victim`]).
    ///
    /// # Panics
    /// Panics if a node fails to start or `WUKONGIM_TEST_NODES` is invalid.
    #[must_use]
    pub fn service(options: Options) -> Server {
        match Mode::from_env() {
            Mode::Standalone => Server::start(options),
            mode => Cluster::start_as_server(&options, mode == Mode::ClusterWithKill),
        }
    }

    /// Like [`Self::service`], for a test that stops the node to which its clients connect.
    ///
    /// In a cluster, that node leads all slots. No other node is killed, even with `WUKONGIM_TEST_NODES=3+kill`.
    #[must_use]
    pub fn service_to_kill(options: Options) -> Server {
        if Mode::from_env() == Mode::Standalone {
            return Server::start(options);
        }
        let front = Cluster::start_as_server(&options, false);
        Operator::new(&front).lead_all_slots();
        front
    }

    /// Starts the server on its existing ports and data directory, and waits until it is ready.
    ///
    /// # Panics
    /// Panics if the server is already running or fails to start.
    pub fn launch(&mut self) {
        if let Err(reason) = self.try_launch() {
            panic!("{reason}\n{}", self.log_tail());
        }
    }

    /// Like [`Self::launch`], but returns an error if the server fails to start.
    ///
    /// # Errors
    /// Fails if the server exits or is not ready within [`TIMEOUT`].
    ///
    /// # Panics
    /// Panics if the server is already running.
    pub fn try_launch(&mut self) -> anyhow::Result<()> {
        self.spawn()?;
        self.wait_until_ready()
    }

    /// Starts the process without waiting until it is ready.
    ///
    /// # Errors
    /// Fails if the program cannot be executed.
    ///
    /// # Panics
    /// Panics if the server is already running.
    pub fn spawn(&mut self) -> anyhow::Result<()> {
        assert!(self.child.is_none(), "the server is already running");
        let _ = fs::remove_file(self.ready_file());
        let mut command = self.command();
        self.child = Some(command.spawn().map_err(|e| anyhow::anyhow!("cannot start {command:?}: {e}"))?);
        self.pid = self.child.as_ref().map_or(0, Child::id);
        Ok(())
    }

    /// Waits until the server has written its ready file.
    ///
    /// # Errors
    /// Fails if the server exits or is not ready within [`TIMEOUT`].
    ///
    /// # Panics
    /// Panics if the server was not started.
    pub fn wait_until_ready(&mut self) -> anyhow::Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        while !self.ready_file().exists() {
            let child = self.child.as_mut().expect("the server was not started");
            if let Ok(Some(status)) = child.try_wait() {
                self.child = None;
                return Err(anyhow::anyhow!("the server exited before it was ready: {status}"));
            }
            if Instant::now() > deadline {
                return Err(anyhow::anyhow!("the server is not ready after {TIMEOUT:?}"));
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        // Take the pid from the ready file, because with a wrapper the server may not be the direct child.
        let content = fs::read_to_string(self.ready_file()).unwrap_or_default();
        let content: serde_json::Value = serde_json::from_str(&content).unwrap_or_default();
        let pid = content["pid"].as_u64().and_then(|pid| u32::try_from(pid).ok());
        self.pid = pid.ok_or_else(|| anyhow::anyhow!("the ready file has no pid: {content}"))?;
        Ok(())
    }

    fn command(&self) -> Command {
        let log = File::options().create(true).append(true).open(self.log_file()).expect("failed to open the log file");
        let run = [OsString::from("run"), "--ready-file".into(), self.ready_file().into()];
        let line: Vec<OsString> = self
            .options
            .wrapper
            .iter()
            .cloned()
            .chain([self.options.binary.clone().unwrap_or_else(|| crate::server_binary().into_os_string())])
            .chain(run)
            .chain(self.options.args.iter().cloned())
            .collect();
        let mut command = Command::new(&line[0]);
        command.args(&line[1..]);
        configure(&mut command, self.dir.path(), &self.ports);
        command.envs(self.options.env.iter().cloned());
        command.stdin(Stdio::null()).stdout(log.try_clone().expect("failed to clone the log file handle")).stderr(log);
        command
    }

    /// Runs `wukongim init` for the server's data directory.
    ///
    /// # Panics
    /// Panics if the command fails.
    #[track_caller]
    pub fn init(&self) {
        let mut command = Command::new(crate::server_binary());
        configure(command.arg("init"), self.dir.path(), &self.ports);
        let output = command.output().expect("failed to run the command");
        assert!(output.status.success(), "{output:?}");
    }

    /// Kills the server with SIGKILL to simulate a process crash. Unsynced data survives in the page cache.
    pub fn kill9(&mut self) {
        if let Some(mut child) = self.child.take() {
            signal(self.pid, Signal::KILL);
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Sends a signal to the server without waiting for its effect.
    ///
    /// # Panics
    /// Panics if the server is not running.
    pub fn signal(&mut self, which: Signal) {
        assert!(self.is_running(), "the server is not running");
        signal(self.pid, which);
    }

    /// Sends SIGTERM and waits for the server to exit.
    ///
    /// # Panics
    /// Panics if the server does not exit within [`TIMEOUT`].
    pub fn sigterm(&mut self) -> ExitStatus {
        signal(self.pid, Signal::TERM);
        self.wait_exit()
    }

    /// Waits for the server to exit, without sending a signal.
    ///
    /// # Panics
    /// Panics if the server was not started or does not exit within [`TIMEOUT`].
    pub fn wait_exit(&mut self) -> ExitStatus {
        let mut child = self.child.take().expect("the server is not running");
        let deadline = Instant::now() + TIMEOUT;
        loop {
            if let Some(status) = child.try_wait().expect("failed to poll the process") {
                return status;
            }
            if Instant::now() > deadline {
                let _ = child.kill();
                let _ = child.wait();
                panic!("the server did not exit within {TIMEOUT:?}\n{}", self.log_tail());
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Waits until the server exits with code 1.
    ///
    /// # Panics
    /// Panics if it exits with another code, or if its last error does not contain `text`.
    #[track_caller]
    pub fn wait_for_failure(&mut self, text: &str) {
        assert_eq!(self.wait_exit().code(), Some(1));
        let log = self.log();
        let error = log.lines().rfind(|line| line.starts_with("wukongim: "));
        assert!(error.is_some_and(|error| error.contains(text)), "expected \"{text}\" in the error {error:?}");
    }

    /// Kills the server with SIGKILL and deletes its data directory, to simulate a lost disk.
    ///
    /// # Panics
    /// Panics if the directory cannot be deleted.
    pub fn wipe(&mut self) {
        self.kill9();
        fs::remove_dir_all(self.data_dir()).expect("failed to remove the data directory");
    }

    /// Kills the server with SIGKILL and starts it again.
    pub fn restart(&mut self) {
        self.kill9();
        self.launch();
    }

    /// Returns `true` if the process is running.
    pub fn is_running(&mut self) -> bool {
        self.child.as_mut().is_some_and(|c| matches!(c.try_wait(), Ok(None)))
    }

    /// Returns `true` if the test has started the server and not stopped it. The result is `true` even if the process
    /// has exited by itself.
    pub(super) fn is_started(&self) -> bool {
        self.child.is_some()
    }

    /// Returns `true` if this server represents a cluster (see [`Self::service`]).
    #[must_use]
    pub fn is_cluster(&self) -> bool {
        self.others.is_some()
    }

    /// Returns the node id from `WK_CLUSTER_NODEID` in the options, or the default of 1001.
    #[must_use]
    pub fn node_id(&self) -> u64 {
        self.options.env_var("WK_CLUSTER_NODEID").and_then(|id| id.parse().ok()).unwrap_or(1001)
    }

    /// Returns the pid of the server itself, not that of its wrapper.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.pid
    }

    /// Returns the address (`host:port`) for TCP clients.
    #[must_use]
    pub fn tcp(&self) -> String {
        address(&self.ports.tcp)
    }

    /// Returns the address (`host:port`) for WebSocket clients.
    #[must_use]
    pub fn ws(&self) -> String {
        address(&self.ports.ws)
    }

    /// Returns the address (`host:port`) of the HTTP API. If this server represents a cluster, returns the address of
    /// the second node's API.
    #[must_use]
    pub fn http(&self) -> String {
        self.others.as_ref().map_or(self, |others| &others.nodes[0]).own_http()
    }

    /// Returns the address of this node's own HTTP API, even if this server represents a cluster.
    #[must_use]
    pub fn own_http(&self) -> String {
        address(&self.ports.http)
    }

    /// Returns the ports that are reserved for this server.
    #[must_use]
    pub fn ports(&self) -> &Ports {
        &self.ports
    }

    /// Returns a client for the HTTP API at [`Self::http`].
    #[must_use]
    pub fn api(&self) -> Api {
        let mut api = Api::new(&self.http());
        (api.victim, api.validates) = (self.victim.clone(), true);
        api
    }

    /// Like [`Self::api`], but always for this node, and without counting steps for [`Victim`].
    #[must_use]
    pub fn own_api(&self) -> Api {
        let mut api = Api::new(&self.own_http());
        api.validates = true;
        api
    }

    /// Returns the temporary directory that contains the server's data directory, log and ready file.
    #[must_use]
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the data directory that [`configure`] sets, which is inside [`Self::dir`].
    #[must_use]
    pub fn data_dir(&self) -> PathBuf {
        data_dir(self.dir.path())
    }

    /// Returns the path of the file that the server writes when it is ready.
    #[must_use]
    pub fn ready_file(&self) -> PathBuf {
        self.dir.path().join("ready")
    }

    /// Returns the content of the ready file: the server's addresses and pid.
    ///
    /// # Panics
    /// Panics if the server is not ready.
    #[must_use]
    pub fn ready_info(&self) -> serde_json::Value {
        serde_json::from_slice(&fs::read(self.ready_file()).expect("failed to read the ready file"))
            .expect("invalid JSON")
    }

    /// Returns a `/metrics` page that includes all shards. Retries, because the server omits a shard that does not
    /// respond within a second.
    #[must_use]
    pub fn metrics(&self) -> String {
        // The histograms are present only if every shard responded.
        let is_complete = |page: &String| page.contains("\nwukongim_sendack_seconds_count ");
        wait_for("the metrics of all shards", TIMEOUT, || Some(self.api().get("/metrics").body).filter(is_complete))
    }

    /// Returns the value of the metric `wukongim_<name>`, summed over all label sets unless `name` includes labels.
    ///
    /// # Panics
    /// Panics if the metric does not exist.
    #[must_use]
    pub fn metric(&self, name: &str) -> u64 {
        let (page, name) = (self.metrics(), format!("wukongim_{name}"));
        let samples = page.lines().filter_map(|line| line.strip_prefix(&name)).filter(|s| s.starts_with([' ', '{']));
        let values = samples.filter_map(|sample| sample.rsplit(' ').next()?.parse::<f64>().ok());
        values.reduce(|a, b| a + b).unwrap_or_else(|| panic!("no {name} in {page}")) as u64
    }

    /// Returns the number of file descriptors that the server has open.
    ///
    /// # Panics
    /// Panics if the server is not running.
    #[must_use]
    pub fn open_files(&self) -> usize {
        fs::read_dir(format!("/proc/{}/fd", self.pid)).expect("the server is not running").count()
    }

    /// Asserts that the server closed no connection because of a login timeout.
    ///
    /// A test that expects an immediate close can use this to rule out that the timeout caused the close, without
    /// measuring time. The server must run with `WK_LOG=debug`.
    ///
    /// # Panics
    /// Panics if a login timed out, or if the log does not show why connections were closed.
    pub fn assert_no_login_timed_out(&self) {
        let timed_out =
            ["proxy_headers_timed_out_total", "websocket_handshakes_timed_out_total"].map(|name| self.metric(name));
        assert_eq!(timed_out, [0, 0], "connections timed out before their first frame");
        let log = self.log();
        assert!(log.contains("Closed { conn: "), "the log contains no close reasons: set WK_LOG=debug");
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

    /// Returns the stdout and stderr of all runs of this server.
    #[must_use]
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.log_file()).unwrap_or_default()).into_owned()
    }

    /// Returns the concatenated logs of all nodes that this server represents.
    #[must_use]
    pub fn logs(&self) -> String {
        let others = self.others.iter().flat_map(|others| &others.nodes);
        others.chain([self]).map(Server::log).chain([self.victim.log()]).collect()
    }

    /// Returns about the last 6,000 bytes of the log, formatted for a failure message.
    #[must_use]
    pub fn log_tail(&self) -> String {
        let log = self.log();
        let from = (log.len().saturating_sub(LOG_TAIL_BYTES)..).find(|at| log.is_char_boundary(*at)).unwrap_or(0);
        format!("--- end of the server log:\n{}\n---", &log[from..])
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

/// Sets the environment variables that point a server at `dir` and `ports`, and disables the console and the chat page.
///
/// Removes any `WK_*` variables that the command would inherit from the test process.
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
