//! A back end that fails, and a server that ends meanwhile (backend-integration 1.6).

use serde_json::{Value, json};
use wukong_tests::support::hooks::receiver::{OK, Reply};
use wukong_tests::support::hooks::*;
use wukong_tests::support::run_in_parallel;

#[test]
fn everything_arrives_in_order_when_the_back_end_is_back() {
    let both = [
        (None, "no connection"),
        (Some(Reply::Error), "out of order"),
        (Some(Reply::HangUp), "broke"),
        (Some(Reply::Silence), ""),
    ];
    let cases = [
        (HTTP, [(Some(Reply::Status(307)), "redirects"), (Some(Reply::Busy), "503")]),
        (GRPC, [(Some(Reply::Empty), "status is 0"), (Some(Reply::Busy), "Unavailable")]),
    ];
    run_in_parallel(cases, |(way, own)| {
        let mut w = World::new(&format!("{way} --webhook-timeout=2s"));
        let mut sent = Vec::new();
        for (reply, words) in both.clone().into_iter().chain(own) {
            match reply {
                Some(reply) => w.answer(move |_| reply.clone()),
                None => w.receiver = None,
            }
            sent.extend((0..3).map(|_| w.send(json!({}))["message_id"].take()));
            for event in [NOTIFY, OFFLINE] {
                w.feed(event, |feed| feed["error"] != "" && text(&feed["error"]).contains(words));
            }
            w.answer(|_| OK);
            if w.receiver.is_none() {
                w.listen();
            }
            for event in [NOTIFY, OFFLINE] {
                w.feed(event, |feed| feed["accepted"] == sent.len() && feed["error"] == "");
            }
        }
        assert_eq!(each(&w.told(NOTIFY, 0), "message_id"), sent);
        let mut offline = each(&w.told(OFFLINE, 0), "message_id");
        offline.sort_by_key(Value::as_i64);
        assert_eq!(offline, sent);
        assert!(w.calls("").is_empty(), "a redirect was followed");
    });
}

#[test]
fn an_outage_is_two_lines_in_the_log_and_splits_no_batch() {
    let cases = [(HTTP, Reply::Status(429)), (HTTP, Reply::Busy), (GRPC, Reply::Busy)];
    run_in_parallel(cases, |(way, reply)| {
        let options = "--webhook-batch=4 --test-timeout=hook-recovery=500ms";
        let w = World::new(&format!("{way} --webhook-focus-events={NOTIFY} {options}"));
        w.answer(move |_| reply.clone());
        for n in 0..20 {
            w.send(json!({"channel_id": format!("u{n}")}));
        }
        let failed = w.feed(NOTIFY, |feed| feed["waiting"] == 20)["failed_calls"].as_u64().unwrap();
        w.feed(NOTIFY, |feed| feed["failed_calls"].as_u64() > Some(failed + 10));
        w.answer(|_| OK);
        w.told(NOTIFY, 20);
        assert_eq!(w.calls(NOTIFY).iter().find(|call| call.accepted).unwrap().items().len(), 4);
        w.logs("webhook takes msg.notify again");
        assert_eq!(w.server.log().matches("webhook fails on msg.notify").count(), 1);
    });
}

#[test]
fn what_is_owed_outlives_a_crash_and_a_stop() {
    let mut w = World::new(GRPC);
    w.answer(|_| Reply::Error);
    let send = |w: &World| (0..20).map(|_| w.send(json!({}))["message_id"].take()).collect::<Vec<_>>();
    let mut sent = send(&w);
    w.server.restart();
    sent.extend(send(&w));
    assert!(w.server.sigterm().success());
    w.answer(|_| OK);
    w.server.launch();
    assert_eq!(each(&w.told(NOTIFY, 40), "message_id"), sent);
    w.feed(OFFLINE, |_| {
        let told = each(&w.told(OFFLINE, 0), "message_id");
        sent.iter().all(|id| told.contains(id))
    });

    w.server.sigterm();
    w.server.launch();
    sent.extend(send(&w));
    assert_eq!(each(&w.told(NOTIFY, 60), "message_id"), sent, "a stop repeats nothing that was accepted");
}

#[test]
fn after_a_crash_those_who_were_online_go_offline_first() {
    let mut w = World::new(HTTP);
    let _before = w.connect("bob", 0);
    let online = w.told(STATUS, 1).remove(0);
    w.server.restart();
    let _after = w.connect("bob", 1);
    w.feed(STATUS, |_| w.told(STATUS, 1).iter().any(|line| text(line).starts_with("bob-1-1-")));
    let mut lines = w.told(STATUS, 0);
    // That the first was accepted may not have reached the disk.
    lines.dedup();
    let id = text(&online).split('-').nth(3).unwrap();
    assert_eq!((lines.len(), text(&lines[1])), (3, &*format!("bob-0-0-{id}-0-0")), "{lines:?}");
}
