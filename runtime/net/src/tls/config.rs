//! The TLS configuration of a node's ports, and the threads that reload changed certificates.

use super::limits::WORKERS_MAX;
use super::{CertFiles, Credentials, TlsError};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// One of the node's HTTP ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum HttpPort {
    /// The HTTP API
    Api,
    /// The console
    Manager,
    /// The chat page
    Demo,
    /// The client API
    Client,
}

/// The TLS settings of a node.
#[derive(Clone, Debug, Default)]
pub struct TlsConfig {
    /// The certificate for all ports except the peer port (the port to which other nodes connect). `None` if no TLS is
    /// configured for clients or HTTP.
    pub public: Option<CertFiles>,
    /// The listen address for WebSocket clients that use TLS. `None` disables the port.
    pub wss: Option<SocketAddr>,
    /// The listen address for TCP clients that use TLS. `None` disables the port.
    pub tcp: Option<SocketAddr>,
    /// The HTTP ports that require HTTPS for requests from other hosts.
    pub https: Vec<HttpPort>,
    /// The certificate for mutual TLS between nodes. `None` if the peer port does not use TLS.
    pub cluster: Option<CertFiles>,
    /// Whether this node also connects without TLS to nodes that have no certificate, and accepts such connections.
    pub cluster_allows_plaintext: bool,
}

impl TlsConfig {
    /// Checks that the certificate files can be loaded, as they would be at startup.
    ///
    /// # Errors
    /// Returns an error that names the file, the problem and the remedy.
    pub fn check(&self) -> Result<(), TlsError> {
        self.public.iter().chain(&self.cluster).try_for_each(|files| files.load(files.read()?).map(drop))
    }

    /// Returns the URL scheme of `port`: `https` or `http`.
    #[must_use]
    pub fn scheme(&self, port: HttpPort) -> &'static str {
        if self.https.contains(&port) { "https" } else { "http" }
    }
}

/// The TLS credentials of a running node. Each configured certificate has its own threads for handshakes and reloading.
#[derive(Clone)]
pub struct Tls {
    /// The credentials for clients, backends and browsers.
    pub public: Option<Arc<Credentials>>,
    /// The credentials for other nodes. These credentials have their own handshake thread, so that a burst of client
    /// handshakes cannot delay a link between nodes.
    pub cluster: Option<Arc<Credentials>>,
    https: Vec<HttpPort>,
}

impl Tls {
    /// Loads the certificates, and checks their files for changes every `interval`.
    ///
    /// # Errors
    /// Fails if a certificate file cannot be loaded or a thread cannot be started. For a file, the message names the
    /// file, the problem and the remedy.
    pub fn start(config: &TlsConfig, interval: Duration) -> Result<Self, TlsError> {
        let cpus = wukong_util::resources::Resources::available().cpus;
        let open = |files: &Option<CertFiles>, handshake_threads, allows_plaintext| {
            let open = |files| watch(Credentials::open(files, handshake_threads, allows_plaintext)?, interval);
            files.as_ref().map(open).transpose()
        };
        let public = open(&config.public, (cpus / 2).clamp(1, WORKERS_MAX), false)?;
        let cluster = open(&config.cluster, 1, config.cluster_allows_plaintext)?;
        Ok(Self { public, cluster, https: config.https.clone() })
    }

    /// Returns the credentials for `port`, or `None` if the port does not use HTTPS.
    #[must_use]
    pub fn https_credentials(&self, port: HttpPort) -> Option<Arc<Credentials>> {
        self.public.clone().filter(|_| self.https.contains(&port))
    }

    /// Reloads the certificate files immediately. Changes and errors are logged.
    pub fn reload(&self) {
        self.public.iter().chain(&self.cluster).for_each(|credentials| credentials.reload(true));
    }
}

/// Spawns a thread that reloads the files of `credentials` every `interval` until the credentials are dropped.
///
/// Changes are detected by content, not by modification time. The files can therefore be replaced in place, by a
/// rename, or through a symlink.
fn watch(credentials: Arc<Credentials>, interval: Duration) -> Result<Arc<Credentials>, TlsError> {
    let weak = Arc::downgrade(&credentials);
    let reload_loop = move || {
        while weak.upgrade().map(|credentials| credentials.reload(false)).is_some() {
            std::thread::sleep(interval);
        }
    };
    let thread = std::thread::Builder::new().name("certificates".to_owned()).spawn(reload_loop);
    thread.map(|_| credentials).map_err(TlsError::Thread)
}
