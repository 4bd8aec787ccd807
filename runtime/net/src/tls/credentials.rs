//! What a port shows and whom it believes, as its files last said.

use super::explain;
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

/// A certificate with its key, and the threads that sign with it. A connection keeps what held at its handshake.
pub struct Credentials {
    files: CertFiles,
    loaded: Mutex<LoadedConfigs>,
    /// What the log has said is wrong with the files.
    last_logged_error: Mutex<Option<String>>,
    pub(super) workers: HandshakeWorkers,
}

impl Credentials {
    pub(super) fn open(files: &CertFiles, threads: usize) -> Result<Arc<Self>, String> {
        let loaded = Mutex::new(files.load(files.read()?)?);
        let workers = HandshakeWorkers::start(threads).map_err(|e| format!("cannot start a thread for TLS: {e}."))?;
        Ok(Arc::new(Self { files: files.clone(), loaded, last_logged_error: Mutex::default(), workers }))
    }

    pub(super) fn server_config(&self) -> Arc<ServerConfig> {
        lock(&self.loaded).server.clone()
    }

    pub(super) fn is_mutual(&self) -> bool {
        self.files.ca.is_some()
    }

    /// Takes what the files hold now, if it is good. What is wrong is told once, and again whenever somebody has `asked`.
    pub(super) fn reload(&self, on_request: bool) {
        let mut last_logged_error = lock(&self.last_logged_error);
        let error = self.try_reload().err();
        if let Some(reason) = error.as_ref().filter(|_| on_request || *last_logged_error != error) {
            tracing::warn!("{reason} The certificate that was loaded before stays in use.");
        }
        *last_logged_error = error;
    }

    fn try_reload(&self) -> Result<(), String> {
        let contents = self.files.read()?;
        self.files.check_validity_period(&contents)?;
        if lock(&self.loaded).contents != contents {
            let loaded = self.files.load(contents)?;
            if loaded.contents.chain.len() < lock(&self.loaded).contents.chain.len() {
                tracing::warn!(
                    "the new chain of {} is shorter than the one before: if clients refuse it, add the intermediate certificates",
                    self.files.section
                );
            }
            *lock(&self.loaded) = loaded;
            tracing::info!("the certificates of {} are reloaded, and hold for new connections", self.files.section);
        }
        Ok(())
    }

    /// Connects to the node at `addr` (host:port). Returns when each side has accepted the other's certificate.
    ///
    /// # Errors
    /// No connection; says why.
    pub async fn dial(&self, addr: &str) -> Result<TlsStream<TcpStream>, String> {
        let host = addr.rsplit_once(':').map_or(addr, |(host, _)| host).trim_matches(['[', ']']);
        let name = ServerName::try_from(host.to_owned()).map_err(|_| format!("no certificate can name {host}"))?;
        let client_config = lock(&self.loaded).client.clone().ok_or("this is not the certificate of a node")?;
        let connect = async {
            let tcp = TcpStream::connect(addr).await?;
            tcp.set_nodelay(true)?;
            let mut stream = TlsConnector::from(client_config).connect(name, tcp).await?;
            // Our certificate is judged after our part of the handshake. What comes next is the refusal, or the settings of HTTP/2.
            stream.fill_buf().await?;
            Ok(stream)
        };
        connect.await.map_err(|e: io::Error| match e.get_ref().and_then(|inner| inner.downcast_ref()) {
            Some(error) => format!("{}{}", explain::PREFIX, explain::node_error(error)),
            None => e.to_string(),
        })
    }
}
