//! Which ports of a node have TLS, and the thread that keeps their certificates fresh.

use super::limits::WORKERS_MAX;
use super::{CertFiles, Credentials};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// A port that speaks HTTP.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum HttpPort {
    /// The HTTP API
    Api,
    /// The console
    Manager,
    /// The chat page
    Demo,
}

/// What the operator chose.
#[derive(Clone, Debug, Default)]
pub struct TlsConfig {
    /// The certificate of all ports but that for other nodes.
    pub public: Option<CertFiles>,
    /// Where clients connect with WebSocket over TLS.
    pub wss: Option<SocketAddr>,
    /// Where they connect with TCP and TLS.
    pub tcp: Option<SocketAddr>,
    /// The ports that want HTTPS from other machines.
    pub https: Vec<HttpPort>,
    /// The certificate between nodes.
    pub cluster: Option<CertFiles>,
}

impl TlsConfig {
    /// Whether a start would take the files.
    ///
    /// # Errors
    /// What is wrong with which, and the remedy.
    pub fn check(&self) -> Result<(), String> {
        self.public.iter().chain(&self.cluster).try_for_each(|files| files.load(files.read()?).map(drop))
    }

    /// What the address of a site begins with.
    #[must_use]
    pub fn scheme(&self, port: HttpPort) -> &'static str {
        if self.https.contains(&port) { "https" } else { "http" }
    }
}

/// The credentials of a running node. Without any it has no thread.
#[derive(Clone)]
pub struct Tls {
    /// For clients, back ends and browsers.
    pub public: Option<Arc<Credentials>>,
    /// For other nodes. They have a worker of their own, so that no crowd of clients delays a link.
    pub cluster: Option<Arc<Credentials>>,
    https: Vec<HttpPort>,
}

impl Tls {
    /// Loads the certificates, and checks their files for changes every `interval`.
    ///
    /// # Errors
    /// What is wrong with which file, and the remedy.
    pub fn start(config: &TlsConfig, interval: Duration) -> Result<Self, String> {
        let cpus = std::thread::available_parallelism().map_or(1, usize::from);
        let open = |files: &Option<CertFiles>, threads| {
            files.as_ref().map(|files| open_and_watch(files, threads, interval)).transpose()
        };
        let public = open(&config.public, (cpus / 2).clamp(1, WORKERS_MAX))?;
        Ok(Self { public, cluster: open(&config.cluster, 1)?, https: config.https.clone() })
    }

    /// Those of a site, if it has TLS.
    #[must_use]
    pub fn https_credentials(&self, port: HttpPort) -> Option<Arc<Credentials>> {
        self.public.clone().filter(|_| self.https.contains(&port))
    }

    /// Reads the files now. The log says what came of it.
    pub fn reload(&self) {
        self.public.iter().chain(&self.cluster).for_each(|credentials| credentials.reload(true));
    }
}

/// Contents are compared and not times, so it does not matter how files are replaced: in place, by a rename, or behind a link.
fn open_and_watch(files: &CertFiles, threads: usize, interval: Duration) -> Result<Arc<Credentials>, String> {
    let credentials = Credentials::open(files, threads)?;
    let weak = Arc::downgrade(&credentials);
    let watch = move || {
        while weak.upgrade().map(|credentials| credentials.reload(false)).is_some() {
            std::thread::sleep(interval);
        }
    };
    let thread = std::thread::Builder::new().name("certificates".to_owned()).spawn(watch);
    thread.map(|_| credentials).map_err(|e| format!("cannot start a thread for TLS: {e}."))
}
