//! Verifies the certificate of a node that connects to this node.

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{VerifierBuilderError, WebPkiClientVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use std::sync::Arc;
use wukong_client::tls::{Verifier, provider};

/// Applies the rules of [`Verifier`] to client certificates, so that both ends of a link trust the same certificates.
#[derive(Debug)]
pub(super) struct NodeVerifier {
    verifier: Arc<Verifier>,
    webpki: Arc<dyn ClientCertVerifier>,
}

impl NodeVerifier {
    pub(super) fn new(verifier: Arc<Verifier>) -> Result<Self, VerifierBuilderError> {
        Ok(Self {
            webpki: WebPkiClientVerifier::builder_with_provider(verifier.roots(), provider()).build()?,
            verifier,
        })
    }
}

impl ClientCertVerifier for NodeVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.webpki.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.webpki
            .verify_client_cert(leaf, intermediates, now)
            .or_else(|error| self.verifier.accept_if_trusted(leaf, error).map(|()| ClientCertVerified::assertion()))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.webpki.verify_tls12_signature(message, leaf, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.webpki.verify_tls13_signature(message, leaf, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.webpki.supported_verify_schemes()
    }
}
