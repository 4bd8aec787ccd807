//! Tests the access rule for requests on behalf of a user (docs/operations/security.md).

mod chat;
mod floors;
mod matrix;
mod permissions;
mod routes;
mod strict;

use serde_json::{Value, json};
use wukong_tests::support::backup::{Repository, options};
use wukong_tests::support::hooks::{base64, with_fields};
use wukong_tests::support::{Api, Options, Server};

/// Returns the base64 payload of a text message.
fn payload(text: &str) -> String {
    base64(&json!({"type": 1, "content": text}).to_string())
}

fn channel_body(id: &str, channel_type: u8, fields: Value) -> Value {
    with_fields(&json!({"channel_id": id, "channel_type": channel_type}), fields)
}

#[track_caller]
fn post(api: &Api, path: &str, body: Value) -> Value {
    let response = api.post(path, &body);
    assert_eq!(response.status, 200, "{path} {body}: {response:?}");
    response.json()
}

/// The HTTP API of a server that has the group `team`, whose members are ann, bob and cleo.
struct Team(Api);

impl Team {
    fn create(server: &Server) -> Self {
        let team = Self(server.api());
        team.post("/channel", json!({"subscribers": ["ann", "bob", "cleo"]}));
        team
    }

    #[track_caller]
    fn post(&self, path: &str, fields: Value) -> Value {
        post(&self.0, path, channel_body("team", 2, fields))
    }

    #[track_caller]
    fn assert_rejected(&self, path: &str, fields: Value, reason: &str) {
        let response = self.0.post(path, &channel_body("team", 2, fields));
        assert!(response.status == 400 && response.json().to_string().contains(reason), "{path}: {response:?}");
    }

    fn send(&self, from_uid: &str, client_msg_no: &str, audience: &[&str]) {
        let fields = json!({
            "from_uid": from_uid, "client_msg_no": client_msg_no, "subscribers": audience, "payload": payload("hi"),
        });
        assert_eq!(self.post("/message/send", fields)["reason"], 1);
    }

    /// Returns the seqs of the newest page of messages that `uid` can read.
    fn seqs(&self, uid: &str) -> Vec<u64> {
        seqs(&self.post("/channel/messagesync", json!({"login_uid": uid})))
    }
}

fn seqs(page: &Value) -> Vec<u64> {
    let messages = page["messages"].as_array().expect("expected a list of messages");
    messages.iter().map(|message| message["message_seq"].as_u64().expect("expected a seq")).collect()
}

#[test]
fn client_msg_no_selects_messages_of_one_sender() {
    let server = Server::service(Options::default());
    let team = Team::create(&server);
    for from_uid in ["ann", "bob", "cleo", ""] {
        team.send(from_uid, "n1", &[]);
    }
    // TangSengDaoDao makes this request to revoke a message. Other senders must not be able to make it fail.
    assert_eq!(seqs(&team.post("/messages", json!({"login_uid": "bob", "client_msg_nos": ["n1"]}))), [2]);
    team.post("/channel/subscriber_add", json!({"subscribers": ["dan"]}));
    team.assert_rejected("/messages", json!({"login_uid": "dan", "client_msg_nos": ["n1"]}), "ambiguous");
    team.assert_rejected("/message", json!({"client_msg_no": "n1"}), "ambiguous");
    let url = "/message/byclientmsgno?channel_id=team&channel_type=2&client_msg_no=n1";
    assert_eq!(team.0.get(url).status, 400);
    assert_eq!(team.0.get(&format!("{url}&from_uid=cleo")).json()["message_seq"], 3);
    assert_eq!(team.post("/message", json!({"client_msg_no": "n1", "from_uid": "____system"}))["message_seq"], 4);
    // The uid of another sender is a prefix of this uid, or the reverse.
    for from_uid in ["an", "anna"] {
        assert_eq!(team.post("/message", json!({"client_msg_no": "n1", "from_uid": from_uid}))["status"], 404);
    }
    assert_eq!(seqs(&team.post("/messages", json!({"message_seqs": [1, 2, 3], "from_uid": "bob"}))), [2]);

    team.assert_rejected("/message/delete", json!({"client_msg_nos": ["n1"]}), "requires from_uid");
    // A repeated request must not go on to delete the message of another sender.
    for count in [1, 0] {
        let fields = json!({"client_msg_nos": ["n1"], "login_uid": "cleo"});
        assert_eq!(team.post("/message/delete", fields)["messages"], count);
    }
    team.post("/message/delete", json!({"client_msg_nos": ["n1"], "login_uid": "ann", "from_uid": "bob"}));
    assert_eq!(team.post("/message/delete", json!({"message_seqs": [1], "from_uid": "bob"}))["messages"], 0);
    assert_eq!(team.seqs("ann"), [1, 4]);
}

#[test]
fn deletion_for_user_skips_messages_that_user_cannot_see() {
    let server = Server::service(Options::default());
    let team = Team::create(&server);
    for (client_msg_no, audience) in [("1", &[][..]), ("2", &["bob"]), ("3", &[])] {
        team.send("ann", client_msg_no, audience);
    }
    team.assert_rejected("/message/delete", json!({"login_uid": "eve", "to_seq": 3}), "not a member");
    team.assert_rejected("/channel/erase", json!({"login_uid": "eve"}), "not a member");
    assert_eq!(team.seqs("ann"), [1, 2, 3]);
    for mut selection in [json!({"message_seqs": [1, 2]}), json!({"to_seq": 3}), json!({"from_uid": "ann"})] {
        selection["login_uid"] = json!("cleo");
        team.post("/message/delete", selection);
    }
    assert_eq!(team.seqs("ann"), [2]);
}

#[test]
fn access_follows_member_list_and_former_member_pages_through_own_notices() {
    let server = Server::service(Options::default());
    let team = Team::create(&server);
    for seq in 1..=12 {
        team.send("ann", &seq.to_string(), [&["cleo"][..], &[], &["bob"]][seq % 3]);
    }
    team.post("/message/delete", json!({"message_seqs": [6]}));
    assert_eq!(team.seqs("cleo"), [1, 3, 4, 7, 9, 10, 12]);
    // Replacing the list gives it a new generation.
    team.post("/channel/subscriber_add", json!({"reset": 1, "subscribers": ["ann", "eve"]}));
    assert_eq!((team.seqs("cleo"), team.seqs("eve")), (vec![3, 9, 12], vec![1, 4, 7, 10]));
    for (start, pull_mode, expected, more) in [(1, 1, vec![3, 9], 1), (10, 1, vec![12], 0), (12, 0, vec![9, 12], 1)] {
        let fields = json!({"login_uid": "cleo", "start_message_seq": start, "pull_mode": pull_mode, "limit": 2});
        let page = team.post("/channel/messagesync", fields);
        assert_eq!((seqs(&page), &page["more"]), (expected, &json!(more)), "{page}");
    }
    let unread = |uid: &str| {
        let body = json!({"uid": uid, "channels": [channel_body("team", 2, json!({}))]});
        let conversation = post(&team.0, "/conversation/syncByChannels", body)[0].take();
        json!([conversation["unread"], conversation["last_msg_seq"]])
    };
    assert_eq!((unread("cleo"), unread("zed")), (json!([3, 12]), json!([0, 0])));
}

#[test]
fn marking_as_read_before_channel_exists_gives_no_access() {
    let server = Server::service(Options::default());
    Team(server.api()).post("/conversations/clearUnread", json!({"uid": "eve"}));
    let team = Team::create(&server);
    team.send("ann", "1", &[]);
    assert_eq!(post(&team.0, "/conversation/sync", json!({"uid": "eve", "msg_count": 5})), json!([]));
    assert_eq!(team.0.get("/user/membership?uid=eve&channel_id=team&channel_type=2").json()["position"], Value::Null);
}

#[test]
fn disabled_membership_check_opens_only_named_reads_of_groups() {
    let server = Server::start(Options::default().arg("--membership-check=false"));
    let team = Team::create(&server);
    team.send("ann", "1", &[]);
    team.send("ann", "2", &["bob"]);
    assert_eq!(team.seqs("eve"), [1]);
    team.post("/conversations/clearUnread", json!({"uid": "eve"}));
    assert_eq!(post(&team.0, "/conversation/sync", json!({"uid": "eve", "msg_count": 5})), json!([]));
    let agent_chat = json!({"login_uid": "eve", "channel_id": "ann@tutor", "channel_type": 11});
    team.assert_rejected("/channel/messagesync", agent_chat, "two other users");
}

#[test]
fn audience_survives_import_crash_and_restore() {
    let mut server = Server::start(options());
    let team = Team::create(&server);
    let imported = |seq: u64, audience: &[&str]| {
        json!({
            "message_seq": seq, "timestamp": 1_700_000_000, "from_uid": "ann", "subscribers": audience,
        })
    };
    team.assert_rejected("/message/import", json!({"messages": [imported(1, &[""])]}), "subscribers");
    team.post("/message/import", json!({"messages": [imported(1, &["gus", "bob"]), imported(2, &[])]}));
    team.send("ann", "3", &["cleo"]);
    let assert_audiences = |server: &Server| {
        let seqs = ["ann", "bob", "cleo", "gus"].map(|uid| Team(server.api()).seqs(uid));
        assert_eq!(seqs, [vec![1, 2, 3], vec![1, 2], vec![2, 3], vec![1]]);
    };
    server.kill9();
    server.launch();
    assert_audiences(&server);
    let repository = Repository::local();
    repository.back_up(&server);
    assert_audiences(&repository.restore());
}
