//! Certificates, the log's level and limits change while people stay connected.

use rustix::process::Signal;
use std::fs;
use std::io::{Read, Write};
use std::process::Command;
use wukong_tests::support::tls::{Authority, PATIENCE, Person, certificate, plain, port, start};
use wukong_tests::support::{Options, Server, TempDir, wait_for};

#[test]
fn a_new_certificate_is_taken_and_a_bad_one_is_not() {
    let (mut server, old) = start(Options::default());
    let (new, dir) = (Authority::new(), server.dir().to_owned());
    let (mut ann, ports) =
        (Person::at(&server, &old, "ann"), ["wss", "tls_tcp", "http"].map(|name| port(&server, name)));
    let mut refused = |why: &str| {
        server.signal(Signal::HUP);
        server.wait_for_log(why);
        ports.iter().for_each(|addr| old.handshake(addr).unwrap());
    };
    fs::copy(new.file("ca.key"), dir.join("key.pem")).unwrap();
    refused("does not belong to the key");
    fs::remove_file(dir.join("key.pem")).unwrap();
    refused("key.pem: No such file");
    fs::write(dir.join("cert.pem"), "-----BEGIN CERTIFICATE-----\nMIIB").unwrap();
    refused("cert.pem: it has no certificate, or a broken one");
    let mut expired = certificate();
    expired.not_after = rcgen::date_time_ymd(2020, 1, 1);
    new.certify(&dir, expired);
    refused("has expired");

    new.certify(&dir, certificate());
    server.signal(Signal::HUP);
    server.wait_for_log("the certificates of wssConfig are reloaded");
    assert!(ports.iter().all(|addr| new.handshake(addr).is_ok() && old.handshake(addr).is_err()));
    Person::at(&server, &new, "bob").say("ann", "new here");
    ann.hears("new here");

    let own = fs::read(dir.join("cert.pem")).unwrap();
    fs::write(dir.join("cert.pem"), [&own[..], &fs::read(new.file("ca.pem")).unwrap()].concat()).unwrap();
    server.signal(Signal::HUP);
    wait_for("the longer chain", PATIENCE, || (server.log().matches("are reloaded").count() > 1).then_some(()));
    fs::write(dir.join("cert.pem"), own).unwrap();
    server.signal(Signal::HUP);
    server.wait_for_log("is shorter than the one before");
}

#[test]
fn changed_certificate_is_loaded_without_a_signal() {
    let (server, old) = start(Options::default().shorten_timeout("tls-reload", 100));
    let (mut ann, new) = (Person::at(&server, &old, "ann"), Authority::new());
    fs::remove_file(server.dir().join("key.pem")).unwrap();
    server.wait_for_log("key.pem: No such file");
    new.certify(server.dir(), certificate());
    server.wait_for_log("the certificates of wssConfig are reloaded");
    for addr in ["wss", "tls_tcp", "http"].map(|name| port(&server, name)) {
        assert!(new.handshake(&addr).is_ok() && old.handshake(&addr).is_err(), "{addr}");
    }
    Person::at(&server, &new, "bob").say("ann", "new here");
    ann.hears("new here");
}

/// A server with this configuration file.
fn configured(text: &str) -> Server {
    let mut server = Server::new(Options::default());
    fs::write(server.dir().join("wk.yaml"), text).unwrap();
    server.options = Options::default().arg("--shards=2").env("WK_CONFIG", server.dir().join("wk.yaml"));
    server.launch();
    server
}

/// What the log says to this new file.
fn reload(server: &mut Server, text: &str) -> String {
    let before = server.log().len();
    fs::write(server.dir().join("wk.yaml"), text).unwrap();
    server.signal(Signal::HUP);
    let whole = |said: &String| said.contains("SIGHUP: ") && said.ends_with('\n');
    wait_for("the reload", PATIENCE, || Some(server.log().split_off(before)).filter(whole))
}

#[test]
fn the_level_of_the_log_follows_the_file_unless_that_has_a_mistake() {
    let mut server = configured("log: warn");
    // That is told at level info, before the connection ends.
    let is_logged = |server: &Server, ip: &str| {
        let mut stream = plain(&server.ws());
        stream.write_all(format!("PROXY TCP4 {ip} 10.0.0.1 7 8\r\n\0\0").as_bytes()).unwrap();
        stream.read_to_end(&mut Vec::new()).unwrap();
        server.log().contains(ip)
    };
    assert!(!is_logged(&server, "203.0.113.1"));
    let said = reload(&mut server, "log: info\nmanagerToken: sesame\ntokenAuthOn: true\nshards: 7");
    assert!(said.contains("log is info (was warn)") && !said.contains("sesame"), "{said}");
    assert!(said.contains("need a restart: tokenAuthOn, managerToken\n"), "a flag wins over shards: {said}");
    assert!(is_logged(&server, "203.0.113.2"));
    for (n, wrong) in
        (3..).zip(["log: wran", "log: warn\nlimits:\n  unwritten: much", "log: [", "log: warn\nwssAddr: :1"])
    {
        assert!(reload(&mut server, wrong).contains("all settings stay as they were"), "{wrong}");
        assert!(is_logged(&server, &format!("203.0.113.{n}")), "{wrong}");
    }
    for slip in ["", "\n", "lgo: warn"] {
        assert!(reload(&mut server, slip).contains("all settings stay as they were"), "{slip}");
    }
    let said = reload(&mut server, "log: error");
    assert!(said.contains("log is error (was info)") && !said.contains("restart"), "{said}");
    assert!(!is_logged(&server, "203.0.113.9"));
}

#[test]
fn limits_follow_the_file_also_for_those_who_are_connected() {
    let mut server = configured("log: info");
    let count = |server: &Server, name: &str| -> u64 {
        let metrics = server.metrics();
        let lines = metrics.lines().filter(|line| line.starts_with("wukongim_") && line.contains(name));
        lines.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
    };
    let mut ann = Person::new(plain(&server.ws()), "ann");
    let long = "x".repeat(20_000);
    ann.say("bob", &long);
    assert_eq!(count(&server, "connections_paused"), 0);

    let said = reload(&mut server, "limits:\n  bytesPerUser: 1\n  connectsPerAddress: 1\n  connectBurstPerAddress: 1");
    assert!(said.contains("limits.bytesPerUser is 1 (was 8MiB)"), "{said}");
    wait_for("both limits to be met", PATIENCE, || {
        ann.say("bob", &long);
        (0..5).for_each(|_| plain(&server.tcp()).write_all(b"{").unwrap());
        (count(&server, "connections_paused") > 0 && count(&server, "connections_over_address_rate") > 0).then_some(())
    });
}

#[test]
fn what_cannot_work_is_refused_before_the_start() {
    let (dir, authority) = (TempDir::new(), Authority::new());
    let mut server_only = certificate();
    server_only.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::ServerAuth];
    authority.certify(dir.path(), server_only);
    fs::copy(authority.file("ca.pem"), dir.path().join("ca.pem")).unwrap();
    for (options, why) in [
        ("--https=api", "need a certificate"),
        ("--https=api --cert-file=cert.pem --key-file=cert.pem", "it has no private key"),
        ("--https=api --cert-file=/dev/zero --key-file=key.pem", "more than 1 MiB"),
        ("--cluster-cert-file=cert.pem --cluster-key-file=key.pem", "needs all of"),
        ("--cluster-cert-file=cert.pem --cluster-key-file=key.pem --cluster-ca-file=ca.pem", "serverAuth,clientAuth"),
        ("--log=inof", "\"inof\" is none of error, warn, info"),
    ] {
        let mut command = Command::new(wukong_tests::server_binary());
        let out = command.arg("config").args(options.split(' ')).current_dir(dir.path()).output().unwrap();
        assert!(
            out.status.code() == Some(2) && String::from_utf8_lossy(&out.stderr).contains(why),
            "{options}: {out:?}"
        );
    }
}
