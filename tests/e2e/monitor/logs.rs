//! Tests the JSON log format and the spans of HTTP requests.

use serde_json::{Value, json};
use wukong_client::Login;
use wukong_client::blocking::Connection;
use wukong_tests::support::{Options, Server};

fn json_log(filter: &str) -> Options {
    Options::default().arg("--log-format=json").arg(format!("--log={filter}"))
}

/// Parses everything that the server wrote to standard output and standard error. Panics if a line is not an event.
fn events(server: &Server) -> Vec<Value> {
    let parse = |line: &str| {
        let event: Value = serde_json::from_str(line).unwrap_or_else(|e| panic!("{e}: {line}"));
        assert!(["timestamp", "level", "target", "message"].iter().all(|key| event[key].is_string()), "{line}");
        event
    };
    server.log().lines().map(parse).collect()
}

/// Returns the number of `events` that have all `fields`.
fn count(events: &[Value], fields: Value) -> usize {
    events.iter().filter(|event| fields.as_object().unwrap().iter().all(|(key, value)| event[key] == *value)).count()
}

#[test]
fn json_log_has_only_json_lines_and_includes_banner() {
    let mut server = Server::start(json_log("warn").arg("--token-auth"));
    let login = Login { token: "wrong".to_owned(), ..Login::new("eve") };
    assert!(Connection::connect(&server.tcp(), &login).is_err());
    let tcp = server.tcp();
    assert!(server.sigterm().success());
    let events = events(&server);
    assert_eq!(count(&events, json!({"message": "server status", "topic": "TCP", "text": tcp})), 1, "{events:?}");
    assert_eq!(count(&events, json!({"message": "server status", "text": "stopped"})), 1, "{events:?}");
    let refusal = json!({"level": "WARN", "message": "login refused", "client": "127.0.0.1", "count": 1});
    assert_eq!(count(&events, refusal), 1, "{events:?}");
    assert_eq!(count(&events, json!({"message": "shard is ready"})), 0, "the log level must apply");
}

#[test]
fn json_log_reports_startup_error_as_event() {
    let mut server = Server::new(json_log("info").arg("--record=/dev/null/recordings"));
    assert!(server.try_launch().is_err());
    assert_eq!(count(&events(&server), json!({"level": "ERROR", "message": "server failed"})), 1, "{}", server.log());
}

#[test]
fn events_of_http_request_carry_its_span_only_at_debug_level() {
    for (filter, expected) in [("info", 0), ("info,wukong_http=debug", 1)] {
        let mut server = Server::start(json_log(filter).env("WK_MANAGERTOKEN", "boss"));
        let api = wukong_tests::support::Api::new(&server.own_http());
        assert_eq!(api.request("GET", "/varz?show=conn", &[("X-Request-Id", "r-7"), ("token", "x")], "").status, 401);
        assert!(server.sigterm().success());
        let events = events(&server);
        let span = json!({
            "name": "request", "method": "GET", "route": "/varz", "request_id": "r-7", "peer": "127.0.0.1",
        });
        assert_eq!(count(&events, json!({"message": "HTTP authentication failed"})), 1, "{events:?}");
        assert_eq!(count(&events, json!({"message": "HTTP authentication failed", "span": span})), expected);
        assert_eq!(count(&events, json!({"message": "request finished", "status": 401, "span": span})), expected);
    }
}
