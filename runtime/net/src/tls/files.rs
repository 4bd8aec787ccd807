//! Reads PEM files and builds the rustls configurations from them.

use super::limits::FILE_BYTES_MAX;
use super::node_verifier::NodeVerifier;
use super::{PemFileError, TlsError, explain};
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor};
use rustls::crypto::ring;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{ClientConfig, Error, RootCertStore, ServerConfig};
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use wukong_client::tls::{Verifier, provider};

/// The paths of a certificate and its related PEM files.
#[derive(Clone, Debug)]
pub struct CertFiles {
    /// The name of the configuration section that holds these paths. Used in error messages.
    pub section: &'static str,
    /// The certificate chain: the leaf certificate first, then any intermediate certificates.
    pub cert: PathBuf,
    /// The private key of the leaf certificate.
    pub key: PathBuf,
    /// The CA certificates for mutual TLS between nodes. One of these CAs must have signed the peer's certificate.
    /// `None` for the client and HTTP ports, which do not request client certificates.
    pub ca: Option<PathBuf>,
}

/// The parsed contents of the PEM files.
#[derive(PartialEq, Eq)]
pub(super) struct PemContents {
    /// The certificate chain, leaf first. Never empty.
    pub chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    ca_certs: Vec<CertificateDer<'static>>,
}

/// The rustls configurations, and the file contents from which they were built.
pub(super) struct LoadedConfigs {
    pub contents: PemContents,
    pub server: Arc<ServerConfig>,
    /// The configuration for dialing other nodes. `None` unless the files are for mutual TLS.
    pub client: Option<Arc<ClientConfig>>,
}

fn setup_error(error: impl std::fmt::Display) -> TlsError {
    TlsError::Setup(error.to_string())
}

fn read_file(path: &Path) -> Result<Vec<u8>, PemFileError> {
    let mut bytes = Vec::new();
    match File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)) {
        Err(e) => Err(PemFileError::Read(e)),
        Ok(read) if read as u64 > FILE_BYTES_MAX => Err(PemFileError::TooLarge),
        Ok(_) => Ok(bytes),
    }
}

/// Reads the certificates of a PEM file. The result is never empty.
///
/// # Errors
/// Returns the problem and its remedy, without the path.
pub fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, PemFileError> {
    let certs: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&read_file(path)?).collect();
    certs.ok().filter(|certs| !certs.is_empty()).ok_or(PemFileError::NoCertificate)
}

fn read_key(path: &Path) -> Result<PrivateKeyDer<'static>, PemFileError> {
    let bytes = read_file(path)?;
    // PKCS#8 has the word in the label of the block, and the traditional format has it in a `Proc-Type` header.
    let text = String::from_utf8_lossy(&bytes);
    let is_encrypted = text.contains("ENCRYPTED PRIVATE KEY") || text.contains("4,ENCRYPTED");
    let problem = if is_encrypted { PemFileError::EncryptedKey } else { PemFileError::NoKey };
    PrivateKeyDer::from_pem_slice(&bytes).map_err(|_| problem(path.to_owned()))
}

impl CertFiles {
    fn file_error(&self, config_key: &str, path: &Path, problem: PemFileError) -> TlsError {
        TlsError::File { key: format!("{}.{config_key}", self.section), path: path.to_owned(), problem }
    }

    fn certificate_error(&self, error: Error) -> TlsError {
        self.file_error("certFile", &self.cert, PemFileError::Certificate(error.into()))
    }

    fn read_certificates(&self, config_key: &str, path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        read_certificates(path).map_err(|problem| self.file_error(config_key, path, problem))
    }

    pub(super) fn read(&self) -> Result<PemContents, TlsError> {
        Ok(PemContents {
            chain: self.read_certificates("certFile", &self.cert)?,
            key: read_key(&self.key).map_err(|problem| self.file_error("keyFile", &self.key, problem))?,
            ca_certs: self.ca.as_ref().map_or(Ok(Vec::new()), |path| self.read_certificates("caFile", path))?,
        })
    }

    /// Checks that the current time is within the leaf certificate's validity period.
    pub(super) fn check_validity_period(&self, contents: &PemContents) -> Result<(), TlsError> {
        // The verifier checks the validity period before it looks for a CA, so an empty root store is enough. All other
        // errors, such as the unknown CA, are ignored.
        let result = ParsedCertificate::try_from(&contents.chain[0]).and_then(|leaf| {
            verify_server_cert_signed_by_trust_anchor(&leaf, &RootCertStore::empty(), &[], UnixTime::now(), &[])
        });
        match result {
            Err(error) if explain::is_validity_error(&error) => Err(self.certificate_error(error)),
            _ => Ok(()),
        }
    }

    /// Builds the rustls configurations from `contents`. Fails if the key or a certificate cannot be used.
    pub(super) fn load(&self, contents: PemContents) -> Result<LoadedConfigs, TlsError> {
        let certified_key = CertifiedKey::from_der(contents.chain.clone(), contents.key.clone_key(), &provider());
        let resolver = Arc::new(SingleCertAndKey::from(certified_key.map_err(|error| match error {
            Error::InconsistentKeys(_) => {
                self.file_error("certFile", &self.cert, PemFileError::KeyMismatch(self.key.clone()))
            }
            Error::InvalidCertificate(_) => self.certificate_error(error),
            _ => self.file_error("keyFile", &self.key, PemFileError::UnsupportedKey),
        })?));
        if let Some(ca) = &self.ca {
            return self.load_mutual(contents, ca, resolver);
        }
        let builder = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
        let mut server = builder.map_err(setup_error)?.with_no_client_auth().with_cert_resolver(resolver);
        // Enable session tickets, because mobile clients reconnect often. Resuming a session with a ticket needs no
        // signature and no per-session memory on the server.
        server.ticketer = ring::Ticketer::new().map_err(setup_error)?;
        Ok(LoadedConfigs { contents, server: server.into(), client: None })
    }

    /// Builds the server and client configurations for mutual TLS 1.3 between nodes.
    fn load_mutual(
        &self,
        contents: PemContents,
        ca: &Path,
        resolver: Arc<SingleCertAndKey>,
    ) -> Result<LoadedConfigs, TlsError> {
        let verifier = Verifier::new(contents.ca_certs.clone());
        let verifier =
            Arc::new(verifier.map_err(|e| self.file_error("caFile", ca, PemFileError::InvalidCa(e.to_string())))?);
        let node_verifier = Arc::new(NodeVerifier::new(verifier.clone()).map_err(setup_error)?);
        // Verify this node's own certificate as the other nodes will: as a client certificate and as a server
        // certificate.
        let leaf = &contents.chain[0];
        let intermediates = &contents.chain[1..];
        let now = UnixTime::now();
        node_verifier
            .verify_client_cert(leaf, intermediates, now)
            .and_then(|_| verifier.verify_chain(leaf, intermediates, now))
            .map_err(|error| self.certificate_error(error))?;

        let server = ServerConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13]);
        let mut server =
            server.map_err(setup_error)?.with_client_cert_verifier(node_verifier).with_cert_resolver(resolver.clone());
        let client = ClientConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13]);
        let mut client = client
            .map_err(setup_error)?
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_client_cert_resolver(resolver);
        // Disable resumption, because a resumed session skips certificate verification.
        server.send_tls13_tickets = 0;
        client.resumption = Resumption::disabled();
        Ok(LoadedConfigs { contents, server: server.into(), client: Some(client.into()) })
    }
}
