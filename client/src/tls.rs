//! Certificate verification for outgoing TLS connections, and error messages that name the remedy.
//!
//! [`Api`](crate::Api) uses this module, and so does the server for all of its calls: to backends, to object stores, to
//! trace collectors and to other nodes.

use std::error::Error as StdError;
use std::io;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    AlertDescription, CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};

/// The environment variable that replaces the system's trusted certificates with those of a PEM file.
pub const SYSTEM_SETTING: &str = "SSL_CERT_FILE";

/// The supported key types, and the command that creates a supported key.
pub const KEY_REMEDY: &str = "Use P-256, P-384, Ed25519, or RSA with 2048 to 4096 bits. Create a key with `openssl \
    genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out key.pem`, and a new certificate for it";

/// The error for a system without a usable CA certificate.
#[derive(Debug, thiserror::Error)]
#[error(
    "found no trusted certificates{}. Install ca-certificates, or set {SYSTEM_SETTING} to a PEM file",
    .0.as_ref().map(|cause| format!(" ({cause})")).unwrap_or_default()
)]
pub struct NoTrustedCertificates(Option<rustls_native_certs::Error>);

/// Returns the cryptography that all TLS connections use.
#[must_use]
pub fn provider() -> Arc<CryptoProvider> {
    #[allow(deprecated, reason = "ring has no post-quantum key exchange, but the alternatives are too slow to build")]
    rustls::crypto::ring::default_provider().into()
}

/// Returns a client configuration that trusts the system's certificates, or those in the file that `SSL_CERT_FILE`
/// names. If `has_tls` is `false`, the configuration trusts nothing, so the system needs no certificates.
///
/// # Errors
/// Fails if the system has no usable certificate. The message includes the remedy.
pub fn client_config(has_tls: bool) -> Result<ClientConfig, NoTrustedCertificates> {
    Ok(if has_tls { Verifier::system()? } else { Verifier::empty() }.into_client_config())
}

/// Verifies certificates against a set of trusted certificates.
///
/// A certificate is valid if a trusted certificate signed its chain, or if it is byte for byte one of the trusted
/// certificates. The second rule is for `openssl req -x509`, which marks a self-signed certificate as a CA. In both
/// cases, the name and the validity period must be correct.
#[derive(Debug)]
pub struct Verifier {
    roots: Arc<RootCertStore>,
    trusted: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    fn empty() -> Self {
        let algorithms = provider().signature_verification_algorithms;
        Self { roots: Arc::new(RootCertStore::empty()), trusted: Vec::new(), algorithms }
    }

    /// Creates a verifier that trusts only `trusted`.
    ///
    /// # Errors
    /// Fails if a certificate is malformed.
    pub fn new(trusted: Vec<CertificateDer<'static>>) -> Result<Self, Error> {
        let mut roots = RootCertStore::empty();
        trusted.iter().try_for_each(|certificate| roots.add(certificate.clone()))?;
        Ok(Self { roots: Arc::new(roots), trusted, ..Self::empty() })
    }

    /// Creates a verifier that trusts the system's certificates, or those in the file that `SSL_CERT_FILE` names.
    ///
    /// # Errors
    /// Fails if there is no usable certificate. The message includes the remedy.
    pub fn system() -> Result<Self, NoTrustedCertificates> {
        let found = rustls_native_certs::load_native_certs();
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(found.certs.iter().cloned());
        if roots.is_empty() {
            return Err(NoTrustedCertificates(found.errors.into_iter().next()));
        }
        Ok(Self { roots: Arc::new(roots), trusted: found.certs, ..Self::empty() })
    }

    /// Returns the trusted certificates as trust anchors.
    #[must_use]
    pub fn roots(&self) -> Arc<RootCertStore> {
        self.roots.clone()
    }

    /// Returns a configuration for TLS 1.2 and 1.3 that uses this verifier and presents no client certificate.
    #[must_use]
    pub fn into_client_config(self) -> ClientConfig {
        let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
        let builder = builder.expect("ring supports TLS 1.2 and 1.3");
        builder.dangerous().with_custom_certificate_verifier(Arc::new(self)).with_no_client_auth()
    }

    /// Checks everything about a server's certificate except its name.
    ///
    /// # Errors
    /// Fails if the certificate is malformed, is outside its validity period, or is not trusted.
    pub fn verify_chain(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let parsed = ParsedCertificate::try_from(leaf)?;
        verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, intermediates, now, self.algorithms.all)
            .or_else(|error| self.accept_if_trusted(leaf, error))
    }

    /// Takes the `error` of a chain verification, and accepts `leaf` anyway if it is itself a trusted certificate and
    /// was rejected only for being a CA. webpki checks the validity period first, so that check has passed.
    ///
    /// # Errors
    /// Returns `error` in all other cases.
    pub fn accept_if_trusted(&self, leaf: &CertificateDer<'_>, error: Error) -> Result<(), Error> {
        let is_trusted = || self.trusted.iter().any(|trusted| trusted.as_ref() == leaf.as_ref());
        if is_ca_as_leaf(&error) && is_trusted() { Ok(()) } else { Err(error) }
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify_chain(leaf, intermediates, now)?;
        verify_server_name(&ParsedCertificate::try_from(leaf)?, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, leaf, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, leaf, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

fn webpki_error(error: &Error) -> Option<&webpki::Error> {
    let Error::InvalidCertificate(CertificateError::Other(other)) = error else { return None };
    other.0.downcast_ref()
}

fn is_ca_as_leaf(error: &Error) -> bool {
    matches!(webpki_error(error), Some(webpki::Error::CaUsedAsEndEntity))
}

/// Describes why a certificate was rejected, with the remedy. The text continues a sentence that starts with "the
/// certificate". `setting` names the setting that holds the trusted certificates. Returns `None` for other errors.
///
/// The text contains no timestamp, so a persistent error always has the same text.
#[must_use]
pub fn certificate_problem(error: &Error, setting: &str) -> Option<String> {
    use CertificateError as Problem;
    let Error::InvalidCertificate(problem) = error else { return None };
    Some(match problem {
        Problem::UnknownIssuer | Problem::BadSignature => {
            format!("is not signed by a CA in {setting}. Add the CA's certificate to that PEM file")
        }
        _ if is_ca_as_leaf(error) => {
            format!("is self-signed or a CA certificate, and is not in {setting}. Add it to that PEM file")
        }
        _ if matches!(webpki_error(error), Some(webpki::Error::UnsupportedCertVersion)) => {
            "has X.509 version 1, so it has no subjectAltName. Sign it again with `openssl x509 -req ... -extfile \
             <(echo subjectAltName=DNS:HOST)`, or with IP:ADDRESS for an address"
                .to_owned()
        }
        Problem::NotValidForNameContext { expected, .. } => {
            let kind = if matches!(expected, ServerName::DnsName(_)) { "DNS" } else { "IP" };
            let name = expected.to_str();
            format!(
                "is not valid for {name}, the name that was dialed. Only subjectAltName counts, not CN. Create it with \
                 `openssl req -x509 ... -addext subjectAltName={kind}:{name}`"
            )
        }
        Problem::Expired | Problem::ExpiredContext { .. } => "has expired. Renew it, or correct the clock".to_owned(),
        Problem::NotValidYet | Problem::NotValidYetContext { .. } => {
            "is not valid yet. Wait, or correct the clock".to_owned()
        }
        Problem::UnsupportedSignatureAlgorithmContext { .. }
        | Problem::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            format!("has an unsupported signature. Sign it with -sha256, and check the key of its CA. {KEY_REMEDY}")
        }
        _ => format!("cannot be used ({problem}). See docs/operations/tls.md for how to create one"),
    })
}

/// Returns `error` and its causes, outermost first.
fn causes<'a>(error: &'a (dyn StdError + 'static)) -> impl Iterator<Item = &'a (dyn StdError + 'static)> {
    // `io::Error::source` skips the error that it wraps.
    std::iter::successors(Some(error), |&error| match error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
        Some(wrapped) => Some(wrapped as &(dyn StdError + 'static)),
        None => error.source(),
    })
}

/// Returns the TLS error that caused `error`, or `None` if `error` has another cause.
#[must_use]
pub fn find_error<'a>(error: &'a (dyn StdError + 'static)) -> Option<&'a Error> {
    causes(error).find_map(|cause| cause.downcast_ref())
}

/// Returns the message of the innermost cause of a failed request, which is the most specific one. For a TLS error, the
/// message includes the remedy. `setting` names the setting that holds the trusted certificates.
#[must_use]
pub fn describe_error(error: &(dyn StdError + 'static), setting: &str) -> String {
    match find_error(error) {
        Some(Error::AlertReceived(AlertDescription::HandshakeFailure)) => {
            format!("the peer aborted the TLS handshake; its key may be unsupported. {KEY_REMEDY}")
        }
        Some(error) => certificate_problem(error, setting)
            .map_or_else(|| error.to_string(), |problem| format!("invalid peer certificate: it {problem}")),
        None => causes(error).last().unwrap_or(error).to_string(),
    }
}
