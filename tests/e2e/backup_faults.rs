//! Tests that corruption in a backup repository or in transit is detected, explained and repaired
//! (docs/operations/backup.md). `backup` defines the terms.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::sync::{Arc, Mutex};
use wukong_tests::support::Server;
use wukong_tests::support::backup::{
    Repository, assert_contains, backup_command, files, flip_bit, options, run, send, setup,
};
use wukong_tests::support::relay::{Relay, find};

/// Starts a server with messages in one group, and backs it up.
fn small_backup() -> (Repository, Server) {
    let (repository, server) = (Repository::local(), Server::start(options()));
    let group = serde_json::json!({"channel_id": "g0", "channel_type": 2, "subscribers": ["ann", "bob"]});
    wukong_tests::support::backup::post(&server.api(), "/channel", &group);
    send(&server.api(), 0, "first", b"first");
    repository.back_up(&server);
    (repository, server)
}

#[test]
#[ignore = "slow: a variant of a corrupt backup"]
fn verify_reports_each_corrupt_file() {
    let (repository, _server) = small_backup();
    for file in ["objects", "copies", "backups"].iter().flat_map(|dir| files(&repository.path(dir))) {
        flip_bit(&file);
        repository.assert_fails("verify", None, &format!("{} is corrupt", file.display()));
        flip_bit(&file);
    }
    let dir = repository.dir.path().join("data");
    repository.run_ok("restore --seq-skip 1000", Some(&dir));
    let tables = files(&dir.join("db")).into_iter().filter(|file| file.extension() == Some("sst".as_ref()));
    tables.for_each(|file| flip_bit(&file));
    repository.assert_fails("verify", Some(&dir), "checksum mismatch");
}

#[test]
fn restore_uses_copies_of_everything_except_messages() {
    let (repository, mut expected, server) = setup();
    repository.back_up(&server);
    for copy in files(&repository.path("copies")) {
        let originals = ["objects", "backups"].map(|dir| repository.path(dir).join(copy.file_name().unwrap()));
        flip_bit(originals.iter().find(|original| original.exists()).unwrap());
    }
    repository.assert_fails("verify", None, "Every backup can still be restored");
    let mut restored = Server::new(options());
    assert_contains(
        &repository.run_ok("restore --seq-skip 1000", Some(&restored.data_dir())),
        "missing or corrupt file(s)",
    );
    restored.launch();
    expected.check(&restored);
    repository.back_up(&server);
    repository.run_ok("verify", None);
}

#[test]
fn next_backup_repairs_pack_for_all_backups_that_share_it() {
    let (repository, server) = small_backup();
    let pack = repository.path("objects").join(&repository.slot_objects("g0").packs[0][0]);
    let truncate = |file: &std::path::Path| File::options().write(true).open(file).unwrap().set_len(5).unwrap();
    let faults: [&dyn Fn(&std::path::Path); 3] = [&flip_bit, &truncate, &|file| fs::remove_file(file).unwrap()];
    for (round, fault) in faults.into_iter().enumerate() {
        fault(&pack);
        send(&server.api(), 0, &format!("round{round}"), b"new");
        repository.back_up(&server);
        repository.run_ok("verify", None);
        repository.run_ok("verify --backup 1", None);
    }
    flip_bit(&pack);
    repository.run_ok(&(backup_command(&server) + " --full"), None);
    repository.run_ok("verify", None);
}

#[test]
fn backup_of_large_repository_repairs_what_verify_found() {
    let (repository, server) = small_backup();
    // A sparse file makes the repository so large that each backup reads back only one object in 32. The name of an
    // object and the number of the backup decide which ones.
    File::create(repository.path("objects/ballast")).unwrap().set_len(1 << 34).unwrap();
    let [pack, _] = repository.slot_objects("g0").packs.remove(0);
    if (u32::from_str_radix(&pack[..2], 16).unwrap() + 2).is_multiple_of(32) {
        repository.back_up(&server);
    }
    flip_bit(&repository.path("objects").join(&pack));
    repository.assert_fails("verify", None, "run `wukongim backup` to get an intact backup");
    assert_contains(&repository.back_up(&server), &format!("{pack} is corrupt; writing it again"));
    repository.run_ok("verify", None);
    assert_eq!(files(&repository.path("state")), ["state/latest", "state/owner"].map(|file| repository.path(file)));
}

#[test]
fn errors_name_affected_and_intact_backups_and_prune_keeps_them() {
    let (repository, server) = small_backup();
    send(&server.api(), 0, "second", b"second");
    repository.back_up(&server);
    repository.back_up(&server);
    let names = files(&repository.path("backups"));
    let [first, second, third] = [0, 1, 2].map(|n| names[n].file_name().unwrap().to_str().unwrap());
    let packs =
        Vec::from_iter(repository.slot_objects("g0").packs.iter().map(|p| repository.path("objects").join(&p[0])));
    let dir = repository.dir.path().join("data");

    flip_bit(&packs[1]);
    let advice = format!("Affected backups: {second}, {third}.\nIntact backups: {first}.");
    repository.assert_fails("verify", None, &advice);
    repository.assert_fails("restore", Some(&dir), &advice);
    repository.assert_fails("backup prune --keep 1", None, "the newest backup failed verification");
    repository.run_ok("verify --backup 1", None);
    flip_bit(&packs[1]);

    let manifests = ["backups", "copies"].map(|dir| repository.path(dir).join(third));
    manifests.iter().for_each(|file| flip_bit(file));
    repository.assert_fails("restore", Some(&dir), &format!("Select one with `--backup {second}`"));
    repository.assert_fails("backup prune --keep 1 --force", None, "nothing was pruned");
    manifests.iter().for_each(|file| flip_bit(file));

    fs::remove_file(&packs[0]).unwrap();
    assert_contains(&run(&mut repository.command("verify", None), 1), "No backup is intact");
    repository.assert_fails("backup prune --keep 1 --force", None, "nothing was pruned");
    assert_eq!(files(&repository.path("backups")), names);
}

#[test]
fn corruption_between_server_and_command_is_retried() {
    let (repository, mut expected, server) = setup();
    let corrupted = Arc::new(Mutex::new(BTreeSet::new()));
    let relay = Relay::start(&server.http(), {
        let corrupted = corrupted.clone();
        move |request, forward| {
            let mut response = forward(&request);
            // Change the cluster id, and the uid in the key of a member row. Row checksums cover neither.
            for (text, offset) in [("\"cluster\":\"", 11), ("bob", 0)] {
                if let Some(at) = find(&response, text).filter(|_| corrupted.lock().unwrap().insert(text)) {
                    response[at + offset] ^= 1;
                }
            }
            response
        }
    });
    let output = repository.run_ok(&format!("backup --http {}", relay.addr), None);
    assert_eq!(corrupted.lock().unwrap().len(), 2);
    for path in ["/backup/begin", "/backup/read"] {
        assert_contains(&output, &format!("the response to {path} has a wrong or missing checksum"));
    }
    expected.check(&repository.restore());
}
