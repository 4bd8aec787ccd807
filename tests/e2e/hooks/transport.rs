//! Tests webhook addresses, secrets, connections and TLS (backend-integration 1.2, 1.8).

use hmac::{Hmac, KeyInit, Mac};
use serde_json::json;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use wukong_tests::support::hooks::receiver::{OK, Reply};
use wukong_tests::support::hooks::*;
use wukong_tests::support::{tls, wait_until};

#[test]
fn http_calls_are_signed_and_keep_url_query_and_credentials() {
    let w =
        World::new("--webhook-http-addr=http://im:pass%40word@ADDR/q?key=sesame&event=x --webhook-secret=hush-hush");
    w.respond_with(|_| Reply::Error);
    w.send(json!({}));
    w.wait_for_error(NOTIFY, "status 500");
    w.respond_with(|_| OK);
    w.wait_for_items(NOTIFY, 1);
    w.send(json!({}));
    w.wait_for_items(NOTIFY, 2);
    let calls = w.calls(NOTIFY);
    for call in &calls {
        let mac = Hmac::<sha2::Sha256>::new_from_slice(b"hush-hush").unwrap().chain_update(&call.text);
        assert_eq!(
            call.header("x-signature-256"),
            format!("sha256={:x}", base16ct::HexDisplay(&mac.finalize().into_bytes()))
        );
        assert_eq!(format!("{} {}", call.head.method, call.head.uri), "POST /q?key=sesame&event=msg.notify");
        assert_eq!(call.header("authorization"), format!("Basic {}", base64("im:pass@word")));
        assert_eq!((call.header("content-type"), call.header("auth_token")), ("application/json", ""));
        assert_eq!(call.header("x-call-id").len(), 32);
        // Two calls have the same call id if and only if they have the same body.
        assert_eq!(call.header("x-call-id") == calls[0].header("x-call-id"), call.text == calls[0].text);
    }
    let log = w.server.log();
    assert!(log.contains("/q?*** receives msg.notify, msg.offline, user.onlinestatus"), "{log}");
    assert!(["sesame", "hush", "pass%40", "pass@", "without TLS"].iter().all(|word| !log.contains(word)), "{log}");
}

#[test]
fn grpc_takes_precedence_over_http_and_sends_secret() {
    let w = World::new(&format!("{HTTP} {GRPC} --webhook-secret=hush-hush"));
    send_text(&mut w.connect("ann", 0), "bob", 1, wukong_client::Flags(0), "hi");
    for event in [NOTIFY, OFFLINE, STATUS] {
        w.wait_for_items(event, 1);
        for call in w.calls(event) {
            assert_eq!((call.header("content-type"), call.header("auth_token")), ("application/grpc", "hush-hush"));
            assert_eq!(call.header("x-call-id").len(), 32);
        }
    }
}

#[test]
fn notify_calls_in_flight_are_limited_to_four_per_shard() {
    let w = World::new(&format!("{HTTP} --webhook-focus-events={NOTIFY} --shards=1"));
    w.respond_with(|_| Reply::NoResponse);
    let send_to = |n: usize| w.send(json!({"channel_id": format!("bob{n}")}));
    for n in 1..=4 {
        send_to(n);
        w.wait_for_feed(NOTIFY, |feed| feed["calls"] == n);
    }
    for n in 5..=7 {
        send_to(n);
        assert_eq!(w.wait_for_feed(NOTIFY, |feed| feed["waiting"] == n)["calls"], 4);
    }
}

#[test]
fn webhook_thread_has_lower_cpu_priority_than_interceptors() {
    let w = World::new(HTTP);
    w.send(json!({}));
    w.wait_for_items(NOTIFY, 1);
    let nice = |name: &str| -> i32 {
        let tasks = std::fs::read_dir(format!("/proc/{}/task", w.server.pid())).unwrap();
        let mut stats = tasks.filter_map(|task| std::fs::read_to_string(task.ok()?.path().join("stat")).ok());
        let stat = stats.find(|stat| stat.contains(&format!("({name})"))).expect(name);
        // The nice value is the 19th field of `stat`.
        stat.split(' ').nth(18).unwrap().parse().unwrap()
    };
    // Interceptors (hooks that a client waits for, such as `beforeSend`) run on the thread `hooks`.
    assert_eq!((nice("hooks"), nice("webhooks-0")), (nice("shard-0"), (nice("shard-0") + 10).min(19)));
}

/// Returns `true` if any connection to `port` is still open on the client side.
fn is_connected_to(port: u16) -> bool {
    const OPEN_STATES: [&str; 2] = ["01", "08"]; // ESTABLISHED, CLOSE_WAIT
    let remote = format!(":{port:04X}");
    std::fs::read_to_string("/proc/net/tcp").unwrap().lines().any(|row| {
        let row: Vec<&str> = row.split_whitespace().collect();
        row[2].ends_with(&remote) && OPEN_STATES.contains(&row[3])
    })
}

#[test]
fn connections_are_reused_and_closed_connection_fails_no_call() {
    /// The server drops an HTTP connection that is idle for this long (`webhook::limits::HTTP_IDLE_TIMEOUT`).
    const HTTP_IDLE_TIMEOUT: Duration = Duration::from_secs(1);
    for transport in [HTTP, GRPC] {
        let mut w = World::new(&format!("{transport} --webhook-focus-events={NOTIFY}"));
        w.respond_with(|_| Reply::Success("[\"read to its end\"]".into()));
        let mut sent = 0_u64;
        let mut deliver = |w: &World| {
            sent += 1;
            w.send(json!({}));
            assert_eq!(w.wait_for_feed(NOTIFY, |feed| feed["accepted"] == sent)["calls"], sent, "{transport}");
        };
        wait_until(&format!("three of ten calls to reuse a connection ({transport})"), || {
            deliver(&w);
            let calls = w.calls(NOTIFY);
            let recent: BTreeSet<usize> = calls.iter().rev().take(10).map(|call| call.connection).collect();
            calls.len() >= 10 && recent.len() <= 7
        });
        for _ in 0..2 {
            wait_until(&format!("a close before the idle timeout ({transport})"), || {
                let started = Instant::now();
                deliver(&w);
                w.restart_receiver();
                wait_until("the server to close its end", || !is_connected_to(w.port.number()));
                // If this attempt took longer than the idle timeout, the server may have closed the connection because
                // it was idle. Such an attempt proves nothing, so it is repeated.
                let conclusive = started.elapsed() < HTTP_IDLE_TIMEOUT;
                deliver(&w);
                conclusive
            });
        }
    }
}

#[test]
fn any_2xx_response_is_success_regardless_of_body() {
    let w = World::new(&format!("{HTTP} --webhook-focus-events={NOTIFY}"));
    for (n, reply) in (1..).zip([Reply::Status(201), Reply::Status(204), Reply::Success("x".repeat(3 << 20))]) {
        w.respond_with(move |_| reply.clone());
        w.send(json!({}));
        assert_eq!(w.wait_for_feed(NOTIFY, |feed| feed["accepted"] == n)["calls"], n);
    }
}

#[test]
fn tls_webhook_calls_only_trusted_backend() {
    assert_only_trusted_backend_is_called(tls::self_signed);
}
