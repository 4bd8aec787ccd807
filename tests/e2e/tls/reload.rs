//! Tests that certificates, the log level and limits can be reloaded while clients stay connected, and that invalid
//! settings are rejected.

use rustix::process::Signal;
use std::fs;
use std::io::{Read, Write};
use std::process::Command;
use wukong_tests::support::tls::{CertAuthority, READ_TIMEOUT, WsClient, addr_of, certificate, connect_plain, start};
use wukong_tests::support::{Options, Server, TempDir, wait_for};

#[test]
fn sighup_loads_valid_certificate_and_rejects_invalid_one() {
    let (mut server, old_ca) = start(Options::default());
    let (new_ca, dir) = (CertAuthority::new(), server.dir().to_owned());
    let (mut ann, tls_addrs) =
        (WsClient::connect(&server, &old_ca, "ann"), ["wss", "tls_tcp", "http"].map(|name| addr_of(&server, name)));
    let mut assert_reload_rejected = |reason: &str| {
        server.signal(Signal::HUP);
        server.wait_for_log(reason);
        tls_addrs.iter().for_each(|addr| old_ca.handshake(addr).unwrap());
    };
    fs::copy(new_ca.file("ca.key"), dir.join("key.pem")).unwrap();
    assert_reload_rejected("does not belong to the key");
    fs::remove_file(dir.join("key.pem")).unwrap();
    assert_reload_rejected("key.pem: No such file");
    fs::write(dir.join("cert.pem"), "-----BEGIN CERTIFICATE-----\nMIIB").unwrap();
    assert_reload_rejected("cert.pem: the file has no certificate or a malformed one");
    let mut expired = certificate();
    expired.not_after = rcgen::date_time_ymd(2020, 1, 1);
    new_ca.issue(&dir, expired);
    assert_reload_rejected("has expired");

    new_ca.issue(&dir, certificate());
    server.signal(Signal::HUP);
    server.wait_for_log("certificates are reloaded and apply to new connections section=wssConfig");
    assert!(tls_addrs.iter().all(|addr| new_ca.handshake(addr).is_ok() && old_ca.handshake(addr).is_err()));
    WsClient::connect(&server, &new_ca, "bob").send("ann", "new here");
    ann.expect_message("new here");

    // Reload with the CA certificate appended to the chain, then reload without it. The server must warn about the
    // shorter chain, because it often means that the intermediate certificates were forgotten.
    let leaf_cert = fs::read(dir.join("cert.pem")).unwrap();
    fs::write(dir.join("cert.pem"), [&leaf_cert[..], &fs::read(new_ca.file("ca.pem")).unwrap()].concat()).unwrap();
    server.signal(Signal::HUP);
    wait_for("the longer chain", READ_TIMEOUT, || (server.log().matches("are reloaded").count() > 1).then_some(()));
    fs::write(dir.join("cert.pem"), leaf_cert).unwrap();
    server.signal(Signal::HUP);
    server.wait_for_log("is shorter than the previous one");
}

#[test]
fn changed_certificate_is_loaded_without_signal() {
    let (server, old_ca) = start(Options::default().shorten_timeout("tls-reload", 100));
    let (mut ann, new_ca) = (WsClient::connect(&server, &old_ca, "ann"), CertAuthority::new());
    fs::remove_file(server.dir().join("key.pem")).unwrap();
    server.wait_for_log("key.pem: No such file");
    new_ca.issue(server.dir(), certificate());
    server.wait_for_log("certificates are reloaded and apply to new connections section=wssConfig");
    for addr in ["wss", "tls_tcp", "http"].map(|name| addr_of(&server, name)) {
        assert!(new_ca.handshake(&addr).is_ok() && old_ca.handshake(&addr).is_err(), "{addr}");
    }
    WsClient::connect(&server, &new_ca, "bob").send("ann", "new here");
    ann.expect_message("new here");
}

/// Starts a server whose configuration file contains `text`. The server also gets the flag `--shards=2`.
fn start_with_config(text: &str) -> Server {
    let mut server = Server::new(Options::default());
    fs::write(server.dir().join("wk.yaml"), text).unwrap();
    server.options = Options::default().arg("--shards=2").env("WK_CONFIG", server.dir().join("wk.yaml"));
    server.launch();
    server
}

/// Replaces the configuration file with `text`, sends SIGHUP, and returns the log lines of the reload.
fn reload_config(server: &mut Server, text: &str) -> String {
    let log_offset = server.log().len();
    fs::write(server.dir().join("wk.yaml"), text).unwrap();
    server.signal(Signal::HUP);
    let is_complete = |log: &String| log.contains("SIGHUP: ") && log.ends_with('\n');
    wait_for("the reload", READ_TIMEOUT, || Some(server.log().split_off(log_offset)).filter(is_complete))
}

#[test]
fn log_level_is_reloaded_unless_config_is_invalid() {
    let mut server = start_with_config("log: warn");
    // Returns whether the log level `info` is enabled. It sends an invalid handshake from the address `ip`, which the
    // server logs at that level before it closes the connection. Each call needs a new `ip`.
    let is_info_enabled = |server: &Server, ip: &str| {
        let mut stream = connect_plain(&server.ws());
        stream.write_all(format!("PROXY TCP4 {ip} 10.0.0.1 7 8\r\n\0\0").as_bytes()).unwrap();
        stream.read_to_end(&mut Vec::new()).unwrap();
        server.log().contains(ip)
    };
    assert!(!is_info_enabled(&server, "203.0.113.1"));
    let log = reload_config(&mut server, "log: info\nmanagerToken: sesame\ntokenAuthOn: true\nshards: 7");
    assert!(log.contains("log is info (was warn)") && !log.contains("sesame"), "{log}");
    // `shards` also changed in the file, but the `--shards` flag overrides the file, so the setting keeps its value.
    assert!(
        log.contains("need a restart keys=tokenAuthOn, managerToken\n"),
        "only tokenAuthOn and managerToken must need a restart, not shards: {log}"
    );
    assert!(is_info_enabled(&server, "203.0.113.2"));
    for (n, invalid_config) in
        (3..).zip(["log: wran", "log: warn\nlimits:\n  maxOutputBuffer: much", "log: [", "log: warn\nwssAddr: :1"])
    {
        assert!(
            reload_config(&mut server, invalid_config).contains("keeping the previous configuration"),
            "{invalid_config}"
        );
        assert!(is_info_enabled(&server, &format!("203.0.113.{n}")), "{invalid_config}");
    }
    // An empty file or a misspelled key is probably a mistake. Applying such a file would reset settings to their
    // defaults, so the reload rejects it.
    for likely_mistake in ["", "\n", "lgo: warn"] {
        assert!(
            reload_config(&mut server, likely_mistake).contains("keeping the previous configuration"),
            "{likely_mistake}"
        );
    }
    let log = reload_config(&mut server, "log: error");
    assert!(log.contains("log is error (was info)") && !log.contains("restart"), "{log}");
    assert!(!is_info_enabled(&server, "203.0.113.9"));
    let log = reload_config(&mut server, "log: error\nlimits:\n  maxActivations: 5");
    assert!(log.contains("keys=limits.maxActivations") && log.contains("none that apply without a restart"), "{log}");
}

#[test]
fn reloaded_limits_apply_to_existing_connections() {
    let mut server = start_with_config("log: info");
    let mut ann = WsClient::new(connect_plain(&server.ws()), "ann");
    let long_text = "x".repeat(20_000);
    ann.send("bob", &long_text);
    assert_eq!(server.metric("connections_paused_total"), 0);

    let log =
        reload_config(&mut server, "limits:\n  bytesPerUser: 1\n  connectsPerAddress: 1\n  connectBurstPerAddress: 1");
    assert!(log.contains("limits.bytesPerUser is 1 (was not set)"), "{log}");
    wait_for("both limits to be reached", READ_TIMEOUT, || {
        ann.send("bob", &long_text);
        (0..5).for_each(|_| connect_plain(&server.tcp()).write_all(b"{").unwrap());
        (server.metric("connections_paused_total") > 0 && server.metric("connections_over_address_rate_total") > 0)
            .then_some(())
    });
}

#[test]
fn config_command_rejects_invalid_tls_and_log_options() {
    let (dir, ca) = (TempDir::new(), CertAuthority::new());
    // A certificate for links between nodes must allow both server and client authentication. This one does not.
    let mut server_only = certificate();
    server_only.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::ServerAuth];
    ca.issue(dir.path(), server_only);
    fs::copy(ca.file("ca.pem"), dir.path().join("ca.pem")).unwrap();
    for (options, reason) in [
        ("--https=api", "need a certificate"),
        ("--https=api --cert-file=cert.pem --key-file=cert.pem", "the file has no private key"),
        ("--https=api --cert-file=/dev/zero --key-file=key.pem", "larger than 1 MiB"),
        ("--cluster-cert-file=cert.pem --cluster-key-file=key.pem", "needs all of"),
        ("--cluster-cert-file=cert.pem --cluster-key-file=key.pem --cluster-ca-file=ca.pem", "serverAuth,clientAuth"),
        ("--log=inof", "\"inof\" is not a log level (error, warn, info"),
    ] {
        let mut command = Command::new(wukong_tests::server_binary());
        let output = command.arg("config").args(options.split(' ')).current_dir(dir.path()).output().unwrap();
        assert!(
            output.status.code() == Some(2) && String::from_utf8_lossy(&output.stderr).contains(reason),
            "{options}: {output:?}"
        );
    }
}
