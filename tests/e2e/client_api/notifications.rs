//! Tests push notifications with fake push services. `tests/external/sdk/web_push.rs` decrypts them.

use super::{backend, basic, call, call_as, client_addr, in_team, options, outcome, payload, send};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use serde_json::{Value, json};
use std::time::{Duration, Instant};
use wukong_client::blocking::Connection;
use wukong_client::types::notifications::RegisterDeviceRequest;
use wukong_client::{Event, Login, UserApi};
use wukong_tests::support::hooks::receiver::{Call, Receiver, Reply, SharedState, shared_state};
use wukong_tests::support::ports::Port;
use wukong_tests::support::{Options, Server, TIMEOUT, jwt, run_in_parallel, wait_for, wait_until};

/// Enables notifications with a service that refuses all connections.
pub const UNREACHABLE_GORUSH: &str = "--gorush-url=http://127.0.0.1:1/api/push";

/// Returns a message to `team` that mentions `uids`.
pub fn mention(from: &str, uids: &[&str]) -> Value {
    let payload = json!({"type": 1, "content": "hi", "mention": {"uids": uids}});
    in_team(json!({"from_uid": from, "payload": STANDARD.encode(payload.to_string())}))
}

/// A fake push service.
struct Service {
    origin: String,
    state: SharedState,
    _listener: (Receiver, Port),
}

impl Service {
    fn start(handler: impl FnMut(&Call) -> Reply + Send + 'static) -> Self {
        let (port, state) = (Port::claim(), shared_state(handler));
        let origin = format!("http://127.0.0.1:{}", port.number());
        Self { origin, _listener: (Receiver::start(port.number(), state.clone(), None), port), state }
    }

    fn calls(&self) -> Vec<Call> {
        self.state.lock().unwrap().calls.clone()
    }

    /// Returns the notifications in all calls to gorush.
    fn notifications(&self) -> Vec<Value> {
        self.calls().iter().flat_map(|call| call.body["notifications"].as_array().cloned().unwrap()).collect()
    }

    /// Waits for the call with this index.
    fn call(&self, index: usize) -> Call {
        wait_for("a notification", TIMEOUT, || self.calls().get(index).cloned())
    }
}

fn with_web_push(hosts: &str) -> Options {
    let options = options().arg("--web-push-contact=mailto:ops@example.com").env("WK_NOTIFICATIONS_DELAY", "50ms");
    options.arg(format!("--web-push-hosts={hosts}"))
}

/// Returns a registration with the keys from RFC 8291.
fn subscription(endpoint: &str) -> Value {
    let p256dh = "BCVxsr7N_eNgVRqvHtD0zTZsEc6-VV-JvLexhqUzORcxaOzi6-AYWXvTBHm4bjyPjs7Vd8pZGH6SRpkNtoIAiw4";
    let keys = json!({"p256dh": p256dh, "auth": "BTBZMqHH6r4Tts7J_aSIgg"});
    json!({"device_id": endpoint, "platform": "web", "endpoint": endpoint, "keys": keys})
}

fn register(server: &Server, uid: &str, body: &Value) -> String {
    outcome(&call_as(server, uid, "/notifications/register", body))
}

fn wait_for_status(server: &Server, service: usize, count: &str) -> Value {
    let read = || server.api().get("/notifications/status").json()["services"][service].take();
    wait_for(count, TIMEOUT, || Some(read()).filter(|status| status[count].as_u64() > Some(0)))
}

#[test]
fn web_push_is_signed_and_retried_after_a_crash() {
    let service = Service::start(|_| Reply::Status(429));
    let mut server = Server::start(with_web_push(&service.origin));
    let key = call_as(&server, "bob", "/notifications/config", &json!({})).json()["web_push_key"].take();
    backend(&server, "/channel", &in_team(json!({"subscribers": ["ann", "bob"]})));
    assert_eq!(register(&server, "bob", &subscription(&format!("{}/bob", service.origin))), "200");
    send(&server, "ann", "walnut");
    assert_eq!(wait_for_status(&server, 0, "failed")["last_error"], "status 429 Too Many Requests");
    server.kill9();
    service.state.lock().unwrap().handler = Box::new(|_| Reply::Status(201));
    server.launch();
    assert_eq!(wait_for_status(&server, 0, "sent")["failing"], false);

    let call = service.calls().pop().unwrap();
    assert!(!call.text.contains("walnut") && call.header("topic").len() == 32);
    let (token, sent_key) = call.header("authorization").split_once(", k=").unwrap();
    assert_eq!(key, sent_key);
    let claims = URL_SAFE_NO_PAD.decode(token.split('.').nth(1).unwrap()).unwrap();
    let claims: Value = serde_json::from_slice(&claims).unwrap();
    assert_eq!(claims["aud"], service.origin);
    assert!((3_600..86_400).contains(&(claims["exp"].as_u64().unwrap() - wukong_util::clock::wall_ms() / 1_000)));
    assert_eq!(server.metric("notifications_total{result=\"sent\"}"), 1);
}

#[test]
fn endpoint_cannot_reach_an_internal_address() {
    let service = Service::start(|_| Reply::Status(307));
    let server = Server::start(with_web_push(&format!("localhost,{}", service.origin)));
    let own_api = format!("http://{}/user/erase", server.http());
    for endpoint in [own_api.as_str(), "https://169.254.169.254/", "https://localhost:5001/", "http://localhost/", "x"]
    {
        assert_eq!(register(&server, "eve", &subscription(endpoint)), "400 endpoint_not_allowed", "{endpoint}");
    }
    let phone = json!({"device_id": "d", "platform": "ios", "token": "t"});
    assert_eq!(register(&server, "eve", &phone), "400 notifications_disabled");
    for endpoint in ["https://localhost/", service.origin.as_str()] {
        assert_eq!(register(&server, "eve", &subscription(endpoint)), "200");
    }
    backend(&server, "/channel", &in_team(json!({"subscribers": ["eve"]})));
    send(&server, "ann", "hello");
    assert!(wait_for_status(&server, 0, "failed")["last_error"].to_string().contains("no public address"));
    assert_eq!(wait_for_status(&server, 1, "failed")["last_error"], "status 307 Temporary Redirect");
    assert_eq!(service.calls().len(), 1, "the redirect must not be followed");
}

#[test]
fn gorush_gets_the_preview_and_badge_until_the_logout() {
    let gorush = Service::start(|call| {
        let logs = call.text.contains("uninstalled").then(|| json!([{"type": "failed-push", "error": "Unregistered"}]));
        Reply::Success(json!({"counts": 1, "logs": logs, "success": "ok"}).to_string())
    });
    let options = options().arg(format!("--gorush-url={}/api/push", gorush.origin)).arg("--gorush-ios-topic=app");
    let server = Server::start(options.arg("--notification-delay=50ms"));
    backend(&server, "/channel", &in_team(json!({"subscribers": ["ann", "bob"]})));
    backend(&server, "/profile/set", &json!({"login_uid": "ann", "name": "Ann"}));
    server.api().set_token("bob", "stored", 1);
    // The token's device type counts, so a thief cannot evade the logout by naming another one.
    let phone = json!({"device_id": "d", "device_flag": 2, "platform": "ios", "token": "iphone"});
    assert_eq!(call(&server, &basic("bob", "stored"), "/notifications/register", &phone).status, 200);
    backend(&server, "/message/send", &mention("ann", &["bob"]));
    let sent = gorush.call(0).body["notifications"][0].take();
    let fields = ["platform", "tokens", "topic", "title", "message", "badge"].map(|name| sent[name].clone());
    assert_eq!(json!(fields), json!([1, ["iphone"], "app", "team", "Ann: hi", 1]));

    backend(&server, "/user/device_quit", &json!({"uid": "bob", "device_flag": 1}));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let bob = UserApi::new(&client_addr(&server), &Login { token: jwt::token("bob"), ..Login::new("bob") });
    runtime.block_on(async {
        assert!(bob.notification_config().await.unwrap().gorush);
        assert_eq!(bob.mentions().await.unwrap()[0].message_seq, 1);
        for name in ["uninstalled", "unregistered"] {
            let (device_id, platform, token) = (name.into(), "android".into(), name.into());
            let device = RegisterDeviceRequest { device_id, platform, token, preview: Some(false), ..<_>::default() };
            bob.register_device(&device).await.unwrap();
        }
        bob.unregister_device("unregistered").await.unwrap();
    });
    send(&server, "ann", "walnut");
    assert_eq!(wait_for_status(&server, 0, "expired")["sent"], 1);
    let calls = gorush.calls();
    assert!(calls.len() == 2 && !calls[1].text.contains("walnut") && !calls[1].text.contains("Ann"), "{calls:?}");
}

/// Starts a server on which `users` members of each of `groups` groups have a device at the service `hung`.
fn start_with_backlog(hung: &Service, options: Options, users: usize, groups: usize) -> Server {
    let server = Server::start(options.arg(format!("--gorush-url={}/api/push", hung.origin)));
    let uids = Vec::from_iter((0..users).map(|n| format!("u{n}")));
    run_in_parallel(uids.chunks(users / 5), |uids| {
        for uid in uids {
            assert_eq!(register(&server, uid, &json!({"device_id": "d", "platform": "ios", "token": uid})), "200");
        }
    });
    for id in (0..groups).map(|n| format!("g{n}")) {
        backend(&server, "/channel", &in_team(json!({"channel_id": id, "subscribers": uids})));
        backend(&server, "/message/send", &in_team(json!({"channel_id": id, "payload": payload(&"x".repeat(20_000))})));
    }
    server
}

#[test]
fn burst_goes_to_gorush_in_batches_with_badges() {
    let gorush = Service::start(|call| {
        let sent = call.body["notifications"].as_array().unwrap();
        let uninstalled = sent.iter().filter(|notification| notification["tokens"][0] == "u7");
        let log = |sent: &Value| json!({"type": "failed-push", "notif_id": sent["notif_id"], "error": "Unregistered"});
        Reply::Success(json!({"counts": sent.len(), "logs": Vec::from_iter(uninstalled.map(log))}).to_string())
    });
    let server = start_with_backlog(&gorush, options().env("WK_NOTIFICATIONS_DELAY", "500ms"), 400, 1);
    let count = |result: &str| server.metric(&format!("notifications_total{{result=\"{result}\"}}"));
    wait_until("all notifications", || count("sent") == 399 && count("expired") == 1);
    let sent = gorush.notifications();
    assert!(sent.len() == 400 && sent.iter().all(|notification| notification["badge"] == 1), "{sent:?}");
    // One request for each of the 64 slots, and a second one if a slot has more than 8 recipients.
    assert!(gorush.calls().len() <= 2 * 64, "{}", gorush.calls().len());
}

#[test]
fn hung_service_gets_few_requests_and_delays_no_other_service() {
    let (hung, healthy) = (Service::start(|_| Reply::NoResponse), Service::start(|_| Reply::Status(201)));
    // The backlog exceeds the 256 notifications that fit in memory.
    let server =
        start_with_backlog(&hung, with_web_push(&healthy.origin).env("WK_NOTIFICATIONS_DELAY", "500ms"), 50, 6);
    wait_until("no capacity for another batch", || hung.notifications().len() > 24);
    assert_eq!(register(&server, "u0", &subscription(&healthy.origin)), "200");
    backend(&server, "/message/send", &json!({"channel_id": "u0", "channel_type": 1, "payload": payload("hello")}));
    healthy.call(0);
    let started = hung.notifications().len() as u64;
    assert!(started <= 32 + server.metric("notifications_total{result=\"failed\"}"), "{started}");
}

/// Returns the latencies of 500 messages to the users with devices.
fn measure_sendacks(conn: &mut Connection) -> Vec<Duration> {
    Vec::from_iter((0..500).map(|n| {
        std::thread::sleep(Duration::from_millis(2));
        let (to, msg_no, started_at) = (format!("u{}", n % 50), wukong_client::sys::new_msg_no(), Instant::now());
        conn.send(&to, 1, &msg_no, &wukong_client::text_payload("hello")).unwrap();
        assert!(matches!(conn.recv(TIMEOUT), Ok(Some(Event::SendAck(ack))) if ack.message_seq > 0));
        started_at.elapsed()
    }))
}

/// The latencies depend on the host, so they are only printed.
#[test]
#[ignore = "slow: a benchmark of two minutes"]
fn backlog_of_a_hung_service_stays_on_disk() {
    let [healthy, hung] = [Reply::Success(r#"{"counts":1}"#.into()), Reply::NoResponse].map(|reply| {
        let is_hung = matches!(reply, Reply::NoResponse);
        let service = Service::start(move |_| reply.clone());
        let server = start_with_backlog(&service, options().env("WK_LIMITS_MESSAGESPERUSER", "0"), 500, 40);
        let expected = if is_hung { 25 } else { 20_000 };
        wait_until("the first attempts", || service.notifications().len() >= expected);
        // Neither measurement includes the first attempts, whose end a hung service does not show.
        std::thread::sleep(Duration::from_secs(if is_hung { 8 } else { 0 }));
        let login = Login { token: jwt::token("ann"), ..Login::new("ann") };
        let mut conn = Connection::connect(&server.tcp(), &login).unwrap();
        let mut latencies = Vec::from_iter((0..30).flat_map(|_| measure_sendacks(&mut conn)));
        latencies.sort_unstable();
        (latencies[latencies.len() * 99 / 100], crate::large_responses::memory_mib(&server, "VmHWM:"))
    });
    println!("P99 of SENDACK and peak MiB: {healthy:?} with a healthy service, {hung:?} with a hung one");
    // The messages of the 20,000 pending notifications would need 400 MB.
    assert!(hung.1 < healthy.1 + 100);
}
