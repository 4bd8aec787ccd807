//! A port's certificate, private key and trusted CAs, which can be reloaded from their files.

use super::TlsError;
use super::files::{CertFiles, LoadedConfigs};
use super::workers::HandshakeWorkers;
use rustls::ServerConfig;
use rustls::pki_types::ServerName;
use std::io;
use std::sync::{Arc, Mutex};
use tokio::io::AsyncBufReadExt;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use wukong_util::sync::lock;

/// A certificate, its private key, and the worker threads that run handshakes with them. A reload affects only new
/// connections.
pub struct Credentials {
    files: CertFiles,
    loaded: Mutex<LoadedConfigs>,
    /// The error of the last reload, used to suppress repeated warnings. `None` if that reload succeeded.
    last_logged_error: Mutex<Option<String>>,
    pub(super) workers: HandshakeWorkers,
    /// Whether connections to and from nodes without TLS are allowed (`cluster.allowPlaintext`).
    pub(crate) allows_plaintext: bool,
}

impl Credentials {
    /// Loads `files` and starts `threads` handshake workers.
    pub(super) fn open(files: &CertFiles, threads: usize, allows_plaintext: bool) -> Result<Arc<Self>, TlsError> {
        let loaded = Mutex::new(files.load(files.read()?)?);
        let workers = HandshakeWorkers::start(threads).map_err(TlsError::Thread)?;
        let last_logged_error = Mutex::default();
        Ok(Arc::new(Self { files: files.clone(), loaded, last_logged_error, workers, allows_plaintext }))
    }

    pub(super) fn server_config(&self) -> Arc<ServerConfig> {
        lock(&self.loaded).server.clone()
    }

    /// Returns `true` if these credentials are for mutual TLS between nodes.
    pub(super) fn is_mutual(&self) -> bool {
        self.files.ca.is_some()
    }

    /// Reloads the files if they have changed. If they are invalid, logs a warning and keeps the previous certificate.
    /// If the previous reload failed with the same error, the warning is logged only if `always_log_error` is `true`.
    pub(super) fn reload(&self, always_log_error: bool) {
        let mut last_logged_error = lock(&self.last_logged_error);
        let error = self.try_reload().err().map(|error| error.to_string());
        if let Some(reason) = error.as_ref().filter(|_| always_log_error || *last_logged_error != error) {
            tracing::warn!(error = %reason, "failed to reload certificate; the previous one stays in use");
        }
        *last_logged_error = error;
    }

    fn try_reload(&self) -> Result<(), TlsError> {
        let contents = self.files.read()?;
        self.files.check_validity_period(&contents)?;
        if lock(&self.loaded).contents != contents {
            let loaded = self.files.load(contents)?;
            if loaded.contents.chain.len() < lock(&self.loaded).contents.chain.len() {
                tracing::warn!(
                    section = %self.files.section,
                    "the new certificate chain is shorter than the previous one; if clients reject it, add the \
                     intermediate certificates"
                );
            }
            *lock(&self.loaded) = loaded;
            tracing::info!(section = %self.files.section, "certificates are reloaded and apply to new connections");
        }
        Ok(())
    }

    /// Starts TLS on `tcp`, a connection to the node at `addr` (`host:port`). Returns once each side has accepted the
    /// other's certificate.
    ///
    /// # Errors
    /// Fails if the connection or the handshake fails, or if these credentials are not for mutual TLS.
    pub async fn connect(&self, addr: &str, tcp: TcpStream) -> Result<TlsStream<TcpStream>, TlsError> {
        let host = addr.rsplit_once(':').map_or(addr, |(host, _)| host).trim_matches(['[', ']']);
        let name = ServerName::try_from(host.to_owned()).map_err(|_| TlsError::ServerName(host.to_owned()))?;
        let client_config = lock(&self.loaded).client.clone().ok_or(TlsError::NotMutual)?;
        let connect = async {
            let mut stream = TlsConnector::from(client_config).connect(name, tcp).await?;
            // The peer verifies this node's certificate only after this side of the handshake has finished. Wait for
            // the peer's next message: an alert if it rejects the certificate, and otherwise the HTTP/2 SETTINGS frame.
            stream.fill_buf().await?;
            Ok(stream)
        };
        connect.await.map_err(|e: io::Error| match e.get_ref().and_then(|inner| inner.downcast_ref()) {
            Some(error) => TlsError::Handshake(rustls::Error::clone(error)),
            None => TlsError::Connect(e),
        })
    }
}
