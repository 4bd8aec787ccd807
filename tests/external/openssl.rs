//! Keys and certificates that the `openssl` command makes, including RSA keys, which `rcgen` cannot generate.

use std::fs;
use std::path::Path;
use std::process::Command;
use wukong_tests::support::hooks::assert_only_trusted_backend_is_called;
use wukong_tests::support::process::{combined_output, require};
use wukong_tests::support::tls::{CertAuthority, WsClient, enable_tls};
use wukong_tests::support::{Options, Server};

fn openssl(dir: &Path, args: &str) {
    require(&["openssl", "version"], "install OpenSSL (apt-get install openssl)");
    let out = Command::new("openssl").args(args.split(' ')).current_dir(dir).output().unwrap();
    assert!(out.status.success(), "openssl {args}: {}", combined_output(&out));
}

#[test]
#[ignore = "needs openssl"]
fn webhook_verifies_rsa_certificate() {
    assert_only_trusted_backend_is_called(|dir| {
        let config = "[req]\nprompt=no\ndistinguished_name=dn\nx509_extensions=x\n[dn]\nCN=backend\n\
                      [x]\nsubjectAltName=IP:127.0.0.1\n";
        fs::write(dir.join("config"), config).unwrap();
        openssl(dir, "req -x509 -config config -newkey rsa:2048 -sha256 -nodes -keyout key.pem -out cert.pem");
    });
}

#[test]
#[ignore = "needs openssl"]
fn server_accepts_key_and_certificate_from_openssl() {
    let (mut server, ca) = (Server::new(Options::default()), CertAuthority::new());
    enable_tls(&mut server, &ca);
    let (dir, new_key) = (server.dir(), "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes");
    openssl(dir, &format!("req -x509 {new_key} -subj /CN=authority -keyout ca.key -out ca.pem"));
    openssl(dir, &format!("req -new {new_key} -subj /CN=server -keyout key.pem -out request"));
    fs::write(dir.join("extensions"), "subjectAltName=IP:127.0.0.1").unwrap();
    openssl(dir, "x509 -req -in request -CA ca.pem -CAkey ca.key -CAcreateserial -extfile extensions -out cert.pem");
    // The client trusts the authority that openssl made.
    fs::copy(dir.join("ca.pem"), ca.file("ca.pem")).unwrap();
    server.launch();
    WsClient::connect(&server, &ca, "ann").send("bob", "hello");
}
