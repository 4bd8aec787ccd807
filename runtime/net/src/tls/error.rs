//! The errors of loading certificates and of dialing another node. Each message includes the remedy, if there is one.

use super::explain;
use std::io;
use std::path::PathBuf;
use wukong_client::tls::KEY_REMEDY;

/// The reason why TLS could not be set up, or why a connection to another node failed.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A configured file cannot be used.
    #[error("{key} {}: {problem}.", path.display())]
    File {
        /// The configuration key that names the file, such as `cluster.certFile`.
        key: String,
        /// The path of the file.
        path: PathBuf,
        /// The problem with the file.
        problem: PemFileError,
    },
    /// rustls rejected the configuration.
    #[error("failed to set up TLS: {0}.")]
    Setup(String),
    /// A handshake thread or the reload thread could not be started.
    #[error("failed to start a TLS thread: {0}.")]
    Thread(io::Error),
    /// The host of a peer address cannot appear in a certificate.
    #[error("{0} is not a valid TLS server name")]
    ServerName(String),
    /// The credentials have no CA file.
    #[error("the certificate is not configured for use between nodes")]
    NotMutual,
    /// The handshake with another node failed.
    #[error("{}{}", super::ERROR_PREFIX, explain::node_error(.0))]
    Handshake(rustls::Error),
    /// The connection to another node failed.
    #[error("{0}")]
    Connect(io::Error),
}

/// The reason why a PEM file cannot be used. The message does not start with the path.
#[derive(Debug, thiserror::Error)]
pub enum PemFileError {
    /// The file cannot be read.
    #[error("{0}. Specify a file that the server's user can read")]
    Read(io::Error),
    /// The file exceeds the size limit.
    #[error("the file is larger than 1 MiB. Specify a PEM file")]
    TooLarge,
    /// The file has no valid certificate block.
    #[error(
        "the file has no certificate or a malformed one. Specify a PEM file with a BEGIN CERTIFICATE block. To convert \
         a DER file, run `openssl x509 -inform der -in FILE -out cert.pem`"
    )]
    NoCertificate,
    /// The key in this file has a password.
    #[error("the key is encrypted. To remove its password, run `openssl pkey -in {0} -out plain-key.pem`")]
    EncryptedKey(PathBuf),
    /// This file has no valid key block.
    #[error(
        "the file has no private key in PEM format. To convert a key, run `openssl pkey -in {0} -out plain-key.pem`"
    )]
    NoKey(PathBuf),
    /// rustls does not support the key's algorithm or size.
    #[error("unsupported key. {}", KEY_REMEDY)]
    UnsupportedKey,
    /// The certificate does not belong to the key in this file.
    #[error("the certificate at the start of the file does not belong to the key in {0}")]
    KeyMismatch(PathBuf),
    /// The certificate failed verification.
    #[error("the certificate {}", explain::certificate_error(.0))]
    Certificate(Box<rustls::Error>),
    /// The certificates cannot serve as CAs.
    #[error("{0}")]
    InvalidCa(String),
}
