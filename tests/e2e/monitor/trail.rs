//! The trail of messages and people, and the traces that are made of it.

use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::any_value::Value::IntValue;
use opentelemetry_proto::tonic::trace::v1::Span;
use prost::Message;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::sync::atomic::Ordering::Relaxed;
use wukong_client::Login;
use wukong_client::blocking::Connection;
use wukong_tests::support::monitor::{PATIENCE, Sink, connect, group, list, metric, options, say, take, until};
use wukong_tests::support::{Cluster, Options, Server, wait_for};

/// Whether some step has all these members.
fn has(trail: &Value, like: &Value) -> bool {
    list(&trail["steps"]).iter().any(|step| like.as_object().unwrap().iter().all(|(name, value)| step[name] == *value))
}

/// The trail, as soon as it has all these steps.
fn trail(server: &Server, query: &str, steps: Value) -> Value {
    until(server, &format!("/trail?limit=2000&{query}"), |trail| list(&steps).iter().all(|like| has(trail, like)))
}

fn spans(collector: &Sink) -> Vec<Span> {
    let bodies = collector.bodies.lock().unwrap().clone();
    let resources = bodies.into_iter().flat_map(|body| ExportTraceServiceRequest::decode(body).unwrap().resource_spans);
    resources.flat_map(|resource| resource.scope_spans).flat_map(|scope| scope.spans).collect()
}

fn watched(back_end: &Sink, collector: &Sink) -> Options {
    options()
        .env("WK_WEBHOOK_HTTPADDR", &back_end.url)
        .env("WK_TRACE_ENDPOINT", &collector.url)
        .arg("--trace-follow=debug-")
}

/// Ann writes, Bob acknowledges, Cat does not, Dan is away, and the back end is down at first. Returns the id of the message.
fn a_message_is_followed([one, two, three]: [&Server; 3], back_end: &Sink) -> i64 {
    group(one, json!(["ann", "bob", "cat", "dan"]));
    let (mut ann, mut bob, cat) = (connect(one, "ann"), connect(two, "bob"), connect(three, "cat"));
    let id = say(&mut ann, "debug-1").message_id;
    take(&mut bob);
    say(&mut connect(two, "eve"), "other");
    trail(three, "uid=dan", json!([{"step": "hook", "event": "msg.offline", "outcome": "failed"}]));
    until(one, "/figures", |now| {
        list(&now["health"]["problems"]).iter().any(|problem| problem["code"] == "hook_failing")
    });
    back_end.status.store(200, Relaxed);

    let way = json!([
        {"step": "sent", "uid": "ann", "device_id": "ann-phone", "channel_id": "g", "node_id": one.node_id()},
        {"step": "stored", "message_seq": 1, "message_idstr": id.to_string()},
        {"step": "accepted", "uid": "ann", "client_msg_no": "debug-1"},
        {"step": "pushed", "uid": "bob", "device_id": "bob-phone", "node_id": two.node_id()},
        {"step": "acknowledged", "uid": "bob"},
        {"step": "pushed", "uid": "cat", "node_id": three.node_id()},
        {"step": "offline", "uid": "dan"},
        {"step": "hook", "uid": "dan", "receiver": "webhook", "event": "msg.offline", "outcome": "accepted"},
        {"step": "hook", "event": "msg.notify", "outcome": "accepted"},
    ]);
    let all = trail(three, "client_msg_no=debug-1", way);
    for never in
        [json!({"step": "acknowledged", "uid": "cat"}), json!({"step": "offline", "uid": "bob"}), json!({"uid": "eve"})]
    {
        assert!(!has(&all, &never), "{never} in {all}");
    }
    assert!(all["complete_since_ms"].as_u64().unwrap() <= all["steps"][0]["at_ms"].as_u64().unwrap(), "{all}");
    let of_bob = trail(one, &format!("message_id={id}&uid=bob"), json!([{"step": "stored"}, {"step": "acknowledged"}]));
    assert!(!has(&of_bob, &json!({"uid": "cat"})), "{of_bob}");
    trail(one, "client_msg_no=other", json!([{"step": "refused", "uid": "eve", "reason": "SubscriberNotExist"}]));
    drop(cat);
    trail(one, "uid=cat", json!([{"step": "connected"}, {"step": "pushed"}, {"step": "disconnected"}]));
    id
}

fn its_spans_make_one_trace([one, two, three]: [&Server; 3], collector: &Sink, id: i64) {
    for (name, at) in [("sent", one), ("accepted", one), ("acknowledged", two), ("pushed", three)] {
        let node = |span: &Span| span.attributes.iter().find(|a| a.key == "node_id")?.value.clone()?.value;
        let is_it = |span: &Span| span.name == name && node(span) == Some(IntValue(at.node_id().cast_signed()));
        let span = wait_for(name, PATIENCE, || spans(collector).into_iter().find(is_it));
        match name {
            "sent" => assert!(span.parent_span_id.is_empty()),
            "accepted" => {
                assert!(span.start_time_unix_nano < span.end_time_unix_nano);
                assert!(spans(collector).iter().any(|root| root.name == "sent" && root.span_id == span.parent_span_id));
            }
            _ => assert_eq!(span.parent_span_id, id.to_be_bytes()),
        }
    }
    assert!(spans(collector).iter().all(|span| span.trace_id == Sha256::digest("debug-1")[..16]));
    assert_eq!(spans(collector).iter().filter(|span| span.name == "sent").count(), 1);

    let afterwards = || one.api().post("/trace", &json!({"client_msg_no": "other"}));
    assert_eq!(afterwards().json()["spans"], 2);
    let refused = spans(collector).into_iter().find(|span| span.name == "refused").unwrap();
    assert_eq!(refused.status.unwrap().message, "SubscriberNotExist");
    collector.status.store(503, Relaxed);
    assert!(afterwards().body.contains("trace.endpoint"));
    assert!(metric(one, "wukongim_trace_spans_dropped_total") >= 2.0);
}

#[test]
fn through_the_shards_of_one_node() {
    let (back_end, collector) = (Sink::start(503), Sink::start(200));
    let server = Server::start(watched(&back_end, &collector));
    its_spans_make_one_trace([&server; 3], &collector, a_message_is_followed([&server; 3], &back_end));
}

#[test]
fn through_three_nodes() {
    let (back_end, collector) = (Sink::start(503), Sink::start(200));
    let cluster = Cluster::start(&watched(&back_end, &collector));
    let nodes = [0, 1, 2].map(|at| &cluster.nodes[at]);
    its_spans_make_one_trace(nodes, &collector, a_message_is_followed(nodes, &back_end));
}

#[test]
fn what_was_overwritten_is_not_claimed_to_be_known() {
    let server = Server::start(options().env("WK_SHARDS", "1").arg("--trail-size=128KiB"));
    group(&server, (0..90).map(|n| format!("u{n}")).collect());
    let mut client = connect(&server, "u0");
    say(&mut client, "first");
    let first = trail(&server, "client_msg_no=first", json!([{"step": "offline", "uid": "u89"}]));
    // Each leaves 89 steps of some 270 bytes.
    let number = |n: u32| format!("{n:0250}");
    for n in 0..10 {
        say(&mut client, &number(n));
    }
    until(&server, &format!("/trail?client_msg_no={}", number(9)), |last| list(&last["steps"]).len() == 3 + 89);
    let forgotten = server.api().get("/trail?client_msg_no=first").json();
    assert_eq!(forgotten["steps"], json!([]));
    assert!(forgotten["complete_since_ms"].as_u64() > first["steps"][0]["at_ms"].as_u64(), "{forgotten}");
    let newest = server.api().get("/trail?uid=u7&limit=1").json();
    assert!(newest["more"] == true && newest["steps"][0]["client_msg_no"] == number(9), "{newest}");

    group(&server, (0..150).map(|n| format!("u{n}")).collect());
    say(&mut client, "crowd");
    trail(&server, "client_msg_no=crowd&uid=u7", json!([{"step": "offline", "uid": "", "count": 149}]));
}

#[test]
fn resends_dead_letters_and_wrong_logins_leave_steps_and_spans_go_to_the_log() {
    let back_end = Sink::start(503);
    let failing = options().env("WK_WEBHOOK_HTTPADDR", &back_end.url).env("WK_WEBHOOK_HORIZON", "1s");
    let server = Server::start(failing.env("WK_TOKENAUTHON", "true").arg("--trace-sample=1").arg("--log=info"));
    let message =
        json!({"from_uid": "ann", "channel_id": "bob", "channel_type": 1, "payload": "aGk=", "client_msg_no": "n1"});
    let id = server.api().post("/message/send", &message).json()["data"]["message_id"].to_string();
    trail(&server, "uid=bob", json!([{"step": "offline"}, {"step": "hook", "outcome": "given_up"}]));
    assert_eq!(server.api().post("/message/send", &message).status, 200);
    trail(&server, &format!("message_id={id}"), json!([{"step": "sent"}, {"step": "accepted", "stored_as": id}]));
    let is_span = |line: &str| {
        line.contains(&format!("message{{client_msg_no=\"n1\" id={id}}}:step{{node=")) && line.contains(": stored ")
    };
    wait_for("a span in the log", PATIENCE, || server.log().lines().any(is_span).then_some(()));

    assert!(Connection::connect(&server.tcp(), &Login { token: "guess".into(), ..Login::new("bob") }).is_err());
    trail(&server, "uid=bob", json!([{"step": "login_refused", "reason": "wrong_token"}]));
    assert_eq!(metric(&server, "wukongim_logins_refused_total{reason=\"wrong_token\"}"), 1.0);
}

#[test]
fn a_node_without_a_trail_says_so() {
    let server = Server::start(options().arg("--trail-size=0"));
    say(&mut connect(&server, "ann"), "n");
    let trail = server.api().get("/trail?uid=ann").json();
    assert!(trail["complete_since_ms"].is_null() && trail["nodes"][0]["error"].to_string().contains("trail.size"));
    for wrong in ["/trail", "/trail?message_id=x&uid=ann"] {
        assert_eq!(server.api().get(wrong).status, 400, "{wrong}");
    }
}
