//! Hooks, events and search over three real processes, of which one dies and comes back (docs/cluster.md).

use serde_json::{Value, json};
use std::collections::BTreeSet;
use wukong_client::blocking::Connection;
use wukong_client::{Event, Flags};
use wukong_proto::Frame;
use wukong_tests::support::hooks::cluster::{get, groups, kill_third, list, login, message, post, send, start};
use wukong_tests::support::hooks::receiver::{Call, OK, Receiver, Reply, Shared, books};
use wukong_tests::support::hooks::{NOTIFY, OFFLINE, PATIENCE, STATUS, base64, say, with, wukongim};
use wukong_tests::support::ports::Port;
use wukong_tests::support::{Cluster, Server, until, wait_for};

/// A stream whose parts go to different nodes.
fn stream(c: &Cluster, group: &str, words: &str) {
    let call = |at: usize, path, more| post(&c.nodes[at], path, with(&message(group, "s"), more));
    call(0, "/message/send", json!({"is_stream": 1}));
    let delta = json!({"kind": "text", "delta": words});
    call(1, "/message/event", json!({"event_id": "1", "event_type": "stream.delta", "payload": delta}));
    call(2, "/message/event", json!({"event_id": "2", "event_type": "stream.close", "payload": {}}));
}

fn back_end(call: &Call) -> Reply {
    let allow = |yes: bool| Reply::Yes(json!({"allow": yes, "reason": 77}).to_string());
    match call.event.as_str() {
        "user.check_token" => allow(call.body["token"] == "key"),
        "msg.before_send" => allow(call.body["payload"] != base64("darn")),
        "" => Reply::Yes(r#"["notices"]"#.to_owned()),
        NOTIFY if call.text.contains("poison") => Reply::Error,
        _ => OK,
    }
}

fn with_back_end(options: &str) -> (Cluster, Shared, (Receiver, Port)) {
    let (port, books) = (Port::claim(), books(back_end));
    let receiver = Receiver::start(port.number(), books.clone(), None);
    let options = format!("--webhook-http-addr=URL --webhook-max-pause=100ms {options}");
    (start(&options.replace("URL", &format!("http://127.0.0.1:{}/", port.number()))), books, (receiver, port))
}

/// The accepted items that hold these words, each once, as soon as they are so many.
fn told(books: &Shared, event: &str, words: &str, least: usize) -> BTreeSet<String> {
    wait_for(&format!("{least} of {event} with {words}"), PATIENCE, || {
        let books = books.lock().unwrap();
        let items = books.calls.iter().filter(|call| call.accepted && call.event == event).flat_map(Call::items);
        let found: BTreeSet<_> = items.map(|item| item.to_string()).filter(|item| item.contains(words)).collect();
        (found.len() >= least).then_some(found)
    })
}

#[test]
fn every_node_asks_the_back_end_and_has_ids_of_its_own() {
    let (mut c, books, _listening) = with_back_end(
        "--before-send-http-addr=URL --before-send-timeout=4s --token-check-http-addr=URL --datasource-addr=URL --webhook-stream-event",
    );
    let groups = groups(&c, "g");
    // Each is the first connection of its node.
    let mut anns: Vec<_> = c.nodes.iter().zip(0..).map(|(at, flag)| login(at, "ann", "key", flag).unwrap()).collect();
    let ids: Vec<_> = c.nodes.iter().map(|at| get(at, "/connz")["connections"][0]["id"].as_u64().unwrap()).collect();
    assert_eq!(BTreeSet::from_iter(&ids).len(), 3);
    until("the data source", || c.nodes.iter().all(|at| at.log().contains("datasource names: 1")));
    for (n, at) in c.nodes.iter().enumerate() {
        told(&books, STATUS, &format!("ann-{n}-1-{}-", ids[n]), 1);
        assert!(login(at, "ann", "wrong", 0).is_none());
        let mut notices = login(at, "notices", "key", 0).unwrap();
        for group in &groups {
            let reason = |who: &mut Connection, words: &str| say(who, group, 2, Flags::default(), words).reason.0;
            assert_eq!(["darn", &format!("fine {n}")].map(|words| reason(&mut anns[n], words)), [77, 1]);
            assert_eq!(reason(&mut notices, &format!("no member {n}")), 1);
        }
    }
    told(&books, NOTIFY, "fine", 9);
    told(&books, OFFLINE, "fine", 9);
    for at in &c.nodes {
        let checker = &get(at, "/hooks")["checkers"][0];
        assert_eq!((&checker["receiver"], &checker["denied"]), (&json!("beforeSend"), &json!(9)));
        assert!(at.metrics().contains("wukongim_far_mail_out_total{"));
    }
    let mut bobs: Vec<_> = c.nodes.iter().zip(0..).map(|(at, flag)| login(at, "bob", "key", flag).unwrap()).collect();
    stream(&c, &groups[0], "word by word");
    told(&books, "msg.stream", "word by word", 1);
    for bob in &mut bobs {
        while !matches!(bob.recv(PATIENCE).unwrap().unwrap(), Event::Other(Frame::Event(e)) if e.kind == "stream.close")
        {
        }
    }
    post(&c.nodes[0], "/conn/remove", json!({"uid": "ann", "conn_id": ids[1]}));
    told(&books, STATUS, &format!("ann-1-0-{}-0-2", ids[1]), 1);
    kill_third(&mut c);
    told(&books, STATUS, &format!("ann-2-0-{}-0-1", ids[2]), 1);
}

#[test]
fn debts_and_dead_letters_outlive_their_node() {
    let (mut c, books, _listening) = with_back_end("");
    let (groups, others, mut round) = (groups(&c, "g"), groups(&c, "h"), 0);
    send(&c.nodes[0], &groups[2..], "poison");
    let id = wait_for("a dead letter", PATIENCE, || {
        round += 1;
        send(&c.nodes[0], &others[2..], &format!("good {round}"));
        told(&books, NOTIFY, "good", round);
        get(&c.nodes[0], "/hooks/letters")["items"][0]["id"].as_str().map(str::to_owned)
    });
    books.lock().unwrap().rule = Box::new(|_| Reply::Busy);
    send(&c.nodes[0], &groups, "owed");
    until("the debts of all nodes", || get(&c.nodes[1], "/hooks")["feeds"][0]["waiting"] == 3);
    kill_third(&mut c);
    books.lock().unwrap().rule = Box::new(|_| OK);
    told(&books, NOTIFY, "owed", 3);
    for (at, words, wanted) in [
        (0, "status", "node 3 are not counted"),
        (0, &format!("show {id}"), "poison"),
        (1, &format!("show {id}"), "poison"),
        (1, "retry --all", "1 will be tried again"),
        (0, "list", "no dead letters"),
    ] {
        let said = wukongim(&format!("hooks {words} --http {}", c.nodes[at].http()), &[]);
        assert!(said.0 == 0 && said.1.contains(wanted), "{words}: {said:?}");
    }
    told(&books, NOTIFY, "poison", 1);
}

fn search(at: &Server, uid: &str) -> Value {
    post(at, "/plugins/wk.plugin.search/usersearch", json!({"uid": uid, "keyword": "needle"}))
}

#[test]
fn every_node_finds_everything() {
    let mut c = start("--search");
    let groups = groups(&c, "g");
    let all_find = |nodes: &[Server], count| {
        let is_whole = |found: Value| list(&found["messages"]).len() == count && found["rebuilding"] == false;
        until("whole indexes", || nodes.iter().all(|at| is_whole(search(at, "bob"))));
    };
    all_find(&c.nodes, 0);
    send(&c.nodes[0], &groups, "needle one");
    stream(&c, &groups[2], "a streamed needle");
    all_find(&c.nodes, 4);
    send(&c.nodes[0], &groups, "needle two");
    kill_third(&mut c);
    send(&c.nodes[1], &groups, "needle three");
    all_find(&c.nodes[..2], 10);
    let first_whole = |at: &Server| {
        wait_for("an index", PATIENCE, || Some(search(at, "bob")).filter(|found| found["rebuilding"] == false))
    };
    c.launch();
    assert_eq!(first_whole(&c.nodes[2])["total"], 10, "it says so as long as it lacks something");
    post(&c.nodes[1], "/search/rebuild", json!({}));
    assert_eq!(first_whole(&c.nodes[1])["total"], 10);
    assert_eq!(search(&c.nodes[2], "eve")["total"], 0);

    kill_third(&mut c);
    c.nodes[2].options.args.retain(|arg| arg != "--search");
    c.nodes[2].spawn().unwrap();
    assert_eq!(c.nodes[2].wait_exit().code(), Some(1));
    assert!(c.nodes[2].log().contains("search.on"));
}
