//! Tests `wukongim backup`, `restore` and `verify` with real servers (docs/operations/backup.md). The tests for corrupt
//! files are in `backup_faults` and `backup_salvage`, and those for S3 are in `external/s3`.
//!
//! A *repository* stores backups. The *manifest* of a backup references one *catalog* per slot, and a catalog
//! references the *packs* that contain the slot's messages. Catalogs and packs are stored as *objects*.

use rustix::fs::{CWD, Mode, OFlags};
use serde_json::{Value, json};
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use wukong_tests::support::backup::{
    BACKUP_TIMEOUT, ChildGuard, ExpectedState, Repository, assert_contains, backup_command, check_data, options, post,
    send, setup,
};
use wukong_tests::support::{Cluster, Server, wait_for, wait_until};

/// A marker to search for in backup files. It has no repeated characters, so compression leaves it unchanged.
const SECRET: &str = "QzXjVkWpYgHbMuLd";

fn restore_all(repository: &Repository, nodes: &[Server]) {
    nodes.iter().for_each(|node| drop(repository.run_ok("restore --seq-skip 1000", Some(&node.data_dir()))));
}

#[test]
fn backup_under_load_contains_all_acked_messages() {
    let (repository, mut expected, mut server) = setup();
    // Send more data than fits in one response of the server or in one pack.
    (0..9).for_each(|n| expected.send(&server.api(), 0, &vec![n; 540_000]));
    let command_line = backup_command(&server);
    let mut expected = expected.under_load(&server, || drop(repository.run_ok(&command_line, None)));
    post(&server.api(), "/backup/begin", &json!({}));
    assert!(server.sigterm().success(), "shutdown must succeed while a backup snapshot is open");
    let mut restored = repository.restore();
    expected.check(&restored);
    restored.restart();
    expected.check(&restored);
    check_data(&mut restored);
}

#[test]
#[ignore = "slow: restores into four deployments in turn"]
fn backup_restores_between_standalone_and_cluster() {
    let (repository, mut expected, server) = setup();
    let bind = |server: &Server, uid| post(&server.api(), "/plugin/bind", &json!({"plugin_no": "wk.bot", "uid": uid}));
    bind(&server, "first-bot");
    repository.back_up(&server);
    drop(server);

    let (mut first, stall_file) = (Cluster::with_node_list(3, &options()), repository.dir.path().join("stall"));
    first.nodes[0].options.args.extend(["--test-stall-file".into(), stall_file.clone().into()]);
    restore_all(&repository, &first.nodes);
    first.launch();
    first.operator(1).lead_all_slots();
    expected.check(&first.nodes[1]);
    bind(&first.nodes[0], "second-bot");
    // Stall the storage of the node that receives the backup request, so that its replicas fall behind.
    fs::write(&stall_file, "").unwrap();
    let command_line = backup_command(&first.nodes[0]);
    let mut expected = expected.under_load(&first.nodes[1], || drop(repository.run_ok(&command_line, None)));
    drop(first);

    let mut second = Cluster::with_join(3, &options());
    restore_all(&repository, &second.nodes);
    second.launch();
    second.operator(1).lead_all_slots();
    check_data(&mut second.nodes[0]);
    expected.check(&second.nodes[1]);
    repository.back_up(&second.nodes[2]);
    check_data(&mut second.nodes[1]);
    repository.assert_fails(&backup_command(&second.nodes[2]), None, "no majority");
    drop(second);

    let mut standalone = repository.restore();
    expected.check(&standalone);
    ["first-bot", "second-bot"].iter().for_each(|bot| assert_contains(&standalone.api().get("/plugin/bind").body, bot));
    check_data(&mut standalone);
}

#[test]
#[ignore = "slow: starts two clusters of five nodes"]
fn backup_of_five_replicas_restores_to_five_replicas() {
    let (repository, options) = (Repository::local(), options().arg("--replicas=5"));
    let source = Cluster::with_node_list(5, &options).launched();
    let mut expected = ExpectedState::populate(&source.nodes[0]);
    repository.back_up(&source.nodes[4]);
    drop(source);

    let mut restored = Cluster::with_node_list(5, &options);
    restore_all(&repository, &restored.nodes);
    restored.launch();
    wait_until("two failures to be survivable", || restored.status(0)["failures_survived"] == 2);
    // Every slot has a majority on the last three nodes only if it has five replicas.
    restored.nodes[..2].iter_mut().for_each(Server::kill9);
    wait_until("the remaining nodes to lead all slots", || {
        let status = restored.status(2);
        (2..5_usize).map(|index| status["nodes"][index]["slots_led"].as_u64().unwrap()).sum::<u64>() == 64
    });
    expected.check(&restored.nodes[2]);
}

#[test]
#[ignore = "slow: a variant of a cluster restore"]
fn nodes_must_restore_same_backup_and_keep_only_their_slots() {
    let (repository, mut expected, server) = setup();
    repository.back_up(&server);
    drop(server);
    let mut cluster = Cluster::with_node_list(4, &options());
    restore_all(&repository, &cluster.nodes[..3]);
    cluster.nodes[0].spawn().unwrap();
    assert!(cluster.nodes[3].try_launch().is_err());
    assert_contains(&cluster.nodes[3].log(), "begins with no data, and node 1 with backup 1-");
    fs::remove_dir_all(cluster.nodes[3].data_dir()).unwrap();
    restore_all(&repository, &cluster.nodes[3..]);
    cluster.launch();
    repository.back_up(&cluster.nodes[3]);
    // Each slot has replicas on three of the four nodes. A node therefore keeps 48 of the 64 slots, plus the extra slot
    // that stores the cluster state. Each of these slots has one Raft hard state.
    assert_contains(&check_data(&mut cluster.nodes[0]), " 49 hard states");
    drop(cluster);
    expected.check(&repository.restore());
}

#[test]
fn backup_is_incremental_and_prune_removes_unreferenced_objects() {
    let (repository, mut expected, server) = setup();
    let (api, token) = (server.api(), String::from_iter(SECRET.chars().rev()));
    expected.send(&api, 0, SECRET.as_bytes());
    api.set_token("carl", &token, 0);
    repository.back_up(&server);
    let (pack, first_expected) = (repository.objects_containing(SECRET), expected.clone());
    api.set_token("carl", "another", 0);
    expected.write_round(&api);
    repository.back_up(&server);
    assert_eq!(
        (pack.len(), repository.objects_containing(SECRET)),
        (1, pack),
        "the pack must be reused after its channel has grown"
    );

    let mut older = Server::new(options());
    let output = repository.run_ok("restore --backup 1 --seq-skip 1000", Some(&older.data_dir()));
    assert_contains(&output, "A backup contains no configuration.");
    repository.assert_fails("verify", Some(&older.data_dir()), "differ from the backup's");
    older.launch();
    assert_eq!(older.api().channel_messages("bob", "g0", 2, 1), first_expected.groups[0]);

    assert_eq!(repository.objects_containing(&token).len(), 1);
    assert_contains(&repository.run_ok("backup prune --keep 1", None), "Pruned 1 backup(s)");
    assert_eq!(repository.objects_containing(&token).len(), 0);
    repository.assert_fails("verify --backup 1", None, "has no backup 1");
    expected.check(&repository.restore());
}

#[test]
fn wrong_paths_are_rejected() {
    let (repository, _, server) = setup();
    for line in ["backup list", "backup prune --keep 1", "verify", "restore"] {
        repository.assert_fails(line, None, "does not exist. Check the path");
    }
    repository.back_up(&server);
    repository.assert_fails("init --data-dir", None, "is a backup repository");
    assert!(!Path::new(&repository.location).join("LOCK").exists());
}

#[test]
fn deleted_messages_are_removed_from_backups() {
    let (repository, mut expected, mut server) = setup();
    for payload in [SECRET, "stays", SECRET, "stays", SECRET] {
        expected.send(&server.api(), 0, payload.as_bytes());
    }
    repository.back_up(&server);
    assert_eq!(repository.objects_containing(SECRET).len(), 1);
    post(
        &server.api(),
        "/message/delete",
        &json!({"channel_id": "g0", "channel_type": 2, "message_seqs": [1, 2, 4, 6]}),
    );
    post(&server.api(), "/message/delete", &json!({"channel_id": "g1", "channel_type": 2, "to_seq": 1}));
    // Restart cleanly, so that the server records all messages as distributed (pushed to their recipients). The rows of
    // the deleted messages are still on disk, so the backup itself must leave them out.
    server.sigterm();
    server.launch();
    repository.run_ok(&(backup_command(&server) + " --keep 1"), None);
    assert_eq!(repository.objects_containing(SECRET).len(), 0);

    // The logs of a restored server have holes in place of the deleted messages. A backup of such a server must work
    // too.
    let with_holes = repository.restore();
    repository.run_ok(&(backup_command(&with_holes) + " --full"), None);
    let mut restored = repository.restore();
    let mut api = restored.api();
    assert_eq!(api.channel_messages("bob", "g0", 2, 1), [2, 4].map(|index| expected.groups[0][index].clone()));
    assert_eq!([0, 1].map(|group| send(&api, group, "new", b"x").seq), [2_007, 2_002]);
    check_data(&mut restored);
}

#[test]
fn restored_dedup_finds_later_of_imported_duplicate_msg_nos() {
    let (repository, _, server) = setup();
    let imported_message = |seq| {
        json!({
            "message_seq": seq, "timestamp": 1_700_000_000, "from_uid": "ann", "client_msg_no": "n", "payload": "eA==",
        })
    };
    post(
        &server.api(),
        "/message/import",
        &json!({"channel_id": "g0", "channel_type": 2, "messages": [imported_message(2), imported_message(3)]}),
    );
    repository.back_up(&server);
    let restored = repository.restore();
    assert_eq!(send(&restored.api(), 0, "n", b"x").seq, 3);
}

fn write_manifest(file: &Path, manifest: &Value) {
    let (text, mut crc) = (format!("{manifest}\n"), flate2::Crc::new());
    crc.update(text.as_bytes());
    fs::write(file, format!("{text}crc {:08x}\n", crc.sum())).unwrap();
}

#[test]
fn default_skip_follows_age_and_rate_and_is_equal_on_all_nodes() {
    let (repository, _, server) = setup();
    (0..70).for_each(|n| drop(send(&server.api(), 0, &format!("busy{n}"), b"x")));
    repository.back_up(&server);
    drop(server);
    let age_backup = |minutes: u64| {
        let (file, mut manifest) = repository.manifest();
        manifest["taken_ms"] = json!(manifest["taken_ms"].as_u64().unwrap() - minutes * 60_000);
        write_manifest(&file, &manifest);
    };
    let next_seqs = |node: &Server, msg_no: &str| [0, 1].map(|group| send(&node.api(), group, msg_no, b"x").seq);

    age_backup(24 * 60);
    let mut first = Server::new(options());
    repository.run_ok("restore", Some(&first.data_dir()));
    first.launch();
    let [busy, quiet] = next_seqs(&first, "first");
    assert!(busy > 50_000 && (25_600..26_000).contains(&quiet), "{busy}, {quiet}");
    check_data(&mut first);

    age_backup(10);
    let mut cluster = Cluster::with_node_list(3, &options());
    cluster.nodes.iter().for_each(|node| drop(repository.run_ok("restore", Some(&node.data_dir()))));
    cluster.launch();
    cluster.nodes[2].restart();
    cluster.operator(0).lead_all_slots();
    let seqs = next_seqs(&cluster.nodes[0], "second");
    assert!(seqs[0] >= busy + 300 && seqs[1] >= quiet + 150, "{seqs:?} after {busy}, {quiet}");
    let histories = Vec::from_iter(cluster.nodes.iter().map(|node| node.api().get("/restore").json()));
    assert!(histories.iter().all(|history| *history == histories[0]), "{histories:?}");
    check_data(&mut cluster.nodes[0]);
    wait_for("new leaders", BACKUP_TIMEOUT, || (cluster.nodes[1].api().get("/readyz").status == 200).then_some(()));
    assert_eq!(next_seqs(&cluster.nodes[1], "third"), seqs.map(|seq| seq + 1));

    age_backup(30 * 24 * 60);
    let dir = repository.dir.path().join("restored");
    repository.assert_fails("restore", Some(&dir), "more than 30 days old");
    assert!(!dir.exists());
}

#[test]
fn restored_server_assigns_ids_above_reserved_range_and_keeps_downtime() {
    let (repository, expected, server) = setup();
    repository.back_up(&server);
    let ((file, mut manifest), hour_ms) = (repository.manifest(), 3_600_000);
    // Move the end of the reserved message ID range one hour ahead, and rewrite the manifest with a valid checksum.
    manifest["reserved_ms"] = json!(manifest["reserved_ms"].as_i64().unwrap() + hour_ms);
    assert_eq!(manifest["downtime"]["total_ms"], 0);
    manifest["downtime"] = json!({"total_ms": hour_ms, "end_ms": manifest["taken_ms"]});
    write_manifest(&file, &manifest);
    let restored = repository.restore();
    // The bits of a message ID above the lowest 22 are a timestamp in milliseconds.
    assert!(send(&restored.api(), 0, "new", b"x").id >> 22 > (expected.groups[0][0].id >> 22) + hour_ms);
    let next = Repository::local();
    next.back_up(&restored);
    assert_eq!(next.manifest().1["downtime"], manifest["downtime"]);
}

/// Starts `command` and calls `action` while the command is blocked reading `file`.
///
/// To block the command, this function replaces `file` with a named pipe. It puts the original file back as soon as the
/// command has opened the pipe.
fn while_blocked_on_read<T>(mut command: Command, file: &Path, action: impl FnOnce(ChildGuard) -> T) -> T {
    let content = fs::read(file).unwrap();
    fs::remove_file(file).unwrap();
    rustix::fs::mkfifoat(CWD, file, Mode::RWXU).unwrap();
    let child = ChildGuard(command.stderr(Stdio::piped()).spawn().unwrap());
    let flags = OFlags::WRONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let _pipe =
        wait_for("the command to open the pipe", BACKUP_TIMEOUT, || rustix::fs::open(file, flags, Mode::empty()).ok());
    fs::remove_file(file).unwrap();
    fs::write(file, content).unwrap();
    action(child)
}

/// Starts a backup and calls `action` while the backup is blocked reading the previous catalog of the last slot (63).
fn during_backup<T>(repository: &Repository, server: &Server, action: impl FnOnce(ChildGuard) -> T) -> T {
    let (file, catalog) = (repository.path("state/latest"), repository.path("objects/pipe"));
    let mut latest: Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
    latest["63"] = json!({"name": "pipe", "bytes": 0, "unpacked": 0});
    fs::write(file, latest.to_string()).unwrap();
    fs::write(&catalog, "").unwrap();
    while_blocked_on_read(repository.command(&backup_command(server), None), &catalog, action)
}

fn assert_child_fails(mut child: ChildGuard, expected_error: &str) {
    assert_contains(&std::io::read_to_string(child.0.stderr.take().unwrap()).unwrap(), expected_error);
    assert_eq!(child.0.wait().unwrap().code(), Some(1));
}

#[test]
fn interrupted_backup_keeps_repository_valid_and_resumes() {
    let (repository, mut expected, mut server) = setup();
    repository.back_up(&server);
    let superseded = during_backup(&repository, &server, |child| {
        repository.run_ok("backup prune --keep 1", None);
        child
    });
    assert_child_fails(superseded, "another backup or prune has started");

    expected.send(&server.api(), 0, SECRET.as_bytes());
    let latest = || fs::read_to_string(repository.path("state/latest")).unwrap();
    let mut slot_hash = flate2::Crc::new();
    slot_hash.update(b"g0");
    let catalog = || serde_json::from_str::<Value>(&latest()).unwrap()[(slot_hash.sum() % 64).to_string()].clone();
    let before = catalog();
    during_backup(&repository, &server, |_killed| {
        wait_for("the catalog of g0's slot to change", BACKUP_TIMEOUT, || (catalog() != before).then_some(()))
    });

    expected.write_round(&server.api());
    let (command, file) = (repository.command(&backup_command(&server), None), repository.path("state/latest"));
    let orphaned = while_blocked_on_read(command, &file, |child| {
        server.restart();
        child
    });
    assert_child_fails(orphaned, "the node was restarted");

    assert_contains(&repository.run_ok("verify", None), "Backup 1-");
    assert_contains(&repository.back_up(&server), "Backup 2-");
    assert_eq!(repository.objects_containing(SECRET).len(), 1, "the objects of the killed backup must be reused");
    expected.check(&repository.restore());
}

#[test]
fn killed_restore_blocks_startup_and_resumes() {
    let (repository, mut expected, server) = setup();
    repository.back_up(&server);
    expected.write_round(&server.api());
    repository.back_up(&server);
    repository.assert_fails("restore", Some(&server.data_dir()), "is not empty");
    let (mut partial, manifest) = (Server::new(options()), repository.manifest().1);
    // The restore must block in the second half of the slots, so find a catalog that no slot in the first half uses.
    // Not every catalog qualifies, because all empty slots share the same one.
    let slots = manifest["slots"].as_array().unwrap();
    let late_catalog = slots[32..].iter().find(|catalog| !slots[..32].contains(catalog)).unwrap();
    let (dir, file) = (partial.data_dir(), repository.path("objects").join(late_catalog["name"].as_str().unwrap()));
    while_blocked_on_read(repository.command("restore", Some(&dir)), &file, drop);

    assert!(partial.try_launch().is_err());
    assert_contains(&partial.log(), "contains an incomplete restore.");
    repository.assert_fails("restore --backup 1", Some(&dir), "contains an incomplete restore of backup 2-");
    repository.assert_fails("verify", Some(&dir), "after the restore has finished");
    assert_contains(&repository.run_ok("restore --seq-skip 1000", Some(&dir)), "slot(s) were already restored");
    repository.run_ok("verify", Some(&dir));
    partial.launch();
    expected.check(&partial);
}

#[test]
fn new_server_does_not_prune_backups_of_old_server() {
    let ((repository, _, old_server), (.., new_server)) = (setup(), setup());
    repository.back_up(&old_server);
    repository.assert_fails(&(backup_command(&new_server) + " --keep 1"), None, "a different server");
    repository.run_ok("verify --backup 1", None);
    assert_contains(&repository.run_ok("backup prune --keep 1 --force", None), "Pruned 1 backup(s)");
}

#[test]
fn backup_requires_local_request_or_manager_token() {
    let unprotected = Server::start(options().env("WK_ALLOWEDORIGINS", "http://localhost"));
    for path in ["/backup/begin", "/backup/read", "/backup/end"] {
        for header in [("X-Forwarded-For", "203.0.113.7"), ("Via", "1.1 proxy"), ("Origin", "http://localhost")] {
            let response = unprotected.api().request("POST", path, &[header], "{}");
            assert_eq!(response.status, 403);
            assert_contains(&response.body, "holds all tokens");
        }
        let from_nginx = unprotected.api().send_raw(&format!("POST {path} HTTP/1.0\r\nContent-Length: 2\r\n\r\n{{}}"));
        assert_eq!(from_nginx.status, 403);
    }
    let (mut repository, protected) = (Repository::local(), Server::start(options().env("WK_MANAGERTOKEN", SECRET)));
    repository.assert_fails(&backup_command(&protected), None, "manager token");
    repository.env.push(("WK_MANAGERTOKEN", SECRET.to_owned()));
    assert_contains(&repository.back_up(&protected), "(0 messages");
}
