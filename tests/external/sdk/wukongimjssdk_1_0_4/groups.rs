//! Groups, commands, kicks and history, as an application of the SDK sees them.

use crate::sdk::helpers::{DEADLINE, assert_stays_disconnected, hears, ok, talk_through_a_crash, texts, tokens};
use crate::sdk::person::{Person, Received};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;
use wukong_tests::support::{Server, ledger, wait_for};

/// People with tokens, connected.
fn people<const N: usize>(server: &Server, uids: [&str; N]) -> [Person; N] {
    let all = uids.map(|uid| {
        server.api().set_token(uid, "t", 1);
        Person::start(uid, "t", server)
    });
    all.iter().for_each(Person::wait_connected);
    all
}

#[test]
#[ignore = "needs Node.js and `scripts/clients.sh js`"]
fn members_of_a_group_talk_and_others_are_refused() {
    let server = Server::service(tokens());
    ok(&server, "/channel", &json!({"channel_id": "g", "channel_type": 2, "subscribers": ["ann", "bob"]}));
    let [ann, bob, eve] = people(&server, ["ann", "bob", "eve"]);
    for n in 0..10 {
        ann.send_to("g", 2, &format!("ann {n}"));
        bob.send_to("g", 2, &format!("bob {n}"));
    }
    eve.send_to("g", 2, "let me in");
    for person in [&ann, &bob, &eve] {
        person.wait_settled();
    }
    hears(&ann, 10);
    hears(&bob, 10);
    assert_eq!(texts(&ann), (0..10).map(|n| format!("bob {n}")).collect::<Vec<_>>());
    assert_eq!(texts(&bob), (0..10).map(|n| format!("ann {n}")).collect::<Vec<_>>());
    assert_eq!(eve.told().denied, [3]);
    assert_eq!(texts(&eve), [""; 0]);
    // She is let in, and hears what comes then.
    ok(&server, "/channel/subscriber_add", &json!({"channel_id": "g", "channel_type": 2, "subscribers": ["eve"]}));
    ann.send_to("g", 2, "welcome");
    hears(&eve, 1);
    assert_eq!(texts(&eve), ["welcome"]);
    let list = eve.ask(&json!({"order": "conversations"}));
    let row = &list["rows"][0];
    assert_eq!((&row["channel"], &row["type"], &row["unread"]), (&json!("g"), &json!(2), &json!(1)), "{list}");
    let stored = server.api().log("ann", "g", 2, 1);
    let (a, b) = (ann.told().account.clone(), bob.told().account.clone());
    ledger::compare(&stored, &[&a, &b]).assert_clean("a group");
}

#[test]
#[ignore = "needs Node.js and `scripts/clients.sh js`"]
fn a_group_goes_on_after_a_crash() {
    let mut server = Server::service_to_end(tokens());
    ok(&server, "/channel", &json!({"channel_id": "g", "channel_type": 2, "subscribers": ["ann", "bob"]}));
    let [ann, bob] = people(&server, ["ann", "bob"]);
    talk_through_a_crash(&mut server, [&ann, &bob], |person, text| person.send_to("g", 2, text));
    let stored = server.api().log("ann", "g", 2, 1);
    let (a, b) = (ann.told().account.clone(), bob.told().account.clone());
    let verdict = ledger::compare(&stored, &[&a, &b]);
    verdict.assert_clean("a group after a crash");
    assert_eq!(verdict.acked, 120, "what was not answered was sent again, and is there once");
    assert_eq!(verdict.stored, 120);
}

#[test]
#[ignore = "needs Node.js and `scripts/clients.sh js`"]
fn commands_reach_the_command_listener_and_wait_for_who_is_away() {
    let server = Server::service(tokens());
    ok(&server, "/channel", &json!({"channel_id": "g", "channel_type": 2, "subscribers": ["ann", "bob"]}));
    let [ann] = people(&server, ["ann"]);
    let content = json!({"type": 99, "cmd": "typing", "param": {"n": 7}}).to_string();
    let body = json!({
        "header": {"sync_once": 1}, "from_uid": "bob", "channel_id": "g", "channel_type": 2, "payload": STANDARD.encode(content),
    });
    assert_eq!(server.api().post("/message/send", &body).json()["data"]["reason"], json!(1));
    wait_for("the command", DEADLINE, || (!ann.told().commands.is_empty()).then_some(()));
    let told = ann.told().commands[0].clone();
    assert_eq!((&told["cmd"], &told["param"]["n"]), (&json!("typing"), &json!(7)), "{told}");
    assert_eq!((&told["channel"], &told["type"]), (&json!("g"), &json!(2)), "without the suffix");
    assert!(ann.told().received.is_empty(), "and it is no message");
    let away = server.api().post("/message/sync", &json!({"uid": "bob"})).json();
    assert_eq!(away.as_array().map(Vec::len), Some(1), "{away}");
}

#[test]
#[ignore = "needs Node.js and `scripts/clients.sh js`"]
fn a_master_token_kicks_and_the_sdk_does_not_come_back() {
    let server = Server::service(tokens());
    let [ann, bob] = people(&server, ["ann", "bob"]);
    let token = json!({"uid": "ann", "token": "new", "device_flag": 1, "device_level": 1});
    ok(&server, "/user/token", &token);
    let kicked = wait_for("the kick", DEADLINE, || ann.told().statuses.iter().find(|s| s.0 == 4).copied());
    assert_eq!(kicked.1, 12);
    assert_stays_disconnected(&ann);
    let again = Person::start("ann", "new", &server);
    again.wait_connected();
    bob.send("ann", "there again?");
    hears(&again, 1);
    assert!(bob.told().statuses.iter().all(|s| s.0 < 2), "nobody else is meant");
}

#[test]
#[ignore = "needs Node.js and `scripts/clients.sh js`"]
fn history_is_paged_through_the_data_source() {
    let server = Server::service(tokens());
    ok(&server, "/channel", &json!({"channel_id": "g", "channel_type": 2, "subscribers": ["ann", "bob"]}));
    let [ann] = people(&server, ["ann"]);
    for n in 1..=45 {
        ann.send_to("g", 2, &format!("{n}"));
    }
    ann.wait_settled();
    server.api().set_token("bob", "t", 1);
    let bob = Person::start("bob", "t", &server);
    bob.wait_connected();
    let page = |start: u64, end: u64, mode: u8| -> Vec<u64> {
        let order =
            json!({"order": "messages", "peer": "g", "type": 2, "start": start, "end": end, "limit": 20, "mode": mode});
        let answer = bob.ask(&order);
        let rows: Vec<Received> = answer["rows"].as_array().expect("rows").iter().map(Received::parse).collect();
        assert!(rows.iter().all(|r| r.text == r.seq.to_string()), "the n-th message is the n-th: {rows:?}");
        rows.iter().map(|r| r.seq).collect()
    };
    // From the newest to the oldest, as a reader scrolls up.
    let (mut seen, mut start): (Vec<u64>, u64) = (Vec::new(), 0);
    for _ in 0..4 {
        let mut seqs = page(start, 0, 0);
        let Some(first) = seqs.first().copied() else { break };
        seqs.append(&mut seen);
        seen = seqs;
        if first == 1 {
            break;
        }
        start = first - 1;
    }
    assert_eq!(seen, (1..=45).collect::<Vec<u64>>());
    // And up again, as one who comes back does.
    assert_eq!(page(30, 0, 1), (30..=45).collect::<Vec<u64>>());
    assert_eq!(page(10, 15, 1), (10..15).collect::<Vec<u64>>());
}
