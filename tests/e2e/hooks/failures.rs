//! Tests hook delivery when the backend fails, and when the server stops or crashes during the outage
//! (backend-integration 1.6).
//!
//! A *feed* is the server's queue of one kind of event for one backend. `wait_for_feed` polls its status in
//! `GET /hooks`.

use serde_json::{Value, json};
use wukong_tests::support::hooks::receiver::{OK, Reply};
use wukong_tests::support::hooks::*;
use wukong_tests::support::run_in_parallel;

#[test]
fn events_arrive_in_order_after_backend_recovers() {
    // Each failure is a pair: the backend's reply (`None` stops the backend), and a text that the reported error must
    // contain.
    let common_failures =
        [(None, "no connection"), (Some(Reply::CloseConnection), "connection was lost"), (Some(Reply::NoResponse), "")];
    let cases = [
        (
            HTTP,
            [(Some(Reply::Error), "status 500"), (Some(Reply::Status(307)), "redirects"), (Some(Reply::Busy), "503")],
        ),
        (
            GRPC,
            [(Some(Reply::Error), "Unknown"), (Some(Reply::Empty), "status is 0"), (Some(Reply::Busy), "Unavailable")],
        ),
    ];
    run_in_parallel(cases, |(transport, transport_failures)| {
        let mut w = World::new(&format!("{transport} --webhook-timeout=2s"));
        let mut sent = Vec::new();
        for (reply, expected_error) in common_failures.clone().into_iter().chain(transport_failures) {
            match reply {
                Some(reply) => w.respond_with(move |_| reply.clone()),
                None => w.receiver = None,
            }
            sent.extend((0..3).map(|_| w.send(json!({}))["message_id"].take()));
            for event in [NOTIFY, OFFLINE] {
                w.wait_for_feed(event, |feed| feed["error"] != "" && text(&feed["error"]).contains(expected_error));
            }
            w.respond_with(|_| OK);
            if w.receiver.is_none() {
                w.restart_receiver();
            }
            for event in [NOTIFY, OFFLINE] {
                w.wait_for_feed(event, |feed| feed["accepted"] == sent.len() && feed["error"] == "");
            }
        }
        assert_eq!(pluck(&w.wait_for_items(NOTIFY, 0), "message_id"), sent);
        let mut offline = pluck(&w.wait_for_items(OFFLINE, 0), "message_id");
        offline.sort_by_key(Value::as_i64);
        assert_eq!(offline, sent);
        // A redirected call would be recorded without an event name.
        assert!(w.calls("").is_empty(), "a redirect was followed");
    });
}

#[test]
fn outage_is_logged_once_and_does_not_split_batches() {
    let cases = [(HTTP, Reply::Status(429)), (HTTP, Reply::Busy), (GRPC, Reply::Busy)];
    run_in_parallel(cases, |(transport, reply)| {
        let options = "--webhook-batch=4 --test-timeout=hook-recovery=500ms";
        let w = World::new(&format!("{transport} --webhook-focus-events={NOTIFY} {options}"));
        w.respond_with(move |_| reply.clone());
        for n in 0..20 {
            w.send(json!({"channel_id": format!("u{n}")}));
        }
        let failed_calls = w.wait_for_feed(NOTIFY, |feed| feed["waiting"] == 20)["failed_calls"].as_u64().unwrap();
        w.wait_for_feed(NOTIFY, |feed| feed["failed_calls"].as_u64() > Some(failed_calls + 10));
        w.respond_with(|_| OK);
        w.wait_for_items(NOTIFY, 20);
        assert_eq!(w.calls(NOTIFY).iter().find(|call| call.accepted).unwrap().items().len(), 4);
        w.wait_for_log("receiver recovered receiver=webhook event=msg.notify");
        assert_eq!(w.server.log().matches("hook call failed; retrying receiver=webhook event=msg.notify").count(), 1);
    });
}

#[test]
fn pending_events_survive_crash_and_shutdown() {
    let mut w = World::new(GRPC);
    w.respond_with(|_| Reply::Error);
    let send = |w: &World| (0..20).map(|_| w.send(json!({}))["message_id"].take()).collect::<Vec<_>>();
    let mut sent = send(&w);
    w.server.restart();
    sent.extend(send(&w));
    assert!(w.server.sigterm().success());
    w.respond_with(|_| OK);
    w.server.launch();
    assert_eq!(pluck(&w.wait_for_items(NOTIFY, 40), "message_id"), sent);
    w.wait_for_feed(OFFLINE, |_| {
        let delivered = pluck(&w.wait_for_items(OFFLINE, 0), "message_id");
        sent.iter().all(|id| delivered.contains(id))
    });

    w.server.sigterm();
    w.server.launch();
    sent.extend(send(&w));
    assert_eq!(pluck(&w.wait_for_items(NOTIFY, 60), "message_id"), sent, "a clean shutdown must not cause duplicates");
}

#[test]
fn crash_reports_old_connections_offline_before_new_logins() {
    let mut w = World::new(HTTP);
    let _old_conn = w.connect("bob", 0);
    let online = w.wait_for_items(STATUS, 1).remove(0);
    w.server.restart();
    let _new_conn = w.connect("bob", 1);
    w.wait_for_feed(STATUS, |_| w.wait_for_items(STATUS, 1).iter().any(|line| text(line).starts_with("bob-1-1-")));
    let mut lines = w.wait_for_items(STATUS, 0);
    // The online event of the old connection is delivered twice if the server crashed before it recorded the first
    // delivery.
    lines.dedup();
    // A status line has the form `uid-deviceFlag-online-connId-connectionsOfThatFlag-connectionsOfTheUser`.
    let id = text(&online).split('-').nth(3).unwrap();
    assert_eq!((lines.len(), text(&lines[1])), (3, &*format!("bob-0-0-{id}-0-0")), "{lines:?}");
}
