//! Reads PEM files and builds the rustls configurations from them.

use super::explain;
use super::limits::FILE_BYTES_MAX;
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{ClientConfig, Error, RootCertStore, ServerConfig};
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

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

fn provider() -> Arc<CryptoProvider> {
    #[allow(deprecated, reason = "ring has no post-quantum key exchange, but the alternatives are too slow to build")]
    ring::default_provider().into()
}

fn setup_error(error: impl std::fmt::Display) -> String {
    format!("failed to set up TLS: {error}.")
}

impl CertFiles {
    fn file_error(&self, config_key: &str, path: &Path, reason: &str) -> String {
        format!("{}.{config_key} {}: {reason}.", self.section, path.display())
    }

    fn certificate_error(&self, reason: &str) -> String {
        self.file_error("certFile", &self.cert, &format!("the certificate {reason}"))
    }

    fn read_file(&self, config_key: &str, path: &Path) -> Result<Vec<u8>, String> {
        let mut bytes = Vec::new();
        match File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)) {
            Err(e) => {
                Err(self.file_error(config_key, path, &format!("{e}. Specify a file that the server's user can read")))
            }
            Ok(read) if read as u64 > FILE_BYTES_MAX => {
                Err(self.file_error(config_key, path, "the file is larger than 1 MiB. Specify a PEM file"))
            }
            Ok(_) => Ok(bytes),
        }
    }

    fn read_certificates(&self, config_key: &str, path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
        let certs: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&self.read_file(config_key, path)?).collect();
        let reason =
            "the file has no certificate or a malformed one. Specify a PEM file with a BEGIN CERTIFICATE block";
        certs.ok().filter(|certs| !certs.is_empty()).ok_or_else(|| self.file_error(config_key, path, reason))
    }

    pub(super) fn read(&self) -> Result<PemContents, String> {
        let no_key = |_| {
            self.file_error("keyFile", &self.key, "the file has no private key. Specify a PEM file without a password")
        };
        Ok(PemContents {
            chain: self.read_certificates("certFile", &self.cert)?,
            key: PrivateKeyDer::from_pem_slice(&self.read_file("keyFile", &self.key)?).map_err(no_key)?,
            ca_certs: self.ca.as_ref().map_or(Ok(Vec::new()), |path| self.read_certificates("caFile", path))?,
        })
    }

    /// Checks that the current time is within the leaf certificate's validity period.
    pub(super) fn check_validity_period(&self, contents: &PemContents) -> Result<(), String> {
        // The verifier checks the validity period before it looks for a CA, so an empty root store is enough. All other
        // errors, such as the unknown CA, are ignored.
        let result = ParsedCertificate::try_from(&contents.chain[0]).and_then(|leaf| {
            verify_server_cert_signed_by_trust_anchor(&leaf, &RootCertStore::empty(), &[], UnixTime::now(), &[])
        });
        result
            .err()
            .as_ref()
            .and_then(explain::validity_error)
            .map_or(Ok(()), |reason| Err(self.certificate_error(reason)))
    }

    /// Builds the rustls configurations from `contents`. Fails if the key or a certificate cannot be used.
    pub(super) fn load(&self, contents: PemContents) -> Result<LoadedConfigs, String> {
        let certified_key = CertifiedKey::from_der(contents.chain.clone(), contents.key.clone_key(), &provider());
        let resolver = Arc::new(SingleCertAndKey::from(certified_key.map_err(|error| match error {
            Error::InconsistentKeys(_) => self.certificate_error(&format!(
                "at the start of the file does not belong to the key in {}",
                self.key.display()
            )),
            Error::InvalidCertificate(_) => self.certificate_error(&explain::certificate_error(&error)),
            _ => self.file_error(
                "keyFile",
                &self.key,
                "unsupported key. Use P-256, P-384, Ed25519, or RSA with 2048 to 4096 bits",
            ),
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
    ) -> Result<LoadedConfigs, String> {
        let mut roots = RootCertStore::empty();
        for ca_cert in &contents.ca_certs {
            roots.add(ca_cert.clone()).map_err(|e| self.file_error("caFile", ca, &e.to_string()))?;
        }
        let roots = Arc::new(roots);
        let verifier =
            WebPkiClientVerifier::builder_with_provider(roots.clone(), provider()).build().map_err(setup_error)?;
        // Verify this node's own certificate as the other nodes will: as a client certificate and as a server
        // certificate.
        let (leaf, intermediates, now) = (&contents.chain[0], &contents.chain[1..], UnixTime::now());
        let algorithms = provider().signature_verification_algorithms.all;
        verifier
            .verify_client_cert(leaf, intermediates, now)
            .and_then(|_| ParsedCertificate::try_from(leaf))
            .and_then(|leaf| verify_server_cert_signed_by_trust_anchor(&leaf, &roots, intermediates, now, algorithms))
            .map_err(|error| self.certificate_error(&explain::certificate_error(&error)))?;

        let server = ServerConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13]);
        let mut server =
            server.map_err(setup_error)?.with_client_cert_verifier(verifier).with_cert_resolver(resolver.clone());
        let client = ClientConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13]);
        let mut client = client.map_err(setup_error)?.with_root_certificates(roots).with_client_cert_resolver(resolver);
        // Disable resumption, because a resumed session skips certificate verification.
        (server.send_tls13_tickets, client.resumption) = (0, Resumption::disabled());
        Ok(LoadedConfigs { contents, server: server.into(), client: Some(client.into()) })
    }
}
