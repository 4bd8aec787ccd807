//! Tests the timeline, in which a node records the recent *steps* of messages and users, such as `sent`, `stored` and
//! `pushed`. Also tests the OpenTelemetry traces that are built from these steps.

use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::any_value::Value::IntValue;
use opentelemetry_proto::tonic::trace::v1::Span;
use prost::Message;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::sync::atomic::Ordering::Relaxed;
use wukong_client::Login;
use wukong_client::blocking::Connection;
use wukong_tests::support::monitor::{
    MONITOR_TIMEOUT, Sink, connect, create_group, list, metric, options, recv_and_ack, send_to_group, wait_for_json,
};
use wukong_tests::support::{Cluster, Options, Server, wait_for};

/// Returns `true` if some step in `timeline` has all the fields of `pattern`.
fn has_step(timeline: &Value, pattern: &Value) -> bool {
    list(&timeline["steps"])
        .iter()
        .any(|step| pattern.as_object().unwrap().iter().all(|(name, value)| step[name] == *value))
}

/// Polls `/timeline` with `query` until every pattern in `steps` matches a step, and returns that timeline.
fn wait_for_steps(server: &Server, query: &str, steps: Value) -> Value {
    wait_for_json(server, &format!("/timeline?limit=2000&{query}"), |timeline| {
        list(&steps).iter().all(|pattern| has_step(timeline, pattern))
    })
}

fn collected_spans(collector: &Sink) -> Vec<Span> {
    let bodies = collector.bodies.lock().unwrap().clone();
    let resources = bodies.into_iter().flat_map(|body| ExportTraceServiceRequest::decode(body).unwrap().resource_spans);
    resources.flat_map(|resource| resource.scope_spans).flat_map(|scope| scope.spans).collect()
}

fn tracing_options(backend: &Sink, collector: &Sink) -> Options {
    options()
        .env("WK_WEBHOOK_HTTPADDR", &backend.url)
        .env("WK_TRACE_ENDPOINT", &collector.url)
        .arg("--trace-follow=debug-")
}

/// Sends a group message, checks its timeline, and returns the message ID. `bob` acknowledges the message, `cat` does
/// not, and `dan` is offline. The webhook backend fails at first and then recovers.
fn send_and_check_timeline([node1, node2, node3]: [&Server; 3], backend: &Sink) -> i64 {
    create_group(node1, json!(["ann", "bob", "cat", "dan"]));
    let (mut ann, mut bob, cat) = (connect(node1, "ann"), connect(node2, "bob"), connect(node3, "cat"));
    let id = send_to_group(&mut ann, "debug-1").message_id;
    recv_and_ack(&mut bob);
    send_to_group(&mut connect(node2, "eve"), "other");
    wait_for_steps(node3, "uid=dan", json!([{"step": "hook", "event": "msg.offline", "outcome": "failed"}]));
    wait_for_json(node1, "/stats", |stats| {
        list(&stats["health"]["problems"]).iter().any(|problem| problem["code"] == "hook_failing")
    });
    backend.status.store(200, Relaxed);

    let expected_steps = json!([
        {"step": "sent", "uid": "ann", "device_id": "ann-phone", "channel_id": "g", "node_id": node1.node_id()},
        {"step": "stored", "message_seq": 1, "message_idstr": id.to_string()},
        {"step": "accepted", "uid": "ann", "client_msg_no": "debug-1"},
        {"step": "pushed", "uid": "bob", "device_id": "bob-phone", "node_id": node2.node_id()},
        {"step": "acknowledged", "uid": "bob"},
        {"step": "pushed", "uid": "cat", "node_id": node3.node_id()},
        {"step": "offline", "uid": "dan"},
        {"step": "hook", "uid": "dan", "receiver": "webhook", "event": "msg.offline", "outcome": "accepted"},
        {"step": "hook", "event": "msg.notify", "outcome": "accepted"},
    ]);
    let timeline = wait_for_steps(node3, "client_msg_no=debug-1", expected_steps);
    for unexpected in
        [json!({"step": "acknowledged", "uid": "cat"}), json!({"step": "offline", "uid": "bob"}), json!({"uid": "eve"})]
    {
        assert!(!has_step(&timeline, &unexpected), "{unexpected} in {timeline}");
    }
    assert!(
        timeline["complete_since_ms"].as_u64().unwrap() <= timeline["steps"][0]["at_ms"].as_u64().unwrap(),
        "{timeline}"
    );
    let bob_timeline = wait_for_steps(
        node1,
        &format!("message_id={id}&uid=bob"),
        json!([{"step": "stored"}, {"step": "acknowledged"}]),
    );
    assert!(!has_step(&bob_timeline, &json!({"uid": "cat"})), "{bob_timeline}");
    wait_for_steps(
        node1,
        "client_msg_no=other",
        json!([{"step": "refused", "uid": "eve", "reason": "SubscriberNotExist"}]),
    );
    drop(cat);
    wait_for_steps(node1, "uid=cat", json!([{"step": "connected"}, {"step": "pushed"}, {"step": "disconnected"}]));
    id
}

fn assert_spans_form_one_trace([node1, node2, node3]: [&Server; 3], collector: &Sink, id: i64) {
    for (name, server) in [("sent", node1), ("accepted", node1), ("acknowledged", node2), ("pushed", node3)] {
        let node_id = |span: &Span| span.attributes.iter().find(|a| a.key == "node_id")?.value.clone()?.value;
        let is_match =
            |span: &Span| span.name == name && node_id(span) == Some(IntValue(server.node_id().cast_signed()));
        let span = wait_for(name, MONITOR_TIMEOUT, || collected_spans(collector).into_iter().find(is_match));
        match name {
            "sent" => assert!(span.parent_span_id.is_empty()),
            "accepted" => {
                assert!(span.start_time_unix_nano < span.end_time_unix_nano);
                assert!(
                    collected_spans(collector)
                        .iter()
                        .any(|root| root.name == "sent" && root.span_id == span.parent_span_id)
                );
            }
            _ => assert_eq!(span.parent_span_id, id.to_be_bytes()),
        }
    }
    assert!(collected_spans(collector).iter().all(|span| span.trace_id == Sha256::digest("debug-1")[..16]));
    assert_eq!(collected_spans(collector).iter().filter(|span| span.name == "sent").count(), 1);

    let export_trace = || node1.api().post("/trace", &json!({"client_msg_no": "other"}));
    assert_eq!(export_trace().json()["spans"], 2);
    let refused = collected_spans(collector).into_iter().find(|span| span.name == "refused").unwrap();
    assert_eq!(refused.status.unwrap().message, "SubscriberNotExist");
    collector.status.store(503, Relaxed);
    assert!(export_trace().body.contains("trace.endpoint"));
    assert!(metric(node1, "wukongim_trace_spans_dropped_total") >= 2.0);
}

#[test]
fn message_is_traced_across_shards_of_one_node() {
    let (backend, collector) = (Sink::start(503), Sink::start(200));
    let server = Server::start(tracing_options(&backend, &collector));
    assert_spans_form_one_trace([&server; 3], &collector, send_and_check_timeline([&server; 3], &backend));
}

#[test]
fn message_is_traced_across_three_nodes() {
    let (backend, collector) = (Sink::start(503), Sink::start(200));
    let cluster = Cluster::start(&tracing_options(&backend, &collector));
    let nodes = [0, 1, 2].map(|index| &cluster.nodes[index]);
    assert_spans_form_one_trace(nodes, &collector, send_and_check_timeline(nodes, &backend));
}

#[test]
fn timeline_is_reported_incomplete_after_steps_are_overwritten() {
    let server = Server::start(options().env("WK_SHARDS", "1").arg("--timeline-size=128KiB"));
    create_group(&server, (0..90).map(|n| format!("u{n}")).collect());
    let mut client = connect(&server, "u0");
    send_to_group(&mut client, "first");
    let first = wait_for_steps(&server, "client_msg_no=first", json!([{"step": "offline", "uid": "u89"}]));
    // Each message adds 89 `offline` steps of about 270 bytes each, so ten messages overwrite the 128 KiB timeline.
    let msg_no = |n: u32| format!("{n:0250}");
    for n in 0..10 {
        send_to_group(&mut client, &msg_no(n));
    }
    // Wait for all steps of the last message: `sent`, `stored`, `accepted`, and 89 times `offline`.
    wait_for_json(&server, &format!("/timeline?client_msg_no={}", msg_no(9)), |last| {
        list(&last["steps"]).len() == 3 + 89
    });
    let overwritten = server.api().get("/timeline?client_msg_no=first").json();
    assert_eq!(overwritten["steps"], json!([]));
    assert!(overwritten["complete_since_ms"].as_u64() > first["steps"][0]["at_ms"].as_u64(), "{overwritten}");
    let newest = server.api().get("/timeline?uid=u7&limit=1").json();
    assert!(newest["more"] == true && newest["steps"][0]["client_msg_no"] == msg_no(9), "{newest}");

    // If a push has more than `TIMELINE_OFFLINE_UIDS_MAX` recipients, the timeline records only the number of offline
    // recipients, not their uids.
    create_group(&server, (0..150).map(|n| format!("u{n}")).collect());
    send_to_group(&mut client, "large");
    wait_for_steps(&server, "client_msg_no=large&uid=u7", json!([{"step": "offline", "uid": "", "count": 149}]));
}

#[test]
fn resends_dead_letters_failed_logins_and_spans_are_recorded() {
    let backend = Sink::start(503);
    let failing = options().env("WK_WEBHOOK_HTTPADDR", &backend.url).env("WK_WEBHOOK_MAXRETRYAGE", "1s");
    let server = Server::start(failing.env("WK_TOKENAUTHON", "true").arg("--trace-sample=1").arg("--log=info"));
    let message =
        json!({"from_uid": "ann", "channel_id": "bob", "channel_type": 1, "payload": "aGk=", "client_msg_no": "n1"});
    let id = server.api().post("/message/send", &message).json()["data"]["message_id"].to_string();
    wait_for_steps(&server, "uid=bob", json!([{"step": "offline"}, {"step": "hook", "outcome": "abandoned"}]));
    assert_eq!(server.api().post("/message/send", &message).status, 200);
    wait_for_steps(
        &server,
        &format!("message_id={id}"),
        json!([{"step": "sent"}, {"step": "accepted", "stored_as": id}]),
    );
    let is_span = |line: &str| {
        line.contains(&format!("message{{client_msg_no=\"n1\" id={id}}}:step{{node=")) && line.contains(" step=stored ")
    };
    wait_for("a span in the log", MONITOR_TIMEOUT, || server.log().lines().any(is_span).then_some(()));

    assert!(Connection::connect(&server.tcp(), &Login { token: "guess".into(), ..Login::new("bob") }).is_err());
    wait_for_steps(&server, "uid=bob", json!([{"step": "login_refused", "reason": "wrong_token"}]));
    assert_eq!(metric(&server, "wukongim_logins_refused_total{reason=\"wrong_token\"}"), 1.0);
}

#[test]
fn disabled_timeline_is_reported_as_error() {
    let server = Server::start(options().arg("--timeline-size=0"));
    send_to_group(&mut connect(&server, "ann"), "n");
    let timeline = server.api().get("/timeline?uid=ann").json();
    assert!(
        timeline["complete_since_ms"].is_null() && timeline["nodes"][0]["error"].to_string().contains("timeline.size")
    );
    for invalid_path in ["/timeline", "/timeline?message_id=x&uid=ann"] {
        assert_eq!(server.api().get(invalid_path).status, 400, "{invalid_path}");
    }
}

#[test]
fn timeline_shows_message_withheld_from_client_that_does_not_read() {
    let server = Server::start(options());
    create_group(&server, json!(["ann", "bob"]));
    let _bob = connect(&server, "bob");
    let message = json!({"from_uid": "ann", "channel_id": "g", "channel_type": 2, "payload": "eHh4".repeat(100_000)});
    let withheld = json!({"step": "withheld", "uid": "bob", "device_id": "bob-phone", "reason": "lagging"});
    wait_for("a withheld message", MONITOR_TIMEOUT, || {
        assert_eq!(server.api().post("/message/send", &message).status, 200);
        has_step(&server.api().get("/timeline?limit=2000&uid=bob").json(), &withheld).then_some(())
    });
}
