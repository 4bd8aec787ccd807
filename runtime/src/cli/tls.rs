//! The options about TLS (docs/operations/tls.md).

use super::config::parse_address;
use std::net::SocketAddr;
use std::path::PathBuf;
use wukong_net::tls::{CertFiles, HttpPort, TlsConfig};

#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "TLS (docs/operations/tls.md)")]
pub struct TlsArgs {
    /// Where clients connect over WebSocket with TLS, like 0.0.0.0:5210
    #[arg(long, env = "WK_WSSADDR", value_name = "HOST:PORT", value_parser = parse_wss_address)]
    wss_addr: Option<SocketAddr>,

    /// Where clients connect over TCP with TLS
    #[arg(long, env = "WK_TLS_TCPADDR", value_name = "HOST:PORT", value_parser = parse_address)]
    tls_tcp_addr: Option<SocketAddr>,

    /// Ports that speak HTTPS. They take plain HTTP from this machine only
    #[arg(long, env = "WK_TLS_HTTPS", value_name = "api|manager|demo", value_delimiter = ',')]
    https: Vec<HttpPort>,

    /// The certificate of all these with its chain, in PEM. It is reloaded when the file changes
    #[arg(long, env = "WK_WSSCONFIG_CERTFILE", value_name = "FILE")]
    cert_file: Option<PathBuf>,

    /// Its private key
    #[arg(long, env = "WK_WSSCONFIG_KEYFILE", value_name = "FILE")]
    key_file: Option<PathBuf>,

    /// The certificate that this node shows to other nodes. All nodes have one, or none
    #[arg(long, env = "WK_CLUSTER_CERTFILE", value_name = "FILE")]
    cluster_cert_file: Option<PathBuf>,

    /// Its private key
    #[arg(long, env = "WK_CLUSTER_KEYFILE", value_name = "FILE")]
    cluster_key_file: Option<PathBuf>,

    /// The authorities that sign the certificates of nodes
    #[arg(long, env = "WK_CLUSTER_CAFILE", value_name = "FILE")]
    cluster_ca_file: Option<PathBuf>,
}

impl TlsArgs {
    fn has_port(&self) -> bool {
        self.wss_addr.is_some() || self.tls_tcp_addr.is_some() || !self.https.is_empty()
    }

    /// A warning, if a certificate is named in vain.
    pub fn unused_setting_warning(&self) -> Option<String> {
        let unused = (self.cert_file.is_some() || self.key_file.is_some()) && !self.has_port();
        unused.then(|| "wssConfig has no effect: no port has TLS without wssAddr, tls.tcpAddr or tls.https.".to_owned())
    }

    /// # Errors
    /// What is missing.
    pub fn settings(&self) -> Result<TlsConfig, String> {
        let public = match (self.cert_file.clone(), self.key_file.clone()) {
            _ if !self.has_port() => None,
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

const MISSING_CERTIFICATE: &str = "wssAddr, tls.tcpAddr and tls.https need a certificate: set wssConfig.certFile and wssConfig.keyFile \
                              (--cert-file, --key-file). If a proxy does the TLS, name that with external.wssAddr instead.";
const INCOMPLETE_CLUSTER_TLS: &str =
    "TLS between nodes needs all of cluster.certFile, cluster.keyFile and cluster.caFile.";

fn parse_wss_address(text: &str) -> Result<SocketAddr, String> {
    parse_address(text.strip_prefix("wss://").unwrap_or(text))
}
