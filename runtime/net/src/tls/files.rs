//! From files in PEM to what rustls works with.

use super::explain;
use super::limits::FILE_MAX;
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

/// Where a certificate is.
#[derive(Clone, Debug)]
pub struct Files {
    /// The section of the configuration that names them.
    pub section: &'static str,
    /// The certificate, then those between it and its authority.
    pub cert: PathBuf,
    /// Its private key.
    pub key: PathBuf,
    /// Between nodes: the authorities, of which one must have signed the certificate of the other side.
    pub ca: Option<PathBuf>,
}

/// What the files held at one time.
#[derive(PartialEq, Eq)]
pub(super) struct Contents {
    /// Never empty.
    pub chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    authorities: Vec<CertificateDer<'static>>,
}

/// What was made of it.
pub(super) struct Loaded {
    pub contents: Contents,
    pub server: Arc<ServerConfig>,
    /// Only between nodes.
    pub client: Option<Arc<ClientConfig>>,
}

fn provider() -> Arc<CryptoProvider> {
    #[allow(deprecated, reason = "ring has no post-quantum key exchange; what has one takes too long to build")]
    ring::default_provider().into()
}

fn not_set_up(error: impl std::fmt::Display) -> String {
    format!("TLS cannot be set up: {error}.")
}

impl Files {
    fn wrong(&self, key: &str, path: &Path, why: &str) -> String {
        format!("{}.{key} {}: {why}.", self.section, path.display())
    }

    fn wrong_certificate(&self, why: &str) -> String {
        self.wrong("certFile", &self.cert, &format!("the certificate {why}"))
    }

    fn bytes(&self, key: &str, path: &Path) -> Result<Vec<u8>, String> {
        let mut bytes = Vec::new();
        match File::open(path).and_then(|file| file.take(FILE_MAX + 1).read_to_end(&mut bytes)) {
            Err(e) => Err(self.wrong(key, path, &format!("{e}. Name a file that the server's user may read"))),
            Ok(read) if read as u64 > FILE_MAX => {
                Err(self.wrong(key, path, "it has more than 1 MiB. Name a file in PEM"))
            }
            Ok(_) => Ok(bytes),
        }
    }

    fn certificates(&self, key: &str, path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
        let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&self.bytes(key, path)?).collect();
        let why = "it has no certificate, or a broken one. Name a file in PEM, with BEGIN CERTIFICATE";
        all.ok().filter(|all| !all.is_empty()).ok_or_else(|| self.wrong(key, path, why))
    }

    pub(super) fn read(&self) -> Result<Contents, String> {
        let no_key =
            |_| self.wrong("keyFile", &self.key, "it has no private key. Name a file in PEM, without a password");
        Ok(Contents {
            chain: self.certificates("certFile", &self.cert)?,
            key: PrivateKeyDer::from_pem_slice(&self.bytes("keyFile", &self.key)?).map_err(no_key)?,
            authorities: self.ca.as_ref().map_or(Ok(Vec::new()), |path| self.certificates("caFile", path))?,
        })
    }

    /// Whether the certificate is valid now.
    pub(super) fn check_dates(&self, contents: &Contents) -> Result<(), String> {
        // Dates are judged before an authority is looked for, so none has to be known.
        let judged = ParsedCertificate::try_from(&contents.chain[0]).and_then(|own| {
            verify_server_cert_signed_by_trust_anchor(&own, &RootCertStore::empty(), &[], UnixTime::now(), &[])
        });
        judged.err().as_ref().and_then(explain::of_dates).map_or(Ok(()), |why| Err(self.wrong_certificate(why)))
    }

    pub(super) fn load(&self, contents: Contents) -> Result<Loaded, String> {
        let pair = CertifiedKey::from_der(contents.chain.clone(), contents.key.clone_key(), &provider());
        let own = Arc::new(SingleCertAndKey::from(pair.map_err(|error| match error {
            Error::InconsistentKeys(_) => {
                self.wrong_certificate(&format!(
                    "that stands first does not belong to the key in {}",
                    self.key.display()
                ))
            }
            Error::InvalidCertificate(_) => self.wrong_certificate(&explain::of_certificate(&error)),
            _ => self.wrong("keyFile", &self.key, "use a key of P-256, P-384, Ed25519, or RSA with 2048 to 4096 bits"),
        })?));
        if let Some(ca) = &self.ca {
            return self.load_mutual(contents, ca, own);
        }
        let builder = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
        let mut server = builder.map_err(not_set_up)?.with_no_client_auth().with_cert_resolver(own);
        // Phones come back often. With a ticket that costs no signature, and no memory meanwhile.
        server.ticketer = ring::Ticketer::new().map_err(not_set_up)?;
        Ok(Loaded { contents, server: server.into(), client: None })
    }

    fn load_mutual(&self, contents: Contents, ca: &Path, own: Arc<SingleCertAndKey>) -> Result<Loaded, String> {
        let mut roots = RootCertStore::empty();
        for authority in &contents.authorities {
            roots.add(authority.clone()).map_err(|e| self.wrong("caFile", ca, &e.to_string()))?;
        }
        let roots = Arc::new(roots);
        let verifier =
            WebPkiClientVerifier::builder_with_provider(roots.clone(), provider()).build().map_err(not_set_up)?;
        // As the other nodes will judge it, when this one dials and when they do.
        let (leaf, between, now) = (&contents.chain[0], &contents.chain[1..], UnixTime::now());
        let algorithms = provider().signature_verification_algorithms.all;
        verifier
            .verify_client_cert(leaf, between, now)
            .and_then(|_| ParsedCertificate::try_from(leaf))
            .and_then(|leaf| verify_server_cert_signed_by_trust_anchor(&leaf, &roots, between, now, algorithms))
            .map_err(|error| self.wrong_certificate(&explain::of_certificate(&error)))?;

        let server = ServerConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13]);
        let mut server =
            server.map_err(not_set_up)?.with_client_cert_verifier(verifier).with_cert_resolver(own.clone());
        let client = ClientConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13]);
        let mut client = client.map_err(not_set_up)?.with_root_certificates(roots).with_client_cert_resolver(own);
        // A resumed session would pass without a look at the certificates.
        (server.send_tls13_tickets, client.resumption) = (0, Resumption::disabled());
        Ok(Loaded { contents, server: server.into(), client: Some(client.into()) })
    }
}
