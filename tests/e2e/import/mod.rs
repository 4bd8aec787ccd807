//! Tests `wukongim import` from a fake WuKongIM v2 server (the *source*) into real servers (docs/operations/import.md).
//!
//! To pause an import at a chosen point, a test makes the source hold (block) a matching request. The import exits with
//! 0 on success, 1 on an error, and 3 if it finished but reported differences or skipped data.

mod fake_source;
mod live_source;

use base64::prelude::{BASE64_STANDARD, Engine};
use fake_source::{FakeSource, SourceData};
use serde_json::{Value, json};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use wukong_client::blocking::Connection;
use wukong_client::{ConnectError, Login};
use wukong_proto::ReasonCode;
use wukong_tests::server_binary;
use wukong_tests::support::{Api, Cluster, Options, Server, TempDir, wait_for};

const IMPORT_TIMEOUT: Duration = Duration::from_secs(300);

/// A `wukongim import` process, which is killed on drop.
struct ImportProcess(Child);

impl ImportProcess {
    fn start(source: &FakeSource, to: &str, dir: &TempDir, extra_args: &[&str]) -> ImportProcess {
        let mut command = Command::new(server_binary());
        command.args(["import", "--from", &source.addr, "--to", to]).args(extra_args).current_dir(dir.path());
        command.env("WK_IMPORT_FROM_TOKEN", fake_source::TOKEN).stdout(Stdio::piped()).stderr(Stdio::piped());
        ImportProcess(command.spawn().expect("start the import"))
    }

    fn assert_exit(mut self, code: i32, expected_texts: &[&str]) {
        let status = wait_for("the import to exit", IMPORT_TIMEOUT, || self.0.try_wait().expect("poll the process"));
        let output = std::io::read_to_string(self.0.stdout.take().expect("piped")).expect("read the output")
            + &std::io::read_to_string(self.0.stderr.take().expect("piped")).expect("read the output");
        assert_eq!(status.code(), Some(code), "{output}");
        expected_texts.iter().for_each(|text| assert!(output.contains(text), "{text:?} not found in:\n{output}"));
    }
}

impl Drop for ImportProcess {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

/// Turns `message` into a streamed message with one lane, `main`. The lane has the given `status` and `text`.
fn set_stream(message: &mut Value, status: &str, text: &str) {
    let lane = json!({"event_key": "main", "status": status, "snapshot": {"kind": "text", "text": text}});
    (message["setting"], message["stream_data"]) = (json!(2), json!(BASE64_STANDARD.encode(text)));
    message["event_meta"] = json!({"completed": status == "closed", "events": [lane]});
    if status == "closed" {
        message["end"] = json!(1);
    }
}

/// Starts a source with sample data, including `team_messages` messages in the group `team`. `eve` is banned, `dan` is
/// on the deny list of `team`, `fay` has left `team`, and `cid` has no token.
fn start_sample_source(team_messages: usize) -> FakeSource {
    let mut data = SourceData::default();
    let devices = [("ann", 0, "a0"), ("ann", 1, "a1"), ("bob", 0, "b0"), ("eve", 0, "e0"), ("fay", 0, "")];
    // Each device is `(uid, device flag, token)`. Each channel `record` below is `(ban, disband)`.
    data.devices = devices.map(|(uid, flag, token)| (uid.to_owned(), flag, token)).into();
    data.channel("eve", 1).record = Some((1, 0));
    data.channel("cid", 1).lists = [("denylist", vec!["bob"])].into();
    data.channel("team", 2).record = Some((0, 0));
    data.channel("team", 2).lists =
        [("subscribers", vec!["ann", "bob", "cid", "dan"]), ("denylist", vec!["dan"])].into();
    for n in 0..team_messages {
        data.add_message("team", 2, ["ann", "eve", "fay", "dan", ""][n % 5], &format!("number {n}"));
    }
    let empty_group = data.channel("安静 ?", 2);
    (empty_group.record, empty_group.unlisted) = (Some((0, 0)), true);
    empty_group.lists = [("subscribers", vec!["cid", "ann"]), ("allowlist", vec!["ann"])].into();
    data.channel("closed", 2).record = Some((1, 1));
    data.add_message("closed", 2, "ann", "before a gap")["topic"] = json!("gaps");
    data.add_message("closed", 2, "ann", "after a gap")["message_seq"] = json!(5);
    for _ in 0..2 {
        data.add_message("ann@bob", 1, "ann", "sent twice")["client_msg_no"] = json!("same");
    }
    data.add_message("ann@bob", 1, "ann", "")["client_msg_no"] = json!("");
    set_stream(data.add_message("ann@bob", 1, "ann", "…"), "closed", "a complete reply");
    set_stream(data.add_message("ann@bot", 11, "bot", "…"), "open", "half");
    data.add_message("____system@bob", 1, "", "welcome");
    data.add_message("team____cmd", 2, "", "a command");
    data.read_positions = ["ann", "bob", "cid", "dan", "fay"].map(|uid| (uid, "team", 2, 3)).into();
    data.read_positions.extend([("bob", "ann@bob", 1, 1), ("bob", "____system@bob", 1, 1), ("cid", "安静 ?", 2, 0)]);
    FakeSource::start(data)
}

fn options() -> Options {
    Options::default().env("WK_TOKENAUTHON", "true")
}

/// Returns the field `name` of each object in `rows`, as a JSON array.
fn column(rows: &Value, name: &str) -> Value {
    rows.as_array().unwrap_or_else(|| panic!("not an array: {rows}")).iter().map(|row| row[name].clone()).collect()
}

/// Logs in and returns the reason code of the refusal, or `None` if the login succeeded.
fn login_refusal(server: &Server, uid: &str, device_flag: u8, token: &str) -> Option<ReasonCode> {
    match Connection::connect(&server.tcp(), &Login { device_flag, token: token.to_owned(), ..Login::new(uid) }) {
        Ok(_) => None,
        Err(ConnectError::Refused(reason)) => Some(reason),
        Err(other) => panic!("{other}"),
    }
}

/// Sends a message with the permission checks that apply to a client. Returns the reason code and the seq.
fn send(api: &Api, from: &str, to: &str, kind: u8) -> (u64, u64) {
    let body = json!({"from_uid": from, "channel_id": to, "channel_type": kind, "payload": "eA==", "check": true});
    let response = api.post("/message/send", &body).json();
    response["reason"].as_u64().zip(response["message_seq"].as_u64()).unwrap_or_else(|| panic!("{response}"))
}

fn assert_same_messages(source: &FakeSource, api: &Api) {
    for ((id, kind), channel) in &source.data().channels {
        let reader = id.split_once('@').map_or("____system", |(first, _)| first);
        let body = json!({"login_uid": reader, "channel_id": id, "channel_type": kind, "limit": 10_000});
        let page = api.post("/channel/messagesync", &body).json();
        let expected = if id.ends_with("____cmd") { &[][..] } else { &channel.messages };
        let copies: Vec<_> =
            page["messages"].as_array().expect("a list").iter().filter(|m| m["is_deleted"] != 1).collect();
        assert_eq!(copies.len(), expected.len(), "{id}");
        for (index, message) in expected.iter().enumerate() {
            // The source does not reveal the header of a channel's first message.
            let is_comparable = |name: &str| name != "event_meta" && (name != "header" || index > 0);
            for (name, value) in message.as_object().expect("an object").iter().filter(|m| is_comparable(m.0)) {
                assert_eq!(copies[index][name], *value, "{name} of message {index} of {id}");
            }
        }
    }
}

fn assert_sample_imported(source: &FakeSource, server: &Server) {
    let (api, last_seq) = (server.api(), source.data().channel("team", 2).messages.len() as u64);
    assert_same_messages(source, &api);
    let unread = |uid| column(&api.post("/conversation/sync", &json!({"uid": uid, "msg_count": 1})).json(), "unread");
    assert_eq!(
        ["bob", "cid", "dan", "fay"].map(unread),
        [json!([0, 3, last_seq - 3]), json!([last_seq - 3]), json!([1]), json!([])]
    );
    assert_eq!([login_refusal(server, "ann", 0, "a0"), login_refusal(server, "ann", 1, "a1")], [None; 2]);
    assert!(login_refusal(server, "ann", 0, "a1").is_some() && login_refusal(server, "eve", 0, "e0").is_some());
    // Each `outcome` is `(reason code, seq)`. The codes are `Success` (1), `SubscriberNotExist` (3), `InBlacklist` (4),
    // `NotInWhitelist` (13) and `Ban` (19).
    for (from, to, kind, outcome) in [
        ("cid", "team", 2, (1, last_seq + 1)),
        ("robot", "team", 2, (1, last_seq + 2)),
        ("fay", "team", 2, (3, 0)),
        ("dan", "team", 2, (4, 0)),
        ("bob", "cid", 1, (4, 0)),
        ("eve", "ann", 1, (19, 0)),
        ("ann", "closed", 2, (19, 0)),
        ("cid", "安静 ?", 2, (13, 0)),
        ("ann", "安静 ?", 2, (1, 1)),
    ] {
        assert_eq!(send(&api, from, to, kind), outcome, "{from} to {to}");
    }
}

#[test]
fn import_is_exactly_once_when_importer_and_server_are_killed() {
    let (source, dir, mut server) = (start_sample_source(2_100), TempDir::new(), Server::start(options()));
    let to = server.http();
    // Kill the importer at three points. Before each kill, check that a second importer cannot use the same state file.
    for pattern in ["/cluster/channels?limit", "conversations?uid=cid", "\"start_message_seq\":500"] {
        source.hold_requests(Some(pattern));
        let _killed = ImportProcess::start(&source, &to, &dir, &[]);
        source.wait_for_held_request();
        ImportProcess::start(&source, &to, &dir, &[]).assert_exit(1, &["another import has it open"]);
    }

    source.data().requests.clear();
    source.hold_requests(Some("\"start_message_seq\":1000"));
    let retrying = ImportProcess::start(&source, &to, &dir, &[]);
    source.wait_for_held_request();
    server.kill9();
    source.hold_requests(Some("devices?uid=eve"));
    server.launch();
    source.wait_for_held_request();
    drop(retrying);
    assert_eq!(send(&server.api(), "eve", "ann", 1), (19, 0), "bans must be imported before tokens");
    // The resumed import must not read `team` from its first message.
    let is_repeated = |r: &&String| r.contains("\"team\"") && r.contains("_seq\":1}");
    assert_eq!(source.data().requests.iter().find(is_repeated), None);

    source.hold_requests(Some("\"start_message_seq\":2100"));
    let without_retries = ImportProcess::start(&source, &to, &dir, &["--retry-timeout", "0"]);
    source.wait_for_held_request();
    server.kill9();
    source.hold_requests(None);
    without_retries.assert_exit(1, &["--to", "run the same command again"]);
    server.launch();
    ImportProcess::start(&source, &to, &dir, &[])
        .assert_exit(0, &["Skipping the data", "7 users, 6 channels, 2111 messages. No differences."]);
    assert_sample_imported(&source, &server);
    server.sigterm();
    let check_output =
        Command::new(server_binary()).arg("check-data").arg(server.data_dir()).output().expect("run check-data");
    assert!(check_output.status.success(), "{check_output:?}");
}

#[test]
fn import_is_exactly_once_when_cluster_leader_is_killed() {
    let (source, dir, mut cluster) = (start_sample_source(3_100), TempDir::new(), Cluster::start(&options()));
    cluster.operator(2).lead_all_slots();
    source.hold_requests(Some("\"start_message_seq\":2500"));
    let import = ImportProcess::start(&source, &cluster.nodes[0].http(), &dir, &[]);
    let last_seq = || cluster.nodes[2].api().get("/channel/max_message_seq?channel_id=team&channel_type=2").json();
    wait_for("the first messages", IMPORT_TIMEOUT, || last_seq()["message_seq"].as_u64().filter(|seq| *seq > 0));
    cluster.nodes[2].kill9();
    source.hold_requests(None);
    import.assert_exit(0, &["3111 messages. No differences."]);
    assert_sample_imported(&source, &cluster.nodes[1]);
}

#[test]
fn second_run_imports_changes_and_keeps_bans() {
    let (source, dir, server) = (start_sample_source(10), TempDir::new(), Server::start(options()));
    let (to, api) = (server.http(), server.api());
    // Change the source while the importer requests devices. At that point, it has already copied the channels.
    source.hold_requests(Some("devices?uid=ann"));
    let first = ImportProcess::start(&source, &to, &dir, &[]);
    source.wait_for_held_request();
    source.data().add_message("closed", 2, "eve", "late");
    source.data().channel("team", 2).lists.insert("subscribers", vec!["ann", "bob", "dan", "gus"]);
    source.hold_requests(None);
    first.assert_exit(3, &["stored new messages during this pass, for example in channel \"closed\""]);

    source.data().devices[2].2 = "";
    source.data().channel("team", 2).record = Some((0, 1));
    set_stream(&mut source.data().channel("ann@bot", 11).messages[0], "closed", "half and the rest");
    assert_eq!(api.post("/channel/info", &json!({"channel_id": "team", "channel_type": 2, "send_ban": 1})).status, 200);
    ImportProcess::start(&source, &to, &dir, &[]).assert_exit(0, &["No differences."]);
    assert_same_messages(&source, &api);
    assert!(login_refusal(&server, "bob", 0, "b0").is_some());
    let team = |route: &str| api.get(&format!("/channel/{route}?channel_id=team&channel_type=2")).json();
    assert_eq!(column(&team("subscribers")["items"], "uid"), json!(["ann", "bob", "dan", "gus"]));
    assert_eq!([&team("info")["send_ban"], &team("info")["disband"]], [1, 1]);

    source.data().channel("eve", 1).record = Some((0, 0));
    source.data().channel("team", 2).messages[3]["payload"] = json!("eA==");
    let ban = "\"eve\": ban is 1 on the target server but 0 on the source";
    ImportProcess::start(&source, &to, &dir, &[]).assert_exit(3, &[ban, "above): 1."]);
    // A difference that the full comparison has found is reported by every later pass.
    for args in [&["--full"][..], &[]] {
        ImportProcess::start(&source, &to, &dir, args)
            .assert_exit(3, &[ban, "message 4 differs between the servers in payload"]);
    }
}

#[test]
fn resumed_run_imports_changes_made_since_it_was_killed() {
    let (source, dir, server) = (start_sample_source(10), TempDir::new(), Server::start(options()));
    source.hold_requests(Some("devices?uid=fay"));
    let killed = ImportProcess::start(&source, &server.http(), &dir, &["--jobs", "1"]);
    source.wait_for_held_request();
    drop(killed);
    source.hold_requests(None);
    source.data().add_message("created later", 2, "ann", "hello");
    source.data().devices[2].2 = "";
    ImportProcess::start(&source, &server.http(), &dir, &[]).assert_exit(0, &["Skipping the data", "No differences."]);
    assert_same_messages(&source, &server.api());
    assert!(login_refusal(&server, "bob", 0, "b0").is_some());
}

#[test]
fn each_run_updates_all_stream_lanes() {
    let (source, dir, server) = (FakeSource::start(SourceData::default()), TempDir::new(), Server::start(options()));
    set_stream(source.data().add_message("g", 2, "bot", "…"), "open", "never closed");
    let main = source.data().channel("g", 2).messages[0]["event_meta"]["events"][0].clone();
    for (status, text, completed) in [("open", "ha", false), ("open", "half", false), ("closed", "whole", true)] {
        let tool = json!({"event_key": "tool", "status": status, "snapshot": {"kind": "text", "text": text}});
        source.data().channel("g", 2).messages[0]["event_meta"] =
            json!({"completed": completed, "events": [main, tool]});
        ImportProcess::start(&source, &server.http(), &dir, &[]).assert_exit(0, &["No differences."]);
        let request = json!({
            "login_uid": "____system", "channel_id": "g", "channel_type": 2, "limit": 1, "event_summary_mode": "full",
        });
        let meta = &server.api().post("/channel/messagesync", &request).json()["messages"][0]["event_meta"];
        assert_eq!(json!([meta["completed"], meta["events"][1]["snapshot"]["text"]]), json!([completed, text]));
    }
}

#[test]
fn skipped_users_unreadable_messages_and_system_uids_are_reported() {
    let (mut data, dir, server) = (SourceData::default(), TempDir::new(), Server::start(options()));
    data.devices = vec![("ann@example.org".to_owned(), 0, "t")];
    data.add_message("g", 2, "bob", "unreadable");
    data.channel("g", 2).unreadable = true;
    assert_eq!(server.api().post("/user/systemuids_add", &json!({"uids": ["boss"]})).status, 200);
    let expected_texts = [
        "\"ann@example.org\": skipped",
        "returns no messages after seq 0",
        "\"boss\": is a system account",
        "above): 3.",
    ];
    ImportProcess::start(&FakeSource::start(data), &server.http(), &dir, &[]).assert_exit(3, &expected_texts);
}

#[test]
fn unimportable_items_are_reported_and_do_not_block_others() {
    let (mut data, dir, server) = (SourceData::default(), TempDir::new(), Server::start(options()));
    data.devices = vec![("a#b".to_owned(), 0, "t"), ("ann".to_owned(), 0, "******")];
    for kib in [700, 701, 700, 700, 700, 700, 700] {
        data.add_message("long", 2, "ann", &"x".repeat(kib * 1024));
    }
    data.add_message("long", 2, "ann", "long ago")["expire"] = json!(60);
    data.add_message("ann@bob", 1, "ann", "one");
    data.add_message("ann@bob", 1, "ann", "two");
    assert_eq!(send(&server.api(), "bob", "ann", 1), (1, 1));
    let expected_texts = [
        "\"a#b\": skipped",
        "masks the token",
        "message 2 was skipped",
        "message 1 on the target server did not come from the source",
        "above): 4.",
    ];
    ImportProcess::start(&FakeSource::start(data), &server.http(), &dir, &[]).assert_exit(3, &expected_texts);
    let seqs = |id, kind| server.api().channel_messages("ann", id, kind, 1).iter().map(|m| m.seq).collect::<Vec<_>>();
    assert_eq!((seqs("long", 2), seqs("bob", 1)), (vec![1, 3, 4, 5, 6, 7], vec![1]));
    assert!(login_refusal(&server, "ann", 0, "******").is_some());
}

#[test]
fn dry_run_prints_counts_and_setup_errors_are_explained() {
    let (source, dir) = (FakeSource::start(SourceData::default()), TempDir::new());
    source.data().devices = (0..1_300).map(|n| (format!("u{n}"), 0, "t")).collect();
    let import = |extra_args| ImportProcess::start(&source, &source.addr, &dir, extra_args);
    import(&["--dry-run"]).assert_exit(0, &["API does not expose them", "send_ban", "1300 users, 0 channels"]);
    import(&["--from-token", "wrong"]).assert_exit(1, &["with --from-token"]);
    import(&["--to-token", fake_source::TOKEN]).assert_exit(1, &["--to must be the HTTP API address"]);
    source.data().node_offline = true;
    import(&[]).assert_exit(1, &["node 2 of the source server is offline"]);
    assert_eq!(std::fs::read_dir(dir.path()).expect("list the directory").count(), 0);
}
