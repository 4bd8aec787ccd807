//! Tests the verification of a self-signed certificate that is marked as a CA, as `openssl req -x509` creates it.

use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, date_time_ymd};
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use wukong_client::tls::{Verifier, certificate_problem};
use wukong_tests::support::tls::certificate;

fn self_signed(change: fn(&mut CertificateParams)) -> CertificateDer<'static> {
    let mut params = certificate();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    change(&mut params);
    params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().clone()
}

/// Returns the reason why `presented` is rejected for `host`, or an empty string if it is accepted.
fn problem(trusted: &CertificateDer<'static>, presented: &CertificateDer<'_>, host: &str) -> String {
    let (verifier, name) = (Verifier::new(vec![trusted.clone()]).unwrap(), ServerName::try_from(host).unwrap());
    let result = verifier.verify_server_cert(presented, &[], &name, &[], UnixTime::now());
    result.err().map(|error| certificate_problem(&error, "caFile").unwrap()).unwrap_or_default()
}

#[test]
fn self_signed_certificate_must_be_trusted_current_and_valid_for_the_host() {
    let (valid, other) = (self_signed(|_| ()), self_signed(|_| ()));
    assert_eq!(problem(&valid, &valid, "127.0.0.1"), "");
    assert!(problem(&valid, &other, "127.0.0.1").contains("is not in caFile"));
    assert!(problem(&valid, &valid, "elsewhere").contains("subjectAltName=DNS:elsewhere"));
    let expired = self_signed(|params| params.not_after = date_time_ymd(2001, 1, 1));
    assert!(problem(&expired, &expired, "127.0.0.1").contains("has expired"));
    let future = self_signed(|params| params.not_before = date_time_ymd(4000, 1, 1));
    assert!(problem(&future, &future, "127.0.0.1").contains("is not valid yet"));
}
