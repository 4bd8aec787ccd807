//! Translates TLS errors into messages for operators, including the remedy.
//!
//! The messages contain no timestamps. A persistent error therefore always has the same text, which lets callers
//! suppress repeated log lines.

use rustls::{AlertDescription as Alert, CertificateError as Certificate, Error, InvalidMessage};
use wukong_client::tls::certificate_problem;

/// The message that a node without TLS reports about a peer that uses TLS.
pub const TLS_ONLY_REMOTE: &str = "TLS: the peer uses TLS, but this node does not. Set cluster.certFile, \
    cluster.keyFile and cluster.caFile on all nodes or on none. To switch one node at a time, set \
    cluster.allowPlaintext";
/// The message that a node with TLS reports about a peer without TLS. The caller adds the prefix.
const TLS_ONLY_LOCAL: &str = "this node uses TLS, but the peer does not. Set cluster.certFile, cluster.keyFile and \
    cluster.caFile on all nodes or on none. To switch one node at a time, set cluster.allowPlaintext";

/// Returns `true` if `error` means that the peer sent plaintext instead of TLS records.
pub(crate) fn is_plaintext(error: &Error) -> bool {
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

/// Returns `true` if `error` means that a certificate has expired or is not valid yet.
pub fn is_validity_error(error: &Error) -> bool {
    use Certificate::{Expired, ExpiredContext, NotValidYet, NotValidYetContext};
    matches!(
        error,
        Error::InvalidCertificate(Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. })
    )
}

/// Describes why a node's certificate is invalid. The text continues a sentence that starts with "the certificate".
pub fn certificate_error(error: &Error) -> String {
    match error {
        Error::InvalidCertificate(Certificate::InvalidPurpose | Certificate::InvalidPurposeContext { .. }) => {
            "must be valid for both server and client authentication. Set extendedKeyUsage=serverAuth,clientAuth"
                .to_owned()
        }
        _ => certificate_problem(error, "this node's cluster.caFile")
            .unwrap_or_else(|| format!("cannot be used ({error})")),
    }
}
