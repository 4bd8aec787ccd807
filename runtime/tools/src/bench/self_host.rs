//! Starts temporary servers for `wukongim bench --self-host`, each on free ports and with its own data directory.

use anyhow::{Context, Result, anyhow, bail};
use std::fs::{self, File};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;

use rustix::process::{Pid, Signal, kill_process};
use socket2::{Domain, Socket, Type};
use wukong_client::ApiError;
use wukong_client::blocking::Api;
use wukong_client::sys::random;
use wukong_util::platform;

/// The timeout for a server to become ready. Startup can be slow with millions of stored messages.
const START_TIMEOUT: Duration = Duration::from_secs(120);
/// The timeout for a server to exit after SIGTERM.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// A server process. Dropping it kills the process and removes the server's directory. The directory is kept if
/// [`LocalServer::keep`] was called.
pub struct LocalServer {
    child: Child,
    command: Command,
    /// The CPU that the server is pinned to, or `None` if it is not pinned.
    cpu: Option<usize>,
    /// The directory that contains `data/` and `server.log`.
    dir: TempDir,
    /// Keeps the ports reserved while the server starts or restarts.
    _ports: Ports,
    /// The address for TCP clients.
    pub tcp: SocketAddr,
    /// The address for WebSocket clients.
    pub ws: SocketAddr,
    /// The address of the HTTP API.
    pub http: SocketAddr,
    /// The address of the client API, if [`StartOptions::client_api`] is set.
    pub client_api: SocketAddr,
}

/// The options of [`LocalServer::start`].
pub struct StartOptions<'a> {
    /// The server binary. `None` means the current executable.
    pub program: Option<&'a Path>,
    /// Additional arguments for `wukongim run`.
    pub args: &'a [String],
    /// The directory in which each node's temporary directory is created.
    pub parent: &'a Path,
    /// The CPU to pin the server to. `None` means no pinning.
    pub cpu: Option<usize>,
    /// If `true`, clients must log in with a token.
    pub token_auth: bool,
    /// If `true`, the server starts with `--search`.
    pub search: bool,
    /// If `true`, the server serves the client API.
    pub client_api: bool,
    /// The number of nodes. Two or more form a cluster.
    pub nodes: usize,
}

impl LocalServer {
    /// Starts the nodes and waits until all are ready.
    ///
    /// # Errors
    /// Fails if a node cannot start or does not become ready. If the node's process was started, the error includes the
    /// end of its log.
    pub fn start(options: &StartOptions<'_>) -> Result<Vec<LocalServer>> {
        let ports = reserve_ports(options.nodes).context("no free ports on 127.0.0.1")?;
        let init_nodes: Vec<String> = ports.iter().zip(1..).map(|(node, id)| format!("{id}@{}", node.peer)).collect();
        let secret = format!("{:032x}", u128::from_be_bytes(random()));
        let mut hosts = Vec::new();
        for (node, id) in ports.into_iter().zip(1..) {
            let cluster = [
                ("WK_CLUSTER_NODEID", id.to_string()),
                ("WK_CLUSTER_ADDR", node.peer.to_string()),
                ("WK_CLUSTER_INITNODES", init_nodes.join(" ")),
                ("WK_CLUSTER_SECRET", secret.clone()),
                ("WK_EXTERNAL_TCPADDR", node.tcp.to_string()),
            ];
            hosts.push(LocalServer::spawn(options, node, if options.nodes > 1 { &cluster } else { &[] })?);
        }
        hosts.iter_mut().try_for_each(LocalServer::wait_until_ready)?;
        Ok(hosts)
    }

    fn spawn(options: &StartOptions<'_>, ports: Ports, env: &[(&str, String)]) -> Result<LocalServer> {
        let Ports { tcp, ws, http, client_api, .. } = ports;
        let program = match options.program {
            Some(program) => program.to_owned(),
            None => std::env::current_exe().context("cannot find the current executable")?,
        };
        let base = options.parent;
        let write_error =
            |e: io::Error| anyhow!("cannot write to {} (choose another with --data-dir): {e}", base.display());
        let dir = TempDir::with_prefix_in("wukongim-bench-", base).map_err(write_error)?;
        let log = File::create(dir.path().join("server.log")).map_err(write_error)?;

        let mut command = Command::new(&program);
        command.arg("run").args(options.args).args(options.search.then_some("--search"));
        for (name, _) in std::env::vars_os() {
            // Do not inherit settings that are meant for another server.
            if name.to_string_lossy().starts_with("WK_") {
                command.env_remove(name);
            }
        }
        command
            .env("WK_CONFIG", "/dev/null")
            .env("WK_DATADIR", dir.path().join("data"))
            .env("WK_ADDR", format!("tcp://{tcp}"))
            .env("WK_DEMO_ON", "false")
            .env("WK_MANAGER_ON", "false")
            .env("WK_WSADDR", format!("ws://{ws}"))
            .env("WK_HTTPADDR", http.to_string())
            .env("WK_TOKENAUTHON", options.token_auth.to_string())
            .env("WK_LOG", "warn")
            .envs(options.client_api.then(|| ("WK_CLIENTAPI_ADDR", client_api.to_string())))
            .envs(env.iter().cloned())
            .stdin(Stdio::null())
            .stdout(log.try_clone().map_err(write_error)?)
            .stderr(log);
        // Disable the per-user rate limits: each simulated user sends as much as thousands of real users.
        for limit in ["MESSAGES", "BYTES", "NEWCHATS"] {
            command.env(format!("WK_LIMITS_{limit}PERUSER"), "0");
        }
        let child = launch(&mut command, options.cpu)?;
        Ok(LocalServer { child, command, cpu: options.cpu, dir, _ports: ports, tcp, ws, http, client_api })
    }

    /// Stops all `servers` (with SIGKILL if `kill`, otherwise with SIGTERM), restarts them with the same ports and
    /// data, and waits until they are ready. Returns the time at which the first new process was started.
    ///
    /// Starting a pinned server moves the calling thread to the server's CPU, so the thread is pinned to `pin_cpu`
    /// afterwards, if that is set.
    ///
    /// # Errors
    /// Fails if a server does not stop cleanly or does not become ready, or if the thread cannot be pinned.
    pub fn restart(servers: &mut [LocalServer], kill: bool, pin_cpu: Option<usize>) -> Result<Instant> {
        servers.iter_mut().try_for_each(if kill { LocalServer::kill } else { LocalServer::stop })?;
        let start = Instant::now();
        for server in &mut *servers {
            server.child = launch(&mut server.command, server.cpu)?;
        }
        servers.iter_mut().try_for_each(LocalServer::wait_until_ready)?;
        if let Some(cpu) = pin_cpu {
            pin_to_cpu(cpu)?;
        }
        Ok(start)
    }

    /// Kills the server with SIGKILL if it is still running, and waits for it to exit.
    ///
    /// # Errors
    /// Fails if the signal cannot be sent or waiting for the process fails.
    pub fn kill(&mut self) -> Result<()> {
        let killed = self.child.kill().and_then(|()| self.child.wait());
        killed.map(drop).context("failed to kill the server")
    }

    fn wait_until_ready(&mut self) -> Result<()> {
        let deadline = Instant::now() + START_TIMEOUT;
        let api = Api::new(&self.http.to_string());
        loop {
            if let Ok(Some(status)) = self.child.try_wait() {
                bail!("the server exited during startup ({status}). Server log:\n{}", self.log_tail());
            }
            let ready = match api.get("/readyz") {
                // Fall back to `/health` for servers that have no `/readyz`.
                Err(ApiError::Status(404, _)) => api.get("/health").is_ok(),
                response => response.is_ok(),
            };
            if ready && TcpStream::connect(self.tcp).is_ok() {
                return Ok(());
            }
            if Instant::now() > deadline {
                let timeout_secs = START_TIMEOUT.as_secs();
                bail!("the server is not ready after {timeout_secs} s. Server log:\n{}", self.log_tail());
            }
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    /// Returns the last 2,000 bytes of the server's log.
    #[must_use]
    pub fn log_tail(&self) -> String {
        let text = fs::read(self.dir.path().join("server.log")).unwrap_or_default();
        String::from_utf8_lossy(&text[text.len().saturating_sub(2000)..]).into_owned()
    }

    /// Returns the process id of the server.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Prevents the removal of the server's directory on drop, and returns its path.
    pub fn keep(&mut self) -> &Path {
        self.dir.disable_cleanup(true);
        self.dir.path()
    }

    /// Returns the bytes allocated on disk for the server's data and log.
    #[must_use]
    pub fn disk_bytes(&self) -> u64 {
        disk_bytes(self.dir.path())
    }

    /// Sends SIGTERM to the server and waits for it to exit.
    ///
    /// # Errors
    /// Fails if the server exits with an error, or is killed because it is still running after 60 s.
    pub fn stop(&mut self) -> Result<()> {
        if let Some(pid) = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw) {
            let _ = kill_process(pid, Signal::TERM);
        }
        let deadline = Instant::now() + STOP_TIMEOUT;
        while Instant::now() < deadline {
            match self.child.try_wait() {
                Ok(None) => std::thread::sleep(Duration::from_millis(20)),
                Ok(Some(status)) if status.success() => return Ok(()),
                Ok(Some(status)) => {
                    bail!("the server exited with {status}. Server log:\n{}", self.log_tail());
                }
                Err(e) => bail!("failed to wait for the server to exit: {e}"),
            }
        }
        let _ = self.kill();
        Err(anyhow!("the server did not exit within {} s of SIGTERM and was killed", STOP_TIMEOUT.as_secs()))
    }
}

impl Drop for LocalServer {
    fn drop(&mut self) {
        let _ = self.kill();
    }
}

/// Spawns `command`. If `cpu` is set, first pins the calling thread to it, so that all threads of the child process
/// inherit the affinity. The calling thread stays pinned.
fn launch(command: &mut Command, cpu: Option<usize>) -> Result<Child> {
    if let Some(cpu) = cpu {
        pin_to_cpu(cpu)?;
    }
    command.spawn().with_context(|| format!("cannot start {}", command.get_program().display()))
}

/// Pins the calling thread to `cpu`. Threads and processes that it starts later inherit the affinity.
///
/// # Errors
/// Fails if the CPU does not exist or this process may not use it.
pub fn pin_to_cpu(cpu: usize) -> Result<()> {
    platform::pin_to_cpu(cpu).with_context(|| format!("cannot pin to CPU {cpu} (choose another, or use --no-pin)"))
}

/// Raises the open file limit of this process, and returns the new soft limit (`u64::MAX` if unlimited).
pub fn raise_fd_limit() -> u64 {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    // First try a limit of at least 1,048,576, which needs root if it exceeds the hard limit. If that fails, use the
    // hard limit.
    for maximum in [Some(1_048_576), limit.maximum] {
        let new_limit = maximum.max(limit.maximum);
        if setrlimit(Resource::Nofile, Rlimit { current: new_limit, maximum: new_limit }).is_ok() {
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
    client_api: SocketAddr,
    /// The address for connections from the other nodes of the cluster.
    peer: SocketAddr,
    reservations: Vec<Socket>,
}

/// Reserves distinct ports for each node with sockets that are bound but do not listen.
///
/// Linux never chooses a reserved port for another socket that binds to port 0, or for an outgoing connection. The
/// server can still listen on the port, because both sockets set `SO_REUSEADDR`. Other systems would reject the
/// server's bind, so on those systems the reservations are released before returning.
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
        ports.push(Ports {
            tcp: reserve()?,
            ws: reserve()?,
            http: reserve()?,
            client_api: reserve()?,
            peer: reserve()?,
            reservations,
        });
    }
    if !platform::CAN_SHARE_BOUND_PORT {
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
            // `blocks` counts in units of 512 bytes on every file system.
            Ok(meta) => meta.blocks() * 512,
            Err(_) => 0,
        })
        .sum()
}
