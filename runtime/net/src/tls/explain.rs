//! Failures of TLS in an operator's words, with the remedy. None has a time in it, so that one that lasts is told once.

use rustls::{AlertDescription as Alert, CertificateError as Certificate, Error, InvalidMessage};

/// With this every explanation of a failed connection begins.
pub const PREFIX: &str = "TLS: ";
/// What a node without TLS says of one with it.
pub const TLS_ONLY_REMOTE: &str = "TLS: that node speaks it and this one does not. Give cluster.certFile, cluster.keyFile and cluster.caFile to all nodes, or to none";
const TLS_ONLY_LOCAL: &str = "this node speaks it and that one does not. Give cluster.certFile, cluster.keyFile and cluster.caFile to all nodes, or to none";

fn is_plaintext(error: &Error) -> bool {
    matches!(error, Error::InvalidMessage(InvalidMessage::InvalidContentType | InvalidMessage::UnknownProtocolVersion))
}

/// The alert with which the other side refused our certificate.
fn certificate_alert(error: &Error) -> Option<Alert> {
    use Alert::{
        BadCertificate, CertificateExpired, CertificateUnknown, DecryptError, UnknownCA, UnsupportedCertificate,
    };
    let Error::AlertReceived(alert) = error else { return None };
    [BadCertificate, CertificateExpired, CertificateUnknown, DecryptError, UnknownCA, UnsupportedCertificate]
        .contains(alert)
        .then_some(*alert)
}

/// Why a client has no connection.
pub fn client_error(error: &Error) -> String {
    match certificate_alert(error) {
        Some(alert) => {
            format!("the client refuses our certificate with {alert:?}; look at its names, its dates and its chain")
        }
        None if is_plaintext(error) => "this port wants it, and the client speaks without".to_owned(),
        None => error.to_string(),
    }
}

/// Why there is none with another node, whichever has dialled.
pub fn node_error(error: &Error) -> String {
    match (error, certificate_alert(error)) {
        (_, Some(alert)) => format!(
            "that node refuses the certificate of this one with {alert:?}. Its cluster.caFile must have the authority of our \
             cluster.certFile; its log says more"
        ),
        (Error::InvalidCertificate(_), _) => format!("the certificate of that node {}", certificate_error(error)),
        (Error::NoCertificatesPresented, _) => "it shows no certificate, which every node must".to_owned(),
        _ if is_plaintext(error) => TLS_ONLY_LOCAL.to_owned(),
        _ => error.to_string(),
    }
}

/// Goes on from "the certificate", if it is its dates that are wrong.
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

/// Goes on from "the certificate" of a node.
pub fn certificate_error(error: &Error) -> String {
    match error {
        Error::InvalidCertificate(Certificate::UnknownIssuer | Certificate::BadSignature) => {
            "is not signed by an authority in this node's cluster.caFile. Give all nodes the same authorities"
                .to_owned()
        }
        Error::InvalidCertificate(Certificate::NotValidForNameContext { expected, .. }) => {
            format!("does not name {}, by which it is dialled. Add that to its subjectAltName", expected.to_str())
        }
        Error::InvalidCertificate(Certificate::InvalidPurpose | Certificate::InvalidPurposeContext { .. }) => {
            "must serve both ends. Give it extendedKeyUsage=serverAuth,clientAuth".to_owned()
        }
        _ => validity_error(error).map_or_else(
            || format!("cannot be used ({error}). docs/operations/tls.md shows how to make one"),
            str::to_owned,
        ),
    }
}
