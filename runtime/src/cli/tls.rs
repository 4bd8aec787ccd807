//! The TLS options for client ports, HTTP ports and links between nodes (docs/operations/tls.md).

use super::config::parse_address;
use std::net::SocketAddr;
use std::path::PathBuf;
use wukong_net::tls::{CertFiles, HttpPort, TlsConfig};

#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "TLS (docs/operations/tls.md)")]
pub struct TlsArgs {
    /// Listen address for WebSocket clients over TLS, such as 0.0.0.0:5210.
    #[arg(long, env = "WK_WSSADDR", value_name = "HOST:PORT", value_parser = parse_wss_address)]
    wss_addr: Option<SocketAddr>,

    /// Listen address for TCP clients over TLS.
    #[arg(long, env = "WK_TLS_TCPADDR", value_name = "HOST:PORT", value_parser = parse_address)]
    tls_tcp_addr: Option<SocketAddr>,

    /// HTTP ports that use HTTPS: the HTTP API (api), the console (manager) or the chat page (demo). These ports accept
    /// plain HTTP only from this host.
    #[arg(long, env = "WK_TLS_HTTPS", value_name = "api|manager|demo", value_delimiter = ',')]
    https: Vec<HttpPort>,

    /// PEM certificate chain for --wss-addr, --tls-tcp-addr and --https. It is reloaded when the file changes.
    #[arg(long, env = "WK_WSSCONFIG_CERTFILE", value_name = "FILE")]
    cert_file: Option<PathBuf>,

    /// PEM private key for --cert-file.
    #[arg(long, env = "WK_WSSCONFIG_KEYFILE", value_name = "FILE")]
    key_file: Option<PathBuf>,

    /// PEM certificate that this node presents to other nodes. Set this option on all nodes or on none.
    #[arg(long, env = "WK_CLUSTER_CERTFILE", value_name = "FILE")]
    cluster_cert_file: Option<PathBuf>,

    /// PEM private key for --cluster-cert-file.
    #[arg(long, env = "WK_CLUSTER_KEYFILE", value_name = "FILE")]
    cluster_key_file: Option<PathBuf>,

    /// PEM certificates of the CAs that sign the node certificates.
    #[arg(long, env = "WK_CLUSTER_CAFILE", value_name = "FILE")]
    cluster_ca_file: Option<PathBuf>,
}

impl TlsArgs {
    /// Returns `true` if at least one client port or HTTP port uses TLS.
    fn has_tls_port(&self) -> bool {
        self.wss_addr.is_some() || self.tls_tcp_addr.is_some() || !self.https.is_empty()
    }

    /// Returns a warning if a certificate or key is set but no port uses it.
    pub fn unused_setting_warning(&self) -> Option<String> {
        let unused = (self.cert_file.is_some() || self.key_file.is_some()) && !self.has_tls_port();
        unused.then(|| "wssConfig has no effect: set wssAddr, tls.tcpAddr or tls.https to enable TLS.".to_owned())
    }

    /// Returns the TLS configuration.
    ///
    /// # Errors
    /// Fails if a required certificate, key or CA file is not specified.
    pub fn settings(&self) -> Result<TlsConfig, String> {
        let public = match (self.cert_file.clone(), self.key_file.clone()) {
            _ if !self.has_tls_port() => None,
            (Some(cert), Some(key)) => Some(CertFiles { section: "wssConfig", cert, key, ca: None }),
            _ => return Err(MISSING_CERTIFICATE.to_owned()),
        };
        let cluster =
            match (self.cluster_cert_file.clone(), self.cluster_key_file.clone(), self.cluster_ca_file.clone()) {
                (None, None, None) => None,
                (Some(cert), Some(key), ca @ Some(_)) => Some(CertFiles { section: "cluster", cert, key, ca }),
                _ => return Err(INCOMPLETE_CLUSTER_TLS.to_owned()),
            };
        Ok(TlsConfig { public, wss: self.wss_addr, tcp: self.tls_tcp_addr, https: self.https.clone(), cluster })
    }
}

const MISSING_CERTIFICATE: &str = "wssAddr, tls.tcpAddr and tls.https need a certificate: set wssConfig.certFile and \
                                   wssConfig.keyFile (--cert-file, --key-file). If a proxy terminates TLS, set \
                                   external.wssAddr to the proxy's address instead.";
const INCOMPLETE_CLUSTER_TLS: &str =
    "TLS between nodes needs all of cluster.certFile, cluster.keyFile and cluster.caFile.";

fn parse_wss_address(text: &str) -> Result<SocketAddr, String> {
    parse_address(text.strip_prefix("wss://").unwrap_or(text))
}
