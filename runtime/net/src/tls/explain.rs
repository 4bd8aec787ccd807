//! Translates TLS errors into messages for operators, including the remedy.
//!
//! The messages contain no timestamps. A persistent error therefore always has the same text, which lets callers
//! suppress repeated log lines.

use rustls::{AlertDescription as Alert, CertificateError as Certificate, Error, InvalidMessage};

/// The prefix of every message about a failed TLS connection.
pub const PREFIX: &str = "TLS: ";
/// The message that a node without TLS reports about a peer that uses TLS.
pub const TLS_ONLY_REMOTE: &str = "TLS: the peer uses TLS, but this node does not. Set cluster.certFile, \
    cluster.keyFile and cluster.caFile on all nodes or on none";
/// The message that a node with TLS reports about a peer without TLS. The caller adds [`PREFIX`].
const TLS_ONLY_LOCAL: &str = "this node uses TLS, but the peer does not. Set cluster.certFile, cluster.keyFile and \
    cluster.caFile on all nodes or on none";

/// Returns `true` if `error` means that the peer sent plaintext instead of TLS records.
fn is_plaintext(error: &Error) -> bool {
    matches!(error, Error::InvalidMessage(InvalidMessage::InvalidContentType | InvalidMessage::UnknownProtocolVersion))
}

/// Returns the alert if `error` means that the peer rejected this node's certificate.
fn certificate_alert(error: &Error) -> Option<Alert> {
    use Alert::{
        BadCertificate, CertificateExpired, CertificateUnknown, DecryptError, UnknownCA, UnsupportedCertificate,
    };
    let Error::AlertReceived(alert) = error else { return None };
    [BadCertificate, CertificateExpired, CertificateUnknown, DecryptError, UnknownCA, UnsupportedCertificate]
        .contains(alert)
        .then_some(*alert)
}

/// Describes a TLS error on a client connection.
pub fn client_error(error: &Error) -> String {
    match certificate_alert(error) {
        Some(alert) => {
            format!(
                "the client rejected the server certificate with {alert:?}; check its names, validity period and chain"
            )
        }
        None if is_plaintext(error) => "this port requires TLS, but the client sent plaintext".to_owned(),
        None => error.to_string(),
    }
}

/// Describes a TLS error on a connection to or from another node.
pub fn node_error(error: &Error) -> String {
    match (error, certificate_alert(error)) {
        (_, Some(alert)) => format!(
            "the peer rejected this node's certificate with {alert:?}. The peer's cluster.caFile must contain the CA \
             of this node's cluster.certFile; see the peer's log for details"
        ),
        (Error::InvalidCertificate(_), _) => format!("the peer's certificate {}", certificate_error(error)),
        (Error::NoCertificatesPresented, _) => "the peer presented no certificate, but every node needs one".to_owned(),
        _ if is_plaintext(error) => TLS_ONLY_LOCAL.to_owned(),
        _ => error.to_string(),
    }
}

/// Describes an error in a certificate's validity period, or returns `None` for any other error. The text continues a
/// sentence that starts with "the certificate".
pub fn validity_error(error: &Error) -> Option<&'static str> {
    match error {
        Error::InvalidCertificate(Certificate::Expired | Certificate::ExpiredContext { .. }) => {
            Some("has expired. Renew it, or correct the clock")
        }
        Error::InvalidCertificate(Certificate::NotValidYet | Certificate::NotValidYetContext { .. }) => {
            Some("is not valid yet. Wait, or correct the clock")
        }
        _ => None,
    }
}

/// Describes why a node's certificate is invalid. The text continues a sentence that starts with "the certificate".
pub fn certificate_error(error: &Error) -> String {
    match error {
        Error::InvalidCertificate(Certificate::UnknownIssuer | Certificate::BadSignature) => {
            "is not signed by a CA in this node's cluster.caFile. Configure the same CAs on all nodes".to_owned()
        }
        Error::InvalidCertificate(Certificate::NotValidForNameContext { expected, .. }) => {
            format!(
                "is not valid for {}, the name that was dialed. Add that name to its subjectAltName",
                expected.to_str()
            )
        }
        Error::InvalidCertificate(Certificate::InvalidPurpose | Certificate::InvalidPurposeContext { .. }) => {
            "must be valid for both server and client authentication. Set extendedKeyUsage=serverAuth,clientAuth"
                .to_owned()
        }
        _ => validity_error(error).map_or_else(
            || format!("cannot be used ({error}). See docs/operations/tls.md for how to create one"),
            str::to_owned,
        ),
    }
}
