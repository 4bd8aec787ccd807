//! Which ports of a node have TLS, and the thread that keeps their certificates fresh.

use super::limits::WORKERS_MAX;
use super::{Credentials, Files};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// A port that speaks HTTP.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Site {
    /// The HTTP API
    Api,
    /// The console
    Manager,
    /// The chat page
    Demo,
}

/// What the operator chose.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// The certificate of all ports but that for other nodes.
    pub public: Option<Files>,
    /// Where clients connect with WebSocket over TLS.
    pub wss: Option<SocketAddr>,
    /// Where they connect with TCP and TLS.
    pub tcp: Option<SocketAddr>,
    /// The ports that want HTTPS from other machines.
    pub https: Vec<Site>,
    /// The certificate between nodes.
    pub nodes: Option<Files>,
}

impl Settings {
    /// Whether a start would take the files.
    ///
    /// # Errors
    /// What is wrong with which, and the remedy.
    pub fn check(&self) -> Result<(), String> {
        self.public.iter().chain(&self.nodes).try_for_each(|files| files.load(files.read()?).map(drop))
    }

    /// What the address of a site begins with.
    #[must_use]
    pub fn scheme(&self, site: Site) -> &'static str {
        if self.https.contains(&site) { "https" } else { "http" }
    }
}

/// The credentials of a running node. Without any it has no thread.
#[derive(Clone)]
pub struct Tls {
    /// For clients, back ends and browsers.
    pub public: Option<Arc<Credentials>>,
    /// For other nodes. They have a worker of their own, so that no crowd of clients delays a link.
    pub nodes: Option<Arc<Credentials>>,
    https: Vec<Site>,
}

impl Tls {
    /// Loads the certificates, and checks their files for changes every `interval`.
    ///
    /// # Errors
    /// What is wrong with which file, and the remedy.
    pub fn start(settings: &Settings, interval: Duration) -> Result<Self, String> {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        let open =
            |files: &Option<Files>, threads| files.as_ref().map(|files| followed(files, threads, interval)).transpose();
        let public = open(&settings.public, (processors / 2).clamp(1, WORKERS_MAX))?;
        Ok(Self { public, nodes: open(&settings.nodes, 1)?, https: settings.https.clone() })
    }

    /// Those of a site, if it has TLS.
    #[must_use]
    pub fn https(&self, site: Site) -> Option<Arc<Credentials>> {
        self.public.clone().filter(|_| self.https.contains(&site))
    }

    /// Reads the files now. The log says what came of it.
    pub fn renew(&self) {
        self.public.iter().chain(&self.nodes).for_each(|credentials| credentials.renew(true));
    }
}

/// Contents are compared and not times, so it does not matter how files are replaced: in place, by a rename, or behind a link.
fn followed(files: &Files, threads: usize, interval: Duration) -> Result<Arc<Credentials>, String> {
    let credentials = Credentials::open(files, threads)?;
    let weak = Arc::downgrade(&credentials);
    let follow = move || {
        while weak.upgrade().map(|credentials| credentials.renew(false)).is_some() {
            std::thread::sleep(interval);
        }
    };
    let thread = std::thread::Builder::new().name("certificates".to_owned()).spawn(follow);
    thread.map(|_| credentials).map_err(|e| format!("cannot start a thread for TLS: {e}."))
}
