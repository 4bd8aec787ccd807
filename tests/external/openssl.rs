//! Tests with the keys and certificates that common `openssl` commands create. Each of them must work, or must cause an
//! error that contains the command that fixes it.

use serde_json::json;
use std::fs;
use std::path::Path;
use std::process::Command;
use wukong_tests::support::hooks::receiver::{OK, Receiver, shared_state};
use wukong_tests::support::hooks::{World, assert_only_trusted_backend_is_called, wukongim};
use wukong_tests::support::ports::Port;
use wukong_tests::support::process::{combined_output, require};
use wukong_tests::support::tls::{CertAuthority, WsClient, acceptor, enable_tls};
use wukong_tests::support::{Cluster, Options, Server, TempDir, wait_until};

use crate::programs::{Daemon, addr};

/// Creates a self-signed `cert.pem` for the existing `key.pem`.
const SELF_SIGN: &str = "req -x509 -key key.pem -subj /CN=chat -addext subjectAltName=IP:127.0.0.1 -out cert.pem";
const P256: &str = "ecparam -genkey -name prime256v1 -out key.pem";
const P521: &str = "ecparam -genkey -name secp521r1 -out key.pem";

/// Returns the commands that create an X.509 version 1 `cert.pem` for the existing `key.pem`. Before OpenSSL 3.2, that
/// is the result of signing a request without extensions. Later versions need an option.
fn sign_version_1() -> &'static str {
    match combined_output(&Command::new("openssl").args(["req", "-help"]).output().unwrap()).contains("-x509v1") {
        true => "req -x509v1 -config /dev/null -key key.pem -subj /CN=127.0.0.1 -out cert.pem",
        false => "req -new -key key.pem -subj /CN=127.0.0.1 -out csr; x509 -req -in csr -signkey key.pem -out cert.pem",
    }
}

/// Runs `openssl` commands, which are separated by semicolons.
fn openssl(dir: &Path, commands: &str) {
    require(&["openssl", "version"], "install OpenSSL (apt-get install openssl)");
    for args in commands.split("; ") {
        let out = Command::new("openssl").args(args.split(' ')).current_dir(dir).output().unwrap();
        assert!(out.status.success(), "openssl {args}: {}", combined_output(&out));
    }
}

#[test]
#[ignore = "needs openssl"]
fn webhook_trusts_only_the_configured_self_signed_certificate() {
    assert_only_trusted_backend_is_called(|dir| openssl(dir, &format!("genrsa -out key.pem 2048; {SELF_SIGN}")));
}

#[test]
#[ignore = "needs openssl"]
fn interceptor_data_source_and_trace_exporter_trust_self_signed_certificate() {
    let (dir, port, state) = (TempDir::new(), Port::claim(), shared_state(|_| OK));
    openssl(dir.path(), &format!("{P256}; {SELF_SIGN}"));
    let _backend = Receiver::start(port.number(), state.clone(), Some(acceptor(dir.path())));
    let (url, trusted) = (format!("https://{}", addr(&port)), dir.path().join("cert.pem"));
    let w = World::new(&format!(
        "--before-send-http-addr={url}/check --before-send-fail-open --datasource-addr={url}/source \
         --trace-endpoint={url}/spans --webhook-ca-file={}",
        trusted.display()
    ));
    w.send(json!({"client_msg_no": "traced", "check": true}));
    w.post("/trace", json!({"client_msg_no": "traced"}));
    for path in ["/check", "/source", "/spans"] {
        wait_until(path, || state.lock().unwrap().calls.iter().any(|call| call.head.uri.path().starts_with(path)));
    }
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
    // Make the client trust the CA that `openssl` generated.
    fs::copy(dir.join("ca.pem"), ca.file("ca.pem")).unwrap();
    server.launch();
    WsClient::connect(&server, &ca, "ann").send("bob", "hello");
}

#[test]
#[ignore = "needs openssl"]
fn server_and_command_line_work_with_each_supported_key() {
    for new_key in [
        "genrsa -out key.pem 2048",
        "genrsa -traditional -out key.pem 2048",
        P256,
        "ecparam -genkey -name secp384r1 -out key.pem",
        "genpkey -algorithm ed25519 -out key.pem",
    ] {
        let mut server = Server::new(Options::default());
        enable_tls(&mut server, &CertAuthority::new());
        openssl(server.dir(), &format!("{new_key}; {SELF_SIGN}"));
        server.launch();
        let trusted = server.dir().join("cert.pem");
        let command = format!("hooks --http https://{}", server.http());
        let (code, output) = wukongim(&command, &[("SSL_CERT_FILE", trusted.to_str().unwrap())]);
        assert_eq!(code, 0, "{new_key}: {output}");
    }
}

#[test]
#[ignore = "needs openssl"]
fn unusable_server_certificate_is_reported_with_its_remedy() {
    let encrypt = |options| {
        let plain = format!("ecparam -genkey -name prime256v1 -out plain.pem; {}", SELF_SIGN.replace("key.", "plain."));
        format!("{plain}; pkey -in plain.pem {options} -passout pass:word -out key.pem")
    };
    for (commands, remedy) in [
        (format!("{P521}; {SELF_SIGN}"), "`openssl genpkey"),
        (format!("genrsa -out key.pem 1024; {SELF_SIGN}"), "`openssl genpkey"),
        (encrypt("-aes256"), "encrypted. To remove its password, run `openssl pkey"),
        (encrypt("-aes256 -traditional"), "encrypted. To remove its password, run `openssl pkey"),
        (format!("{P256}; {SELF_SIGN} -outform der"), "`openssl x509 -inform der"),
        (format!("{P256}; {}", sign_version_1()), "`openssl x509 -req"),
    ] {
        let dir = TempDir::new();
        openssl(dir.path(), &commands);
        let dir = dir.path().display();
        let (code, output) =
            wukongim(&format!("config --https=api --cert-file={dir}/cert.pem --key-file={dir}/key.pem"), &[]);
        assert!(code == 2 && output.contains(remedy), "{commands}: {output}");
    }
}

#[test]
#[ignore = "needs openssl"]
fn unusable_backend_certificate_is_reported_with_its_remedy() {
    let without_names = "req -x509 -key key.pem -subj /CN=127.0.0.1 -out cert.pem";
    for (commands, remedy) in [
        (format!("{P521}; {SELF_SIGN}"), "`openssl genpkey"),
        (format!("{P256}; {without_names}"), "-addext subjectAltName=IP:127.0.0.1"),
        (format!("{P256}; {}", sign_version_1()), "`openssl x509 -req"),
    ] {
        let (dir, port) = (TempDir::new(), Port::claim());
        openssl(dir.path(), &commands);
        let mut backend = Command::new("openssl");
        backend.args(["s_server", "-www", "-cert", "cert.pem", "-key", "key.pem", "-accept", &addr(&port)]);
        let _backend = Daemon::start(&mut backend, dir.path(), &port);
        let (url, trusted) = (format!("https://{}", addr(&port)), format!("{}/cert.pem", dir.path().display()));
        let w = World::new(&format!("--webhook-http-addr={url} --webhook-ca-file={trusted}"));
        let webhook = w.post("/hooks/test", json!({})).to_string();
        let (_, command) = wukongim(&format!("hooks --http {url}"), &[("SSL_CERT_FILE", &trusted)]);
        assert!(webhook.contains(remedy) && command.contains(remedy), "{commands}: {webhook} {command}");
    }
}

#[test]
#[ignore = "needs openssl"]
fn nodes_link_with_one_shared_self_signed_certificate() {
    let dir = TempDir::new();
    openssl(dir.path(), &format!("{P256}; {SELF_SIGN}"));
    let options = Options::default()
        .env("WK_CLUSTER_CERTFILE", dir.path().join("cert.pem"))
        .env("WK_CLUSTER_CAFILE", dir.path().join("cert.pem"))
        .env("WK_CLUSTER_KEYFILE", dir.path().join("key.pem"));
    assert!(Cluster::start(&options).nodes[0].log().contains("with TLS"));
}
