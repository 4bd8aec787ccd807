//! Tests that the server opens the data directories and restores the backups of each release. It rejects the data
//! of pre-release builds (`tests/fixtures/README.md`).

use serde_json::{Value, json};
use std::fs;
use std::path::Path;
use std::process::Command;
use wukong_tests::support::backup::{self, Repository, assert_contains, check_data, post, run};
use wukong_tests::support::hooks::cluster::{list, login};
use wukong_tests::support::hooks::receiver::{Call, OK, Receiver, SharedState, shared_state};
use wukong_tests::support::hooks::{text, with_fields};
use wukong_tests::support::ports::Port;
use wukong_tests::support::resize::wait_for_size;
use wukong_tests::support::{Api, Cluster, Options, Server, TIMEOUT, TempDir, wait_for, wait_until};

/// The folders in `tests/fixtures` with the data of a release.
const RELEASES: [&str; 1] = ["0.1.0"];

#[test]
fn released_standalone_directory_opens_and_serves() {
    for version in RELEASES {
        let fixture = Fixture::unpack(version, "standalone");
        let mut server = Server::new(fixture.options());
        fixture.install("node1", &mut server);
        server.launch();
        fixture.check(&server);
        check_data(&mut server);
    }
}

/// The fixture has JWT login, with which new data would not start.
#[test]
fn directory_of_first_release_starts_with_an_unauthenticated_api() {
    let fixture = Fixture::unpack("0.1.0", "standalone");
    let mut server = Server::new(fixture.options().arg(crate::changed_defaults::PUBLIC_API));
    fixture.install("node1", &mut server);
    server.launch();
    server.wait_for_log(crate::changed_defaults::KEPT_API);
}

#[test]
fn released_cluster_directories_open_and_serve() {
    for version in RELEASES {
        let fixture = Fixture::unpack(version, "cluster");
        let mut cluster = fixture.install_cluster(3).launched();
        fixture.check_cluster(&mut cluster);
    }
}

#[test]
#[ignore = "slow: a variant of opening old cluster data"]
fn released_resized_cluster_keeps_its_members_and_serves() {
    for version in RELEASES {
        let fixture = Fixture::unpack(version, "resized");
        let mut cluster = fixture.install_cluster(3).launched();
        cluster.nodes.iter().for_each(|node| fixture.check_reads(node, "member_reads"));
        fixture.check_cluster(&mut cluster);
    }
}

#[test]
#[ignore = "slow: a variant of opening old cluster data"]
fn released_cluster_finishes_interrupted_moves_and_removal() {
    for version in RELEASES {
        let fixture = Fixture::unpack(version, "moving");
        let mut cluster = fixture.install_cluster(4);
        cluster.nodes.iter_mut().for_each(|node| node.spawn().unwrap());
        // A leaving node never becomes ready, and the cluster is not healthy until that node is removed.
        let mut leaving = cluster.nodes.pop().unwrap();
        for node in &mut cluster.nodes {
            node.wait_until_ready().unwrap();
            wait_until("the interrupted moves to finish", || {
                let status = node.api().get("/cluster/status").json();
                let has_leader = status["cluster_slot"]["leader_id"].as_u64().is_some_and(|id| id != 0);
                has_leader && status["moves"] == json!([]) && status["slots_under_replicated"] == 0
            });
        }
        // The planner is paused, so node 4 still has the slot whose move had not started.
        fixture.check_reads(&cluster.nodes[0], "member_reads");
        fixture.check_reads(&cluster.nodes[0], "reads");

        post(&cluster.nodes[0].api(), "/cluster/resume", &json!({}));
        leaving.wait_for_failure("node 4 was removed from the cluster");
        cluster.nodes.iter().for_each(|node| wait_for_size(node, 3));
        fixture.check_cluster(&mut cluster);
    }
}

#[test]
fn old_directory_is_rejected_and_unchanged() {
    let [fixture, original] = ["pre-release/a966eb6"; 2].map(|version| Fixture::unpack(version, "standalone"));
    let mut server = Server::new(backup::options().arg("--search"));
    fs::rename(fixture.dir.path().join("node1"), server.data_dir()).unwrap();
    let remedy = "run `wukongim backup` with that binary";
    server.spawn().expect("failed to spawn the server");
    server.wait_for_failure(remedy);
    let mut command = Command::new(wukong_tests::server_binary());
    let printed = run(command.arg("check-data").arg(server.data_dir()), 1);
    assert_contains(&printed, remedy);
    assert_contains(&printed, "(format 8)");
    assert_contains(&printed, "with version 0.1.0");
    run(Command::new("diff").arg("-r").arg(original.dir.path().join("node1")).arg(server.data_dir()), 0);
}

#[test]
fn old_backup_restores_and_serves() {
    for version in RELEASES {
        let fixture = Fixture::unpack(version, "backup");
        let location = fixture.dir.path().join("repository").display().to_string();
        let repository = Repository { location, ..Repository::local() };
        let mut server = Server::new(fixture.options());
        repository.run_ok("verify", None);
        repository.run_ok("restore --seq-skip 0", Some(&server.data_dir()));
        assert_contains(&repository.run_ok("verify", Some(&server.data_dir())), "matches it");
        server.launch();
        fixture.check(&server);
        check_data(&mut server);

        let mut skipping = Server::new(fixture.options());
        repository.run_ok("restore --seq-skip 1000", Some(&skipping.data_dir()));
        skipping.launch();
        fixture.check_sends(&skipping.api(), 1_000);
        // The old repository accepts a new backup, and a prune leaves both backups intact.
        repository.run_ok(&(backup::backup_command(&skipping) + " --keep 9"), None);
        repository.run_ok("verify --backup 1", None);
        repository.run_ok("verify", None);
        check_data(&mut skipping);
    }
}

/// Returns the backup of version 0.1.0 with another `format` in its manifest, and the repository that has it.
fn backup_with_format(format: u32) -> (Fixture, Repository) {
    let fixture = Fixture::unpack("0.1.0", "backup");
    let root = fixture.dir.path().join("repository");
    let manifest = backup::files(&root.join("backups")).remove(0);
    let old = fs::read_to_string(&manifest).unwrap();
    let body = old[..old.rfind("crc ").unwrap()].replace(r#""format": 7"#, &format!(r#""format": {format}"#));
    fs::write(&manifest, format!("{body}crc {:08x}\n", crc32fast::hash(body.as_bytes()))).unwrap();
    (fixture, Repository { location: root.display().to_string(), ..Repository::local() })
}

#[test]
fn pre_release_backup_is_rejected_with_the_version_that_restores_it() {
    for format in [1, 2] {
        let (fixture, repository) = backup_with_format(format);
        let target = fixture.dir.path().join("restored");
        let remedy = "Restore the backup with version 0.1.0, and then back up again";
        repository.assert_fails("verify", None, remedy);
        repository.assert_fails("restore", Some(&target), remedy);
        assert!(!target.exists());
    }
}

#[test]
fn repository_with_an_unsupported_format_gets_no_backup() {
    let (_fixture, repository) = backup_with_format(3);
    let root = Path::new(&repository.location);
    let manifests = backup::files(&root.join("backups"));
    repository.assert_fails("verify", None, "unsupported format (3)");
    let server = Server::start(backup::options());
    repository.assert_fails(&backup::backup_command(&server), None, "back up into a new repository");
    assert_eq!(backup::files(&root.join("backups")), manifests);
}

/// An unpacked fixture archive, and a webhook receiver that accepts the events that are still pending in the old data.
struct Fixture {
    dir: TempDir,
    /// The content of `expected.json`.
    expected: Value,
    webhook_state: SharedState,
    /// The webhook receiver. It must listen before the server starts, because the events are so old that one failed
    /// delivery may turn them into dead letters.
    _receiver: Receiver,
    webhook_port: Port,
}

impl Fixture {
    fn unpack(version: &str, name: &str) -> Self {
        let archive = wukong_tests::workspace_root().join(format!("tests/fixtures/{version}/{name}.tar.gz"));
        let dir = TempDir::new();
        run(Command::new("tar").arg("-xzmf").arg(archive).arg("-C").arg(dir.path()), 0);
        let expected = read_json(&dir.path().join("expected.json"));
        let (webhook_port, webhook_state) = (Port::claim(), shared_state(|_| OK));
        let receiver = Receiver::start(webhook_port.number(), webhook_state.clone(), None);
        Self { dir, expected, webhook_state, _receiver: receiver, webhook_port }
    }

    fn options(&self) -> Options {
        let webhook = format!("--webhook-http-addr=http://127.0.0.1:{}/hook", self.webhook_port.number());
        let options = backup::options().arg("--search").arg("--webhook-stream-event").arg(webhook);
        // Fixtures record the options of the version that wrote them.
        list(&self.expected["options"]).iter().map(text).fold(options, Options::arg)
    }

    /// Moves the unpacked directory `name` so that it becomes the data directory of `server`, and runs `check-data` on
    /// it. The server must not be running.
    fn install(&self, name: &str, server: &mut Server) {
        fs::rename(self.dir.path().join(name), server.data_dir()).unwrap();
        check_data(server);
    }

    /// Creates a cluster of `size` nodes from the unpacked directories, without starting it.
    fn install_cluster(&self, size: usize) -> Cluster {
        // The directories store the peer addresses of the old cluster. The node list (`cluster.initNodes`) overrides
        // them with the ports of this test.
        let mut cluster = Cluster::with_node_list(size, &self.options());
        for node in &mut cluster.nodes {
            self.install(&format!("node{}", node.node_id()), node);
        }
        cluster
    }

    /// Runs all checks on a healthy cluster. Then kills its nodes and runs `check-data` on their directories.
    fn check_cluster(&self, cluster: &mut Cluster) {
        // Each node has its own search index, so check the reads on the other nodes too.
        cluster.nodes[1..].iter().for_each(|node| self.check_reads(node, "reads"));
        self.check(&cluster.nodes[0]);
        for node in &mut cluster.nodes {
            check_data(node);
        }
    }

    /// Runs all checks. The last check adds a message, so afterwards the responses no longer match those in
    /// `expected.json`.
    fn check(&self, server: &Server) {
        self.check_reads(server, "reads");
        self.check_webhooks();
        self.check_logins(server);
        self.check_sends(&server.api(), 0);
    }

    /// Repeats the requests in the field `list` of `expected.json`, and compares the responses.
    fn check_reads(&self, server: &Server, list: &str) {
        let api = server.api();
        for read in non_empty(&self.expected[list]) {
            let (path, body, expected) = (text(&read["path"]), &read["body"], &read["response"]);
            let actual = wait_for(&format!("a complete search index for {body}"), TIMEOUT, || {
                let response = if body.is_null() { api.get(path) } else { api.post(path, body) };
                assert_eq!(response.status, 200, "{path} {body}: {response:?}");
                let actual = response.json();
                // Only search is eventually consistent. All other reads must match at the first attempt.
                let is_indexing = path.ends_with("/usersearch")
                    && (actual["rebuilding"] == true || actual["total"].as_u64() < expected["total"].as_u64());
                (!is_indexing).then_some(actual)
            });
            assert_eq!(without_new_fields(actual, expected), *expected, "{path} {body}");
        }
    }

    fn check_webhooks(&self) {
        for (event, msg_nos) in self.expected["webhooks"].as_object().unwrap() {
            for msg_no in non_empty(msg_nos) {
                wait_until(&format!("{event} of {msg_no}"), || {
                    let state = self.webhook_state.lock().unwrap();
                    let mut items = state.calls.iter().filter(|call| call.event == *event).flat_map(Call::items);
                    items.any(|item| item["client_msg_no"] == *msg_no)
                });
            }
        }
    }

    fn check_logins(&self, server: &Server) {
        for device in non_empty(&self.expected["logins"]) {
            let (uid, flag) = (text(&device["uid"]), u8::try_from(device["device_flag"].as_u64().unwrap()).unwrap());
            assert!(login(server, uid, "wrong token", flag).is_none(), "{uid} logged in with a wrong token");
            assert!(login(server, uid, text(&device["token"]), flag).is_some(), "login failed: {device}");
        }
        let jwts = &self.expected["jwts"];
        let is_accepted = |name: &str| login(server, text(&jwts["uid"]), text(&jwts[name]), 1).is_some();
        assert_eq!(["revoked", "valid"].map(is_accepted), [false, true]);
    }

    /// Checks that each resent message gets its original ack, and that a new message gets the next seq after
    /// `skipped` unused ones.
    fn check_sends(&self, api: &Api, skipped: u64) {
        let id_and_seq = |ack: &Value| ["message_id", "message_seq"].map(|field| ack[field].as_u64().unwrap());
        let send = |body: &Value| id_and_seq(&post(api, "/message/send", body)["data"]);
        let sends = non_empty(&self.expected["sends"]);
        for sent in sends {
            assert_eq!(send(&sent["body"]), id_and_seq(&sent["ack"]), "resent {}", sent["body"]);
        }
        let last = sends.last().unwrap();
        let [last_id, last_seq] = id_and_seq(&last["ack"]);
        let [id, seq] = send(&with_fields(&last["body"], json!({"client_msg_no": "new"})));
        assert_eq!(seq, last_seq + skipped + 1);
        assert!(id > last_id, "the new message ID {id} is not above {last_id}");
    }
}

fn read_json(file: &Path) -> Value {
    serde_json::from_slice(&fs::read(file).unwrap()).unwrap()
}

#[track_caller]
fn non_empty(list: &Value) -> &[Value] {
    list.as_array().filter(|items| !items.is_empty()).expect("expected a non-empty list in expected.json")
}

/// Removes from `actual`, at any depth, the object fields that `expected` lacks. This allows later versions to add
/// fields to responses.
fn without_new_fields(actual: Value, expected: &Value) -> Value {
    match actual {
        Value::Object(fields) => {
            let known = fields.into_iter().filter_map(|(name, value)| {
                let value = without_new_fields(value, expected.get(&name)?);
                Some((name, value))
            });
            Value::Object(known.collect())
        }
        Value::Array(items) => {
            items.into_iter().enumerate().map(|(index, item)| without_new_fields(item, &expected[index])).collect()
        }
        scalar => scalar,
    }
}
