//! A server of our own for the length of a run: this very program, on free ports, with a data directory of its own.

use std::fs::{self, File};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use rustix::thread::{CpuSet, sched_setaffinity};
use socket2::{Domain, Socket, Type};
use wukong_client::ApiError;
use wukong_client::blocking::Api;
use wukong_client::fresh::random;

/// A server with millions of messages may take its time.
const START_MAX: Duration = Duration::from_secs(120);
const STOP_MAX: Duration = Duration::from_secs(60);

/// A running server. Dropping it ends the server and removes its data.
pub struct SelfHost {
    child: Child,
    command: Command,
    cpu: Option<usize>,
    dir: PathBuf,
    keep: bool,
    /// Keeps the ports reserved while the server starts or restarts.
    _ports: Ports,
    /// Where clients connect over TCP, over WebSocket, and where the API is.
    pub tcp: SocketAddr,
    pub ws: SocketAddr,
    pub http: SocketAddr,
}

/// How to start it.
pub struct Start<'a> {
    /// The program; this one if none.
    pub program: Option<&'a Path>,
    /// More arguments of `run`.
    pub args: &'a [String],
    /// Where to put the data directory.
    pub parent: &'a Path,
    /// A folder that is used instead of a new one, and stays.
    pub store: Option<&'a Path>,
    /// The processor to keep the server on.
    pub cpu: Option<usize>,
    pub token_auth: bool,
    pub search: bool,
    /// More than one are a cluster.
    pub nodes: usize,
}

/// Servers without these limits may take their variables for mistakes.
fn has_user_limits(program: &Path) -> bool {
    let help = Command::new(program).args(["run", "--help"]).stdin(Stdio::null()).output();
    help.is_ok_and(|help| String::from_utf8_lossy(&help.stdout).contains("--messages-per-user"))
}

impl SelfHost {
    /// Starts the nodes and waits until each serves.
    ///
    /// # Errors
    /// It does not come up; the text holds the end of what it printed.
    pub fn start(start: &Start<'_>) -> Result<Vec<SelfHost>, String> {
        let ports = reserve_ports(start.nodes).map_err(|e| format!("no free ports on 127.0.0.1: {e}"))?;
        let list: Vec<String> = ports.iter().zip(1..).map(|(node, id)| format!("{id}@{}", node.peer)).collect();
        let secret = format!("{:032x}", u128::from_be_bytes(random()));
        let mut hosts = Vec::new();
        for (node, id) in ports.into_iter().zip(1..) {
            let cluster = [
                ("WK_CLUSTER_NODEID", id.to_string()),
                ("WK_CLUSTER_ADDR", node.peer.to_string()),
                ("WK_CLUSTER_INITNODES", list.join(" ")),
                ("WK_CLUSTER_SECRET", secret.clone()),
                ("WK_EXTERNAL_TCPADDR", node.tcp.to_string()),
            ];
            hosts.push(SelfHost::spawn(start, node, if start.nodes > 1 { &cluster } else { &[] })?);
        }
        hosts.iter_mut().try_for_each(SelfHost::wait)?;
        Ok(hosts)
    }

    fn spawn(start: &Start<'_>, ports: Ports, env: &[(&str, String)]) -> Result<SelfHost, String> {
        let Ports { tcp, ws, http, .. } = ports;
        let program = match start.program {
            Some(program) => program.to_owned(),
            None => std::env::current_exe().map_err(|e| format!("cannot find this program: {e}"))?,
        };
        let new = || start.parent.join(format!("wukongim-bench-{:08x}", u32::from_be_bytes(random())));
        let dir = start.store.map_or_else(new, Path::to_owned);
        let made = |e: io::Error| format!("cannot write to {} (choose another with --data-dir): {e}", dir.display());
        fs::create_dir_all(&dir).map_err(made)?;
        let log = File::create(dir.join("server.log")).map_err(made)?;

        let mut command = Command::new(&program);
        command.arg("run").args(start.args).args(start.search.then_some("--search"));
        for (name, _) in std::env::vars_os() {
            // What is configured for another server must not reach this one.
            if name.to_string_lossy().starts_with("WK_") {
                command.env_remove(name);
            }
        }
        command
            .env("WK_DATADIR", dir.join("data"))
            .env("WK_ADDR", format!("tcp://{tcp}"))
            .env("WK_DEMO_ON", "false")
            .env("WK_MANAGER_ON", "false")
            .env("WK_WSADDR", format!("ws://{ws}"))
            .env("WK_HTTPADDR", http.to_string())
            .env("WK_TOKENAUTHON", start.token_auth.to_string())
            .env("WK_LOG", "warn")
            .envs(env.iter().cloned())
            .stdin(Stdio::null())
            .stdout(log.try_clone().map_err(made)?)
            .stderr(log);
        if has_user_limits(&program) {
            // A few users of a load generator write as much as thousands of people.
            for limit in ["MESSAGES", "BYTES", "NEWCHATS"] {
                command.env(format!("WK_LIMITS_{limit}PERUSER"), "0");
            }
        }
        let child = launch(&mut command, start.cpu)?;
        let keep = start.store.is_some();
        Ok(SelfHost { child, command, cpu: start.cpu, dir, keep, _ports: ports, tcp, ws, http })
    }

    /// Ends the server, starts it again in the same place, and waits until it is ready; this thread then runs on
    /// `own_cpu`. Returns when the new process was begun.
    ///
    /// # Errors
    /// It does not end well, or does not come up.
    pub fn restart(&mut self, kill: bool, own_cpu: Option<usize>) -> Result<Instant, String> {
        if kill {
            self.kill()?;
        } else {
            self.stop()?;
        }
        let begin = Instant::now();
        self.child = launch(&mut self.command, self.cpu)?;
        self.wait()?;
        if let Some(cpu) = own_cpu {
            pin(cpu)?;
        }
        Ok(begin)
    }

    /// Ends it by SIGKILL, if it still runs.
    ///
    /// # Errors
    /// The operating system refuses.
    pub fn kill(&mut self) -> Result<(), String> {
        let killed = self.child.kill().and_then(|()| self.child.wait());
        killed.map(drop).map_err(|e| format!("the server cannot be killed: {e}"))
    }

    fn wait(&mut self) -> Result<(), String> {
        let deadline = Instant::now() + START_MAX;
        let api = Api::new(&self.http.to_string());
        loop {
            if let Ok(Some(status)) = self.child.try_wait() {
                return Err(format!("the server ended at once ({status}). It said:\n{}", self.said()));
            }
            let ready = match api.get("/readyz") {
                Err(ApiError::Status(404, _)) => api.get("/health").is_ok(),
                answer => answer.is_ok(),
            };
            if ready && TcpStream::connect(self.tcp).is_ok() {
                return Ok(());
            }
            if Instant::now() > deadline {
                let most = START_MAX.as_secs();
                return Err(format!("the server does not serve after {most} s. It said:\n{}", self.said()));
            }
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    /// The end of what the server printed.
    #[must_use]
    pub fn said(&self) -> String {
        let text = fs::read(self.dir.join("server.log")).unwrap_or_default();
        String::from_utf8_lossy(&text[text.len().saturating_sub(2000)..]).into_owned()
    }

    /// Its folder: data and log.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The server's process.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Leaves data and log in place, and returns where.
    pub fn keep(&mut self) -> &Path {
        self.keep = true;
        &self.dir
    }

    /// Bytes of all files of the data directory, as allocated on disk.
    #[must_use]
    pub fn disk_bytes(&self) -> u64 {
        disk_bytes(&self.dir)
    }

    /// Asks the server to end, and waits for it.
    ///
    /// # Errors
    /// It has to be killed, or ends with a failure.
    pub fn stop(&mut self) -> Result<(), String> {
        if let Some(pid) = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw) {
            let _ = kill_process(pid, Signal::TERM);
        }
        let deadline = Instant::now() + STOP_MAX;
        while Instant::now() < deadline {
            match self.child.try_wait() {
                Ok(None) => std::thread::sleep(Duration::from_millis(20)),
                Ok(Some(status)) if status.success() => return Ok(()),
                Ok(Some(status)) => {
                    return Err(format!("the server ended with {status}. It said:\n{}", self.said()));
                }
                Err(e) => return Err(format!("the server cannot be waited for: {e}")),
            }
        }
        let _ = self.child.kill();
        let _ = self.child.wait();
        Err(format!("the server had to be killed {} s after SIGTERM", STOP_MAX.as_secs()))
    }
}

impl Drop for SelfHost {
    fn drop(&mut self) {
        if matches!(self.child.try_wait(), Ok(None)) {
            let _ = self.child.kill();
            let _ = self.child.wait();
        }
        if !self.keep {
            let _ = fs::remove_dir_all(&self.dir);
        }
    }
}

/// The child inherits where this thread may run, so that all its threads are bound from the start.
fn launch(command: &mut Command, cpu: Option<usize>) -> Result<Child, String> {
    if let Some(cpu) = cpu {
        pin(cpu)?;
    }
    command.spawn().map_err(|e| format!("cannot start {}: {e}", command.get_program().display()))
}

/// Keeps this thread, and what it starts from now on, on one processor.
///
/// # Errors
/// There is no such processor.
pub fn pin(cpu: usize) -> Result<(), String> {
    let mut set = CpuSet::new();
    if cpu >= CpuSet::MAX_CPU {
        return Err(format!("there is no processor {cpu}"));
    }
    set.set(cpu);
    sched_setaffinity(None, &set).map_err(|e| format!("cannot run on processor {cpu} alone: {e}"))
}

/// Allows this process as many open files as it may have.
pub fn raise_open_files() -> u64 {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    // Above the hard limit only root may go; try, as far as the kernel allows at all.
    for maximum in [Some(1_048_576), limit.maximum] {
        let wanted = maximum.max(limit.maximum);
        if setrlimit(Resource::Nofile, Rlimit { current: wanted, maximum: wanted }).is_ok() {
            break;
        }
    }
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// The listen addresses of one node, and the sockets that reserve them.
struct Ports {
    tcp: SocketAddr,
    ws: SocketAddr,
    http: SocketAddr,
    peer: SocketAddr,
    reservations: Vec<Socket>,
}

/// Reserves distinct ports for each node with sockets that are bound but do not listen.
///
/// Linux assigns such a port neither to a bind to port 0 nor to an outgoing connection. The server can still listen on
/// it, because both sockets set `SO_REUSEADDR`. Other systems reject the second bind, so there the ports are released.
fn reserve_ports(nodes: usize) -> io::Result<Vec<Ports>> {
    let mut ports = Vec::new();
    for _ in 0..nodes {
        let mut reservations = Vec::new();
        let mut reserve = || -> io::Result<SocketAddr> {
            let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
            socket.set_reuse_address(true)?;
            socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into())?;
            let addr = socket.local_addr()?.as_socket().ok_or(io::ErrorKind::AddrNotAvailable)?;
            reservations.push(socket);
            Ok(addr)
        };
        ports.push(Ports { tcp: reserve()?, ws: reserve()?, http: reserve()?, peer: reserve()?, reservations });
    }
    if !cfg!(target_os = "linux") {
        ports.iter_mut().for_each(|node| node.reservations.clear());
    }
    Ok(ports)
}

fn disk_bytes(dir: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt;
    let Ok(entries) = fs::read_dir(dir) else {
        return 0;
    };
    entries
        .flatten()
        .map(|entry| match entry.metadata() {
            Ok(meta) if meta.is_dir() => disk_bytes(&entry.path()),
            Ok(meta) => meta.blocks() * 512,
            Err(_) => 0,
        })
        .sum()
}
