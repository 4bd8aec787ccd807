//! Backup, restore and verify, with real servers and real commands (docs/backup.md). S3 is in `external/s3`.

use rustix::fs::{CWD, Mode, OFlags};
use serde_json::{Value, json};
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use wukong_tests::support::backup::{
    PATIENCE, Repository, Running, backup, begin, check_data, files, options, post, says, send,
};
use wukong_tests::support::{Cluster, Server, wait_for};

/// Nothing in it repeats, so it stands in a compressed file as it is.
const SECRET: &str = "QzXjVkWpYgHbMuLd";

fn restore_all(repository: &Repository, nodes: &[Server]) {
    nodes.iter().for_each(|node| drop(repository.does("restore", Some(&node.data_dir()))));
}

#[test]
fn a_backup_under_load_has_all_that_was_acknowledged() {
    let (repository, mut books, mut server) = begin();
    // More than one answer of the server, and more than one pack.
    (0..9).for_each(|n| books.send(&server.api(), 0, &vec![n; 540_000]));
    let line = backup(&server);
    let mut books = books.under_load(&server, || drop(repository.does(&line, None)));
    post(&server.api(), "/backup/begin", &json!({}));
    assert!(server.sigterm().success(), "with a view open");
    let mut restored = repository.restored();
    books.check(&restored);
    restored.restart();
    books.check(&restored);
    check_data(&mut restored);
}

#[test]
#[ignore = "slow: restores into four deployments in turn"]
fn data_moves_from_one_node_to_three_to_three_and_to_one() {
    let (repository, mut books, server) = begin();
    let bind = |server: &Server, uid| post(&server.api(), "/plugin/bind", &json!({"plugin_no": "wk.bot", "uid": uid}));
    bind(&server, "first-bot");
    repository.back_up(&server);
    drop(server);

    let (mut first, stall) = (Cluster::by_list(3, &options()), repository.dir.path().join("stall"));
    first.nodes[0].options.args.extend(["--test-stall-file".into(), stall.clone().into()]);
    restore_all(&repository, &first.nodes);
    first.launch();
    first.operator(1).take_all_slots();
    books.check(&first.nodes[1]);
    bind(&first.nodes[0], "second-bot");
    // The node that is asked stores nothing from here on.
    fs::write(&stall, "").unwrap();
    let line = backup(&first.nodes[0]);
    let mut books = books.under_load(&first.nodes[1], || drop(repository.does(&line, None)));
    drop(first);

    let mut second = Cluster::by_joining(3, &options());
    restore_all(&repository, &second.nodes);
    second.launch();
    second.operator(1).take_all_slots();
    check_data(&mut second.nodes[0]);
    books.check(&second.nodes[1]);
    repository.back_up(&second.nodes[2]);
    check_data(&mut second.nodes[1]);
    repository.refuses(&backup(&second.nodes[2]), None, "no majority");
    drop(second);

    let mut alone = repository.restored();
    books.check(&alone);
    ["first-bot", "second-bot"].iter().for_each(|bot| says(&alone.api().get("/plugin/bind").body, bot));
    check_data(&mut alone);
}

#[test]
fn four_nodes_need_the_same_backup_and_keep_their_own_slots() {
    let (repository, mut books, server) = begin();
    repository.back_up(&server);
    drop(server);
    let mut cluster = Cluster::by_list(4, &options());
    restore_all(&repository, &cluster.nodes[..3]);
    cluster.nodes[0].spawn().unwrap();
    assert!(cluster.nodes[3].try_launch().is_err());
    says(&cluster.nodes[3].log(), "begins with no data, and node 1 with backup 1-");
    fs::remove_dir_all(cluster.nodes[3].data_dir()).unwrap();
    restore_all(&repository, &cluster.nodes[3..]);
    cluster.launch();
    repository.back_up(&cluster.nodes[3]);
    // Three quarters of 64, and the cluster's.
    says(&check_data(&mut cluster.nodes[0]), " 49 hard states");
    drop(cluster);
    books.check(&repository.restored());
}

#[test]
fn only_what_is_new_is_written_and_pruning_removes_what_is_gone() {
    let (repository, mut books, server) = begin();
    let (api, token) = (server.api(), String::from_iter(SECRET.chars().rev()));
    books.send(&api, 0, SECRET.as_bytes());
    api.set_token("carl", &token, 0);
    repository.back_up(&server);
    let (pack, first) = (repository.holding(SECRET), books.clone());
    api.set_token("carl", "another", 0);
    books.round(&api);
    repository.back_up(&server);
    assert_eq!((pack.len(), repository.holding(SECRET)), (1, pack), "its channel has grown");

    let mut older = Server::new(options());
    repository.does("restore --backup 1", Some(&older.data_dir()));
    repository.refuses("verify", Some(&older.data_dir()), "differ from the backup's");
    older.launch();
    assert_eq!(older.api().log("bob", "g0", 2, 1), first.groups[0]);

    assert_eq!(repository.holding(&token).len(), 1);
    says(&repository.does("backup prune --keep 1", None), "removed 1 of");
    assert_eq!(repository.holding(&token).len(), 0);
    repository.refuses("verify --backup 1", None, "holds no backup 1");
    books.check(&repository.restored());
}

#[test]
fn deleted_messages_leave_the_backups() {
    let (repository, mut books, mut server) = begin();
    for payload in [SECRET, "stays", SECRET, "stays", SECRET] {
        books.send(&server.api(), 0, payload.as_bytes());
    }
    repository.back_up(&server);
    assert_eq!(repository.holding(SECRET).len(), 1);
    post(
        &server.api(),
        "/message/delete",
        &json!({"channel_id": "g0", "channel_type": 2, "message_seqs": [1, 2, 4, 6]}),
    );
    post(&server.api(), "/message/delete", &json!({"channel_id": "g1", "channel_type": 2, "to_seq": 1}));
    // The disk then says that all is handed on. The rows are still there.
    server.sigterm();
    server.launch();
    repository.does(&(backup(&server) + " --keep 1"), None);
    assert_eq!(repository.holding(SECRET).len(), 0);

    // A restored server lacks the rows too.
    let with_holes = repository.restored();
    repository.does(&(backup(&with_holes) + " --full"), None);
    let mut restored = repository.restored();
    let mut api = restored.api();
    assert_eq!(api.log("bob", "g0", 2, 1), [2, 4].map(|at| books.groups[0][at].clone()));
    assert_eq!([0, 1].map(|group| send(&api, group, "new", b"x").seq), [7, 2]);
    check_data(&mut restored);
}

#[test]
fn of_imported_messages_with_one_number_the_later_is_found() {
    let (repository, _, server) = begin();
    let old = |seq| json!({"message_seq": seq, "timestamp": 1_700_000_000, "from_uid": "ann", "client_msg_no": "n", "payload": "eA=="});
    post(
        &server.api(),
        "/message/import",
        &json!({"channel_id": "g0", "channel_type": 2, "messages": [old(2), old(3)]}),
    );
    repository.back_up(&server);
    let restored = repository.restored();
    assert_eq!(send(&restored.api(), 0, "n", b"x").seq, 3);
}

#[test]
fn ids_go_on_above_those_of_a_server_whose_clock_was_ahead() {
    let (repository, books, server) = begin();
    repository.back_up(&server);
    let ((file, mut manifest), hour) = (repository.manifest(), 3_600_000);
    manifest["reserved_ms"] = json!(manifest["reserved_ms"].as_i64().unwrap() + hour);
    let (text, mut crc) = (format!("{manifest}\n"), flate2::Crc::new());
    crc.update(text.as_bytes());
    fs::write(file, format!("{text}crc {:08x}\n", crc.sum())).unwrap();
    let restored = repository.restored();
    assert!(send(&restored.api(), 0, "new", b"x").id >> 22 > (books.groups[0][0].id >> 22) + hour);
}

/// Starts a command, and does `meanwhile` when it has come to read `file`, which is a pipe for that long.
fn while_it_reads<T>(mut command: Command, file: &Path, meanwhile: impl FnOnce(Running) -> T) -> T {
    let content = fs::read(file).unwrap();
    fs::remove_file(file).unwrap();
    rustix::fs::mkfifoat(CWD, file, Mode::RWXU).unwrap();
    let running = Running(command.stderr(Stdio::piped()).spawn().unwrap());
    let flags = OFlags::WRONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let _pipe = wait_for("a reader", PATIENCE, || rustix::fs::open(file, flags, Mode::empty()).ok());
    fs::remove_file(file).unwrap();
    fs::write(file, content).unwrap();
    meanwhile(running)
}

/// The same with a backup that has come to the last slot.
fn during_backup<T>(repository: &Repository, server: &Server, meanwhile: impl FnOnce(Running) -> T) -> T {
    let (file, catalog) = (repository.path("state/latest"), repository.path("objects/pipe"));
    let mut latest: Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
    latest["63"] = json!({"name": "pipe", "bytes": 0, "unpacked": 0});
    fs::write(file, latest.to_string()).unwrap();
    fs::write(&catalog, "").unwrap();
    while_it_reads(repository.command(&backup(server), None), &catalog, meanwhile)
}

fn fails(mut running: Running, why: &str) {
    says(&std::io::read_to_string(running.0.stderr.take().unwrap()).unwrap(), why);
    assert_eq!(running.0.wait().unwrap().code(), Some(1));
}

#[test]
fn a_backup_that_is_interrupted_harms_nothing_and_goes_on() {
    let (repository, mut books, mut server) = begin();
    repository.back_up(&server);
    let overtaken = during_backup(&repository, &server, |running| {
        repository.does("backup prune --keep 1", None);
        running
    });
    fails(overtaken, "another backup or prune has begun");

    books.send(&server.api(), 0, SECRET.as_bytes());
    let latest = || fs::read_to_string(repository.path("state/latest")).unwrap();
    let mut slot = flate2::Crc::new();
    slot.update(b"g0");
    let catalog = || serde_json::from_str::<Value>(&latest()).unwrap()[(slot.sum() % 64).to_string()].clone();
    let before = catalog();
    during_backup(&repository, &server, |_killed| {
        wait_for("its slot", PATIENCE, || (catalog() != before).then_some(()))
    });

    books.round(&server.api());
    let (command, file) = (repository.command(&backup(&server), None), repository.path("state/latest"));
    let orphaned = while_it_reads(command, &file, |running| {
        server.restart();
        running
    });
    fails(orphaned, "the node was restarted");

    says(&repository.does("verify", None), "Backup 1-");
    says(&repository.back_up(&server), "Backup 2-");
    assert_eq!(repository.holding(SECRET).len(), 1, "what the killed one had copied is used");
    books.check(&repository.restored());
}

#[test]
fn a_restore_that_is_killed_is_not_served_and_goes_on() {
    let (repository, mut books, server) = begin();
    repository.back_up(&server);
    books.round(&server.api());
    repository.back_up(&server);
    repository.refuses("restore", Some(&server.data_dir()), "is not empty");
    let (mut half, manifest) = (Server::new(options()), repository.manifest().1);
    // Empty slots share one catalog.
    let slots = manifest["slots"].as_array().unwrap();
    let late = slots[32..].iter().find(|catalog| !slots[..32].contains(catalog)).unwrap();
    let (dir, file) = (half.data_dir(), repository.path("objects").join(late["name"].as_str().unwrap()));
    while_it_reads(repository.command("restore", Some(&dir)), &file, drop);

    assert!(half.try_launch().is_err());
    says(&half.log(), "only a part of a backup");
    repository.refuses("restore --backup 1", Some(&dir), "holds a part of backup 2-");
    repository.refuses("verify", Some(&dir), "after the restore has ended");
    says(&repository.does("restore", Some(&dir)), "slots were there already");
    repository.does("verify", Some(&dir));
    half.launch();
    books.check(&half);
}

fn flip(file: &Path) {
    let mut content = fs::read(file).unwrap();
    content[2] ^= 1;
    fs::write(file, content).unwrap();
}

#[test]
fn damage_of_any_file_is_found_and_a_full_backup_mends_it() {
    let (repository, mut books, server) = begin();
    books.send(&server.api(), 0, SECRET.as_bytes());
    repository.back_up(&server);
    for file in files(&repository.path("objects")).into_iter().chain([repository.manifest().0]) {
        flip(&file);
        repository.refuses("verify", None, &format!("{} is damaged", file.display()));
        flip(&file);
    }
    let (pack, dir) = (repository.holding(SECRET).remove(0), repository.dir.path().join("data"));
    fs::remove_file(&pack).unwrap();
    repository.refuses("verify", None, "is missing");
    repository.refuses("backup prune --keep 1", None, "nothing was pruned");
    repository.back_up(&server);
    flip(&pack);
    repository.refuses("restore", Some(&dir), "is damaged");
    repository.refuses("backup prune --keep 1", None, "the newest backup is not whole");
    repository.does(&(backup(&server) + " --full"), None);
    repository.does("restore --backup 2", Some(&dir));
    repository.does("verify --backup 2", Some(&dir));
    files(&dir.join("db")).iter().filter(|file| file.extension() == Some("sst".as_ref())).for_each(|file| flip(file));
    repository.refuses("verify --backup 2", Some(&dir), "checksum mismatch");
}

#[test]
fn a_server_that_starts_anew_does_not_push_out_the_old_backups() {
    let ((repository, _, old), (.., new)) = (begin(), begin());
    repository.back_up(&old);
    repository.refuses(&(backup(&new) + " --keep 1"), None, "another server");
    repository.does("verify --backup 1", None);
    says(&repository.does("backup prune --keep 1 --force", None), "removed 1 of");
}

#[test]
fn a_backup_is_for_this_machine_or_for_the_manager() {
    let open = Server::start(options().env("WK_ALLOWEDORIGINS", "http://localhost"));
    for path in ["/backup/begin", "/backup/read", "/backup/end"] {
        for header in [("X-Forwarded-For", "203.0.113.7"), ("Via", "1.1 proxy"), ("Origin", "http://localhost")] {
            let answer = open.api().raw("POST", path, &[header], "{}");
            assert_eq!(answer.status, 403);
            says(&answer.body, "holds all tokens");
        }
    }
    let (mut repository, guarded) = (Repository::folder(), Server::start(options().env("WK_MANAGERTOKEN", SECRET)));
    repository.refuses(&backup(&guarded), None, "manager token");
    repository.env.push(("WK_MANAGERTOKEN", SECRET.to_owned()));
    says(&repository.back_up(&guarded), "(0 messages");
}
