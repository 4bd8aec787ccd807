//! `wukongim import`, from a stand-in for WuKongIM v2 into real servers (docs/import.md).

mod old;

use base64::prelude::{BASE64_STANDARD, Engine};
use old::{Data, Old};
use serde_json::{Value, json};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use wukong_client::blocking::Connection;
use wukong_client::{ConnectError, Login};
use wukong_proto::ReasonCode;
use wukong_tests::server_binary;
use wukong_tests::support::{Api, Cluster, Options, Server, TempDir, wait_for};

const LONG: Duration = Duration::from_secs(300);

/// A run, which is killed when it is dropped.
struct Import(Child);

impl Import {
    fn start(old: &Old, to: &str, dir: &TempDir, more: &[&str]) -> Import {
        let mut command = Command::new(server_binary());
        command.args(["import", "--from", &old.addr, "--to", to]).args(more).current_dir(dir.path());
        command.env("WK_IMPORT_FROM_TOKEN", old::TOKEN).stdout(Stdio::piped()).stderr(Stdio::piped());
        Import(command.spawn().expect("it starts"))
    }

    fn ends(mut self, code: i32, saying: &[&str]) {
        let status = wait_for("the end of the import", LONG, || self.0.try_wait().expect("a child"));
        let said = std::io::read_to_string(self.0.stdout.take().expect("piped")).expect("text")
            + &std::io::read_to_string(self.0.stderr.take().expect("piped")).expect("text");
        assert_eq!(status.code(), Some(code), "{said}");
        saying.iter().for_each(|text| assert!(said.contains(text), "no {text:?} in:\n{said}"));
    }
}

impl Drop for Import {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

fn stream(message: &mut Value, status: &str, text: &str) {
    let lane = json!({"event_key": "main", "status": status, "snapshot": {"kind": "text", "text": text}});
    (message["setting"], message["stream_data"]) = (json!(2), json!(BASE64_STANDARD.encode(text)));
    message["event_meta"] = json!({"completed": status == "closed", "events": [lane]});
    if status == "closed" {
        message["end"] = json!(1);
    }
}

/// Eve is banned, Dan is denied in the team, Fay has left it, and Cid has no token.
fn company(team_messages: usize) -> Old {
    let mut d = Data::default();
    let devices = [("ann", 0, "a0"), ("ann", 1, "a1"), ("bob", 0, "b0"), ("eve", 0, "e0"), ("fay", 0, "")];
    d.devices = devices.map(|(uid, flag, token)| (uid.to_owned(), flag, token)).into();
    d.channel("eve", 1).record = Some((1, 0));
    d.channel("cid", 1).lists = [("denylist", vec!["bob"])].into();
    d.channel("team", 2).record = Some((0, 0));
    d.channel("team", 2).lists = [("subscribers", vec!["ann", "bob", "cid", "dan"]), ("denylist", vec!["dan"])].into();
    for n in 0..team_messages {
        d.write("team", 2, ["ann", "eve", "fay", "dan", ""][n % 5], &format!("number {n}"));
    }
    let quiet = d.channel("安静 ?", 2);
    (quiet.record, quiet.unlisted) = (Some((0, 0)), true);
    quiet.lists = [("subscribers", vec!["cid", "ann"]), ("allowlist", vec!["ann"])].into();
    d.channel("closed", 2).record = Some((1, 1));
    d.write("closed", 2, "ann", "before a gap")["topic"] = json!("gaps");
    d.write("closed", 2, "ann", "behind it")["message_seq"] = json!(5);
    for _ in 0..2 {
        d.write("ann@bob", 1, "ann", "sent twice")["client_msg_no"] = json!("same");
    }
    d.write("ann@bob", 1, "ann", "")["client_msg_no"] = json!("");
    stream(d.write("ann@bob", 1, "ann", "…"), "closed", "a whole answer");
    stream(d.write("ann@bot", 11, "bot", "…"), "open", "half");
    d.write("____system@bob", 1, "", "welcome");
    d.write("team____cmd", 2, "", "a command");
    d.positions = ["ann", "bob", "cid", "dan", "fay"].map(|uid| (uid, "team", 2, 3)).into();
    d.positions.extend([("bob", "ann@bob", 1, 1), ("bob", "____system@bob", 1, 1), ("cid", "安静 ?", 2, 0)]);
    Old::start(d)
}

fn options() -> Options {
    Options::default().env("WK_TOKENAUTHON", "true")
}

fn column(rows: &Value, name: &str) -> Value {
    rows.as_array().unwrap_or_else(|| panic!("no list: {rows}")).iter().map(|row| row[name].clone()).collect()
}

fn refusal(server: &Server, uid: &str, device_flag: u8, token: &str) -> Option<ReasonCode> {
    match Connection::connect(&server.tcp(), &Login { device_flag, token: token.to_owned(), ..Login::new(uid) }) {
        Ok(_) => None,
        Err(ConnectError::Refused(reason)) => Some(reason),
        Err(other) => panic!("{other}"),
    }
}

/// As a client would: the reason, and the seq.
fn send(api: &Api, from: &str, to: &str, kind: u8) -> (u64, u64) {
    let body = json!({"from_uid": from, "channel_id": to, "channel_type": kind, "payload": "eA==", "check": true});
    let sent = api.post("/message/send", &body).json();
    sent["reason"].as_u64().zip(sent["message_seq"].as_u64()).unwrap_or_else(|| panic!("{sent}"))
}

fn assert_same_messages(old: &Old, api: &Api) {
    for ((id, kind), channel) in &old.data().channels {
        let reader = id.split_once('@').map_or("ann", |(first, _)| first);
        let body = json!({"login_uid": reader, "channel_id": id, "channel_type": kind, "limit": 10_000});
        let page = api.post("/channel/messagesync", &body).json();
        let expected = if id.ends_with("____cmd") { &[][..] } else { &channel.messages };
        assert_eq!(page["messages"].as_array().map(Vec::len), Some(expected.len()), "{id}");
        for (at, message) in expected.iter().enumerate() {
            for (name, value) in message.as_object().expect("an object").iter().filter(|m| m.0 != "event_meta") {
                assert_eq!(page["messages"][at][name], *value, "{name} of message {at} of {id}");
            }
        }
    }
}

fn assert_company(old: &Old, server: &Server) {
    let (api, last) = (server.api(), old.data().channel("team", 2).messages.len() as u64);
    assert_same_messages(old, &api);
    let unread = |uid| column(&api.post("/conversation/sync", &json!({"uid": uid, "msg_count": 1})).json(), "unread");
    assert_eq!(
        ["bob", "cid", "dan", "fay"].map(unread),
        [json!([3, last - 3]), json!([last - 3]), json!([]), json!([])]
    );
    assert_eq!([refusal(server, "ann", 0, "a0"), refusal(server, "ann", 1, "a1")], [None; 2]);
    assert!(refusal(server, "ann", 0, "a1").is_some() && refusal(server, "eve", 0, "e0").is_some());
    for (from, to, kind, outcome) in [
        ("cid", "team", 2, (1, last + 1)),
        ("robot", "team", 2, (1, last + 2)),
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
fn importer_and_server_are_killed_and_everything_arrives_once() {
    let (old, dir, mut server) = (company(2_100), TempDir::new(), Server::start(options()));
    let to = server.http();
    for point in ["/cluster/channels?limit", "conversations?uid=cid", "\"start_message_seq\":501"] {
        old.hold(Some(point));
        let _killed = Import::start(&old, &to, &dir, &[]);
        old.await_held();
        Import::start(&old, &to, &dir, &[]).ends(1, &["another import has it open"]);
    }
    Import::start(&old, &format!("http://{to}"), &dir, &[]).ends(1, &["name another --state"]);

    old.data().asked.clear();
    old.hold(Some("\"start_message_seq\":1001"));
    let waits = Import::start(&old, &to, &dir, &[]);
    old.await_held();
    server.kill9();
    old.hold(Some("devices?uid=eve"));
    server.launch();
    old.await_held();
    drop(waits);
    assert_eq!(send(&server.api(), "eve", "ann", 1), (19, 0), "a ban is there before tokens are looked at");
    let repeats = |r: &&String| r.contains("/cluster/users") || r.contains("\"team\"") && r.contains("_seq\":1}");
    assert_eq!(old.data().asked.iter().find(repeats), None);

    old.hold(Some("\"start_message_seq\":1501"));
    let gives_up = Import::start(&old, &to, &dir, &["--patience", "0"]);
    old.await_held();
    server.kill9();
    old.hold(None);
    gives_up.ends(1, &["--to", "the same command goes on"]);
    server.launch();
    Import::start(&old, &to, &dir, &[]).ends(0, &["Going on", "7 people, 6 channels, 2111 messages. No differences."]);
    assert_company(&old, &server);
    server.sigterm();
    let checked = Command::new(server_binary()).arg("check-data").arg(server.data_dir()).output().expect("it runs");
    assert!(checked.status.success(), "{checked:?}");
}

#[test]
fn a_cluster_loses_its_leader_and_everything_arrives_once() {
    let (old, dir, mut cluster) = (company(3_100), TempDir::new(), Cluster::start(&options()));
    cluster.operator(2).take_all_slots();
    old.hold(Some("\"start_message_seq\":2501"));
    let import = Import::start(&old, &cluster.nodes[0].http(), &dir, &[]);
    let last = || cluster.nodes[2].api().get("/channel/max_message_seq?channel_id=team&channel_type=2").json();
    wait_for("the first messages", LONG, || last()["message_seq"].as_u64().filter(|seq| *seq > 0));
    cluster.nodes[2].kill9();
    old.hold(None);
    import.ends(0, &["3111 messages. No differences."]);
    assert_company(&old, &cluster.nodes[1]);
}

#[test]
fn a_second_run_fetches_what_has_changed_and_lifts_no_ban() {
    let (old, dir, server) = (company(10), TempDir::new(), Server::start(options()));
    let (to, api) = (server.http(), server.api());
    // The channels are copied by then.
    old.hold(Some("devices?uid=ann"));
    let first = Import::start(&old, &to, &dir, &[]);
    old.await_held();
    old.data().write("closed", 2, "eve", "late");
    old.data().channel("team", 2).lists.insert("subscribers", vec!["ann", "bob", "dan", "gus"]);
    old.hold(None);
    first.ends(3, &["messages behind 5: import once more", "\"gus\" is in its subscribers at only one"]);

    old.data().devices[2].2 = "";
    old.data().channel("team", 2).record = Some((0, 1));
    stream(&mut old.data().channel("ann@bot", 11).messages[0], "closed", "half and the rest");
    assert_eq!(api.post("/channel/info", &json!({"channel_id": "team", "channel_type": 2, "send_ban": 1})).status, 200);
    Import::start(&old, &to, &dir, &[]).ends(0, &["No differences."]);
    assert_same_messages(&old, &api);
    assert!(refusal(&server, "bob", 0, "b0").is_some());
    let team = |route: &str| api.get(&format!("/channel/{route}?channel_id=team&channel_type=2")).json();
    assert_eq!(column(&team("subscribers")["items"], "uid"), json!(["ann", "bob", "dan", "gus"]));
    assert_eq!([&team("info")["send_ban"], &team("info")["disband"]], [1, 1]);

    old.data().channel("eve", 1).record = Some((0, 0));
    old.data().channel("team", 2).messages[3]["payload"] = json!("eA==");
    Import::start(&old, &to, &dir, &[]).ends(3, &["\"eve\": ban is 1, and 0 at the old", "message 4 differs"]);
}

#[test]
fn a_run_that_goes_on_fetches_what_has_changed_since_it_was_killed() {
    let (old, dir, server) = (company(10), TempDir::new(), Server::start(options()));
    old.hold(Some("devices?uid=fay"));
    let killed = Import::start(&old, &server.http(), &dir, &["--jobs", "1"]);
    old.await_held();
    drop(killed);
    old.hold(None);
    old.data().write("founded since", 2, "ann", "hello");
    old.data().devices[2].2 = "";
    Import::start(&old, &server.http(), &dir, &[]).ends(0, &["Going on", "No differences."]);
    assert_same_messages(&old, &server.api());
    assert!(refusal(&server, "bob", 0, "b0").is_some());
}

#[test]
fn every_lane_of_a_stream_follows_from_run_to_run() {
    let (old, dir, server) = (Old::start(Data::default()), TempDir::new(), Server::start(options()));
    stream(old.data().write("g", 2, "bot", "…"), "open", "never closed");
    let main = old.data().channel("g", 2).messages[0]["event_meta"]["events"][0].clone();
    for (status, text, completed) in [("open", "ha", false), ("open", "half", false), ("closed", "whole", true)] {
        let tool = json!({"event_key": "tool", "status": status, "snapshot": {"kind": "text", "text": text}});
        old.data().channel("g", 2).messages[0]["event_meta"] = json!({"completed": completed, "events": [main, tool]});
        Import::start(&old, &server.http(), &dir, &[]).ends(0, &["No differences."]);
        let asked =
            json!({"login_uid": "ann", "channel_id": "g", "channel_type": 2, "limit": 1, "event_summary_mode": "full"});
        let meta = &server.api().post("/channel/messagesync", &asked).json()["messages"][0]["event_meta"];
        assert_eq!(json!([meta["completed"], meta["events"][1]["snapshot"]["text"]]), json!([completed, text]));
    }
}

#[test]
fn what_would_go_unnoticed_is_named() {
    let (mut d, dir, server) = (Data::default(), TempDir::new(), Server::start(options()));
    d.devices = vec![("ann@example.org".to_owned(), 0, "t")];
    d.write("g", 2, "bob", "unreadable");
    d.channel("g", 2).withheld = true;
    assert_eq!(server.api().post("/user/systemuids_add", &json!({"uids": ["boss"]})).status, 200);
    let named = ["\"ann@example.org\": given up", "gives none behind 0", "\"boss\": a system account", "above: 3."];
    Import::start(&Old::start(d), &server.http(), &dir, &[]).ends(3, &named);
}

#[test]
fn what_cannot_be_taken_is_named_and_holds_up_nothing_else() {
    let (mut d, dir, server) = (Data::default(), TempDir::new(), Server::start(options()));
    d.devices = vec![("a#b".to_owned(), 0, "t"), ("ann".to_owned(), 0, "******")];
    for kib in [700, 701, 700, 700, 700, 700, 700] {
        d.write("long", 2, "ann", &"x".repeat(kib * 1024));
    }
    d.write("long", 2, "ann", "long ago")["expire"] = json!(60);
    d.write("ann@bob", 1, "ann", "one");
    d.write("ann@bob", 1, "ann", "two");
    assert_eq!(send(&server.api(), "bob", "ann", 1), (1, 1));
    let named = ["\"a#b\": given up", "masks the token", "message 2 is left out", "message 1 of its own", "above: 4."];
    Import::start(&Old::start(d), &server.http(), &dir, &[]).ends(3, &named);
    let seqs = |id, kind| server.api().log("ann", id, kind, 1).iter().map(|m| m.seq).collect::<Vec<_>>();
    assert_eq!((seqs("long", 2), seqs("bob", 1)), (vec![1, 3, 4, 5, 6, 7], vec![1]));
    assert!(refusal(&server, "ann", 0, "******").is_some());
}

#[test]
fn before_it_begins_it_says_what_there_is_or_what_is_wrong() {
    let (old, dir) = (Old::start(Data::default()), TempDir::new());
    old.data().devices = (0..1_300).map(|n| (format!("u{n}"), 0, "t")).collect();
    let import = |more| Import::start(&old, &old.addr, &dir, more);
    import(&["--dry-run"]).ends(0, &["cannot tell", "send_ban", "1300 people, 0 channels"]);
    import(&["--from-token", "wrong"]).ends(1, &["with --from-token"]);
    import(&["--to-token", old::TOKEN]).ends(1, &["--to must name"]);
    old.data().node_offline = true;
    import(&[]).ends(1, &["node 2 of the old server is offline"]);
    assert_eq!(std::fs::read_dir(dir.path()).expect("a folder").count(), 0);
}
