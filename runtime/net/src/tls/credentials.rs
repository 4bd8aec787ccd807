//! What a port shows and whom it believes, as its files last said.

use super::explain;
use super::files::{Files, Loaded};
use super::workers::Workers;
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
    files: Files,
    loaded: Mutex<Loaded>,
    /// What the log has said is wrong with the files.
    told: Mutex<Option<String>>,
    pub(super) workers: Workers,
}

impl Credentials {
    pub(super) fn open(files: &Files, threads: usize) -> Result<Arc<Self>, String> {
        let loaded = Mutex::new(files.load(files.read()?)?);
        let workers = Workers::start(threads).map_err(|e| format!("cannot start a thread for TLS: {e}."))?;
        Ok(Arc::new(Self { files: files.clone(), loaded, told: Mutex::default(), workers }))
    }

    pub(super) fn server(&self) -> Arc<ServerConfig> {
        lock(&self.loaded).server.clone()
    }

    pub(super) fn is_mutual(&self) -> bool {
        self.files.ca.is_some()
    }

    /// Takes what the files hold now, if it is good. What is wrong is told once, and again whenever somebody has `asked`.
    pub(super) fn renew(&self, asked: bool) {
        let mut told = lock(&self.told);
        let wrong = self.reload().err();
        if let Some(why) = wrong.as_ref().filter(|_| asked || *told != wrong) {
            tracing::warn!("{why} The certificate that was loaded before stays in use.");
        }
        *told = wrong;
    }

    fn reload(&self) -> Result<(), String> {
        let contents = self.files.read()?;
        self.files.check_dates(&contents)?;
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
        let client = lock(&self.loaded).client.clone().ok_or("this is not the certificate of a node")?;
        let connect = async {
            let tcp = TcpStream::connect(addr).await?;
            tcp.set_nodelay(true)?;
            let mut stream = TlsConnector::from(client).connect(name, tcp).await?;
            // Our certificate is judged after our part of the handshake. What comes next is the refusal, or the settings of HTTP/2.
            stream.fill_buf().await?;
            Ok(stream)
        };
        connect.await.map_err(|e: io::Error| match e.get_ref().and_then(|inner| inner.downcast_ref()) {
            Some(error) => format!("{}{}", explain::PREFIX, explain::of_node(error)),
            None => e.to_string(),
        })
    }
}
