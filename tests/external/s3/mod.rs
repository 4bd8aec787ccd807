//! Tests backup and restore with an S3 repository on a real MinIO server (docs/operations/backup.md).

mod compose;
mod files;
mod messenger;
mod minio;
mod proxy;

use minio::Minio;
use serde_json::json;
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use wukong_tests::support::Server;
use wukong_tests::support::backup::{
    ChildGuard, Repository, assert_contains, backup_command, check_data, options, post, run, setup,
};
use wukong_tests::support::relay::{Relay, find};
use wukong_tests::support::tls::CertAuthority;

/// A marker to search for in requests. It has no repeated characters, so compression leaves it unchanged.
const MARKER: &str = "QzXjVkWpYgHbMuLd";

#[test]
#[ignore = "needs MinIO"]
fn backup_prune_and_restore_work_with_s3_bucket() {
    let (minio, (_, mut expected, server)) = (Minio::start(None), setup());
    let repository = minio.repository("our chat+é/", &minio.addr());
    // Write messages to almost all slots, so that the backup has more objects than fit in one page of an S3 listing.
    for n in 0..128 {
        let message = json!({"from_uid": "carl", "channel_id": format!("u{n}"), "channel_type": 1, "payload": "aGk="});
        post(&server.api(), "/message/send", &message);
    }
    repository.back_up(&server);
    expected.write_round(&server.api());
    assert_contains(&repository.run_ok(&(backup_command(&server) + " --keep 1"), None), "Pruned 1 backup(s)");
    let listed = repository.run_ok("backup list", None);
    assert!(listed.lines().count() == 2 && listed.contains("\n2-"), "{listed}");
    assert!(minio.count_objects("our chat+é/objects") > 200);
    expected.check(&repository.restore());
}

#[test]
#[ignore = "needs MinIO"]
fn bit_flips_in_transit_are_detected_and_retried() {
    let (minio, (_, mut expected, server)) = (Minio::start(None), setup());
    expected.send(&server.api(), 0, MARKER.as_bytes());
    // The number of uploads and of downloads with the marker that the relay will still corrupt.
    let flips = Arc::new([AtomicUsize::new(usize::MAX), AtomicUsize::new(1)]);
    let relay = Relay::start(&minio.addr(), {
        let flips = flips.clone();
        move |request, forward| {
            let flip = |mut message: Vec<u8>, left: &AtomicUsize| {
                let take_one = || left.fetch_update(Ordering::SeqCst, Ordering::SeqCst, |n| n.checked_sub(1)).is_ok();
                find(&message, MARKER).filter(|_| take_one()).into_iter().for_each(|at| message[at] ^= 1);
                message
            };
            flip(forward(&flip(request, &flips[0])), &flips[1])
        }
    });
    let repository = minio.repository("chat", &relay.addr);
    repository.run_ok("backup list", None);
    repository.assert_fails(
        &(backup_command(&server) + " --retry-timeout 1"),
        None,
        "(BadDigest). The upload was corrupt",
    );
    assert_contains(&repository.run_ok("backup list", None), "no backups");

    flips[0].store(1, Ordering::SeqCst);
    repository.back_up(&server);
    expected.check(&repository.restore());
    assert_eq!(flips.each_ref().map(|left| left.load(Ordering::SeqCst)), [0, 0]);
}

#[test]
#[ignore = "needs MinIO"]
fn upload_checksum_is_signed() {
    let (minio, (_, _, server)) = (Minio::start(None), setup());
    let relay = Relay::start(&minio.addr(), |mut request, forward| {
        // Replace the checksum with the valid checksum of no bytes.
        if let Some(at) = find(&request, "content-md5: ") {
            request[at + 13..][..24].copy_from_slice(b"1B2M2Y8AsgTpgAmY7PhCfg==");
        }
        forward(&request)
    });
    minio.repository("chat", &relay.addr).assert_fails(&backup_command(&server), None, "SignatureDoesNotMatch");
}

#[test]
#[ignore = "needs MinIO"]
fn every_request_kind_survives_lost_connections() {
    let (minio, (_, mut expected, server)) = (Minio::start(None), setup());
    let (counts, addr) = (Arc::new(Mutex::new(BTreeMap::<String, usize>::new())), minio.addr());
    let relay = Relay::start(&minio.addr(), {
        let counts = counts.clone();
        move |request, forward| {
            let is_list = find(&request, "list-type=2").is_some();
            let kind = if is_list { "LIS".to_owned() } else { String::from_utf8_lossy(&request[..3]).into_owned() };
            let count = *counts.lock().unwrap().entry(kind).and_modify(|count| *count += 1).or_insert(1);
            match count {
                // Lose the connection before the end of the request, before the response, and within the response.
                2 => TcpStream::connect(&addr)
                    .unwrap()
                    .write_all(&request[..request.len() - 1])
                    .map(|()| Vec::new())
                    .unwrap(),
                4 => forward(&request)[..0].to_vec(),
                6 | 8 => forward(&request).split_last_chunk::<8>().map_or_else(Vec::new, |(start, _)| start.to_vec()),
                _ => forward(&request),
            }
        }
    });
    let repository = minio.repository("chat", &relay.addr);
    repository.back_up(&server);
    expected.write_round(&server.api());
    repository.run_ok(&(backup_command(&server) + " --keep 1"), None);
    let counts = counts.lock().unwrap().clone();
    assert!(["DEL", "GET", "LIS", "PUT"].iter().all(|kind| counts[*kind] > 8), "{counts:?}");
    expected.check(&repository.restore());
}

/// Runs a command whose store is killed at the command's 20th request. Starts the store again after the command has
/// printed three retry notices, which are five seconds apart.
fn run_across_restart(minio: &Arc<Mutex<Minio>>, line: &str, dir: Option<&Path>) {
    let (requests, addr) = (AtomicUsize::new(0), minio.lock().unwrap().addr());
    let relay = Relay::start(&addr, {
        let minio = minio.clone();
        move |request, forward| {
            if requests.fetch_add(1, Ordering::SeqCst) == 20 {
                minio.lock().unwrap().kill();
            }
            forward(&request)
        }
    });
    let repository = minio.lock().unwrap().repository("chat", &relay.addr);
    let mut child = ChildGuard(repository.command(line, dir).stderr(Stdio::piped()).spawn().unwrap());
    let mut lines = BufReader::new(child.0.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert_eq!(lines.by_ref().filter(|line| line.starts_with("retrying for up to")).take(3).count(), 3);
    minio.lock().unwrap().launch();
    let rest = Vec::from_iter(lines);
    assert!(child.0.wait().unwrap().success(), "{rest:?}");
}

#[test]
#[ignore = "needs MinIO"]
fn backup_and_restore_outlast_restart_of_store() {
    let (minio, (_, mut expected, server)) = (Arc::new(Mutex::new(Minio::start(None))), setup());
    let addr = minio.lock().unwrap().addr();
    let repository = minio.lock().unwrap().repository("chat", &addr);
    // Wait until the store is ready, so that its start causes no retry notices below.
    repository.run_ok("backup list", None);
    run_across_restart(&minio, &backup_command(&server), None);
    let mut restored = Server::new(options());
    run_across_restart(&minio, "restore --seq-skip 1000", Some(&restored.data_dir()));
    repository.run_ok("verify", Some(&restored.data_dir()));
    restored.launch();
    expected.check(&restored);

    minio.lock().unwrap().kill();
    repository.assert_fails("verify --retry-timeout 1", None, "gave up after retrying for 1 s");
}

/// Asserts that `command` fails with `remedy`, without a retry and without revealing a signature.
#[track_caller]
fn assert_fails_at_once(command: &mut Command, remedy: &str) {
    let output = run(command, 1);
    assert_contains(&output, remedy);
    assert!(!output.contains("retrying") && !output.contains("X-Amz-"), "{output}");
}

#[test]
#[ignore = "needs MinIO and faketime"]
fn configuration_errors_name_their_cause_and_are_not_retried() {
    let minio = Minio::start(None);
    let repository = minio.repository("chat", &minio.addr());
    repository.run_ok("backup list", None);
    let list = || repository.command("backup list", None);
    assert_fails_at_once(list().env_remove("AWS_ACCESS_KEY_ID"), "requires AWS_ACCESS_KEY_ID");
    assert_fails_at_once(list().env("AWS_SECRET_ACCESS_KEY", "wrong"), "AWS_SECRET_ACCESS_KEY is not the secret");
    assert_fails_at_once(list().env("AWS_ACCESS_KEY_ID", "unknown"), "does not know the access key");
    assert_fails_at_once(list().env("AWS_SESSION_TOKEN", "old"), "AWS_SESSION_TOKEN is invalid");
    assert_fails_at_once(list().env("AWS_REGION", "us-west-2"), "Set AWS_REGION=eu-test-1");
    let no_bucket = Repository { location: "s3://absent/chat".to_owned(), ..minio.repository("", &minio.addr()) };
    assert_fails_at_once(&mut no_bucket.command("backup list", None), "The bucket `absent` does not exist");
    for offset in ["+2h", "-2h"] {
        let mut skewed = Command::new("faketime");
        skewed.args(["-f", offset]).arg(list().get_program()).args(list().get_args()).envs(repository.env.clone());
        assert_fails_at_once(&mut skewed, "differs from the clock of the store");
    }
}

#[test]
#[ignore = "needs MinIO"]
fn https_store_requires_its_ca_in_ssl_cert_file() {
    let (ca, other_ca) = (CertAuthority::new(), CertAuthority::new());
    let (minio, (_, mut expected, server)) = (Minio::start(Some(&ca)), setup());
    let mut repository = minio.repository("chat", &minio.addr());
    repository.env.push(("SSL_CERT_FILE", ca.file("ca.pem").display().to_string()));
    repository.back_up(&server);
    expected.check(&repository.restore());
    let list = || repository.command("backup list", None);
    assert_fails_at_once(list().env("SSL_CERT_FILE", other_ca.file("ca.pem")), "not signed by a CA in SSL_CERT_FILE");
    assert_fails_at_once(list().env("AWS_ENDPOINT_URL", format!("http://{}", minio.addr())), "has the scheme");
}

#[test]
#[ignore = "needs MinIO and age"]
fn encrypted_backup_sends_no_content_to_store() {
    let (minio, (_, mut expected, server)) = (Minio::start(None), setup());
    expected.send(&server.api(), 0, MARKER.as_bytes());
    server.api().set_token("carl", MARKER, 0);
    let has_leaked = Arc::new(AtomicBool::new(false));
    let relay = Relay::start(&minio.addr(), {
        let has_leaked = has_leaked.clone();
        move |request, forward| {
            has_leaked.fetch_or(find(&request, MARKER).is_some(), Ordering::SeqCst);
            forward(&request)
        }
    });
    let mut repository = minio.repository("chat", &relay.addr);
    let (identity, recipient) = crate::age::generate_key(repository.dir.path());
    repository.env.push(("WK_BACKUP_RECIPIENTS", recipient));
    repository.back_up(&server);
    expected.write_round(&server.api());
    assert_contains(&repository.run_ok(&(backup_command(&server) + " --keep 1"), None), "Pruned 1 backup(s)");
    repository.env.push(("WK_BACKUP_IDENTITY", identity.display().to_string()));
    expected.check(&repository.restore());
    assert!(!has_leaked.load(Ordering::SeqCst));
}

#[test]
#[ignore = "needs MinIO"]
fn salvage_skips_corrupt_object_but_not_unavailable_one() {
    let (minio, (_, mut expected, server)) = (Minio::start(None), setup());
    expected.send(&server.api(), 0, MARKER.as_bytes());
    // The relay corrupts or drops every download of the pack that has the marker.
    let is_unavailable = Arc::new(AtomicBool::new(true));
    let relay = Relay::start(&minio.addr(), {
        let is_unavailable = is_unavailable.clone();
        move |request, forward| {
            let mut response = forward(&request);
            match find(&response, MARKER) {
                Some(_) if is_unavailable.load(Ordering::SeqCst) => response.clear(),
                Some(at) => response[at] ^= 1,
                None => {}
            }
            response
        }
    });
    let (repository, mut restored) = (minio.repository("chat", &relay.addr), Server::new(options()));
    repository.back_up(&server);
    repository.assert_fails(
        "restore --salvage --retry-timeout 1",
        Some(&restored.data_dir()),
        "gave up after retrying",
    );

    is_unavailable.store(false, Ordering::SeqCst);
    repository.assert_fails("verify", None, "No backup is intact");
    let output = run(&mut repository.command("restore --salvage", Some(&restored.data_dir())), 3);
    assert_contains(&output, "Channel g0 (type 2): lost seqs 1-2.");
    restored.launch();
    assert_eq!(restored.api().channel_messages("bob", "g0", 2, 1), []);
    assert_eq!(restored.api().channel_messages("bob", "g1", 2, 1), expected.groups[1]);
    check_data(&mut restored);
}
