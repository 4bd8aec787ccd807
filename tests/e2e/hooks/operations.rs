//! Tests the operator's view of hooks: dead letters, metrics, settings and warnings.
//!
//! A *poison message* is one that the backend always rejects. It becomes a *dead letter*: the server stops retrying it,
//! and stores it until an operator retries or drops it.

use serde_json::{Value, json};
use wukong_tests::support::hooks::receiver::{OK, Reply};
use wukong_tests::support::hooks::*;
use wukong_tests::support::{TempDir, wait_for, wait_until};

#[test]
fn poison_messages_become_dead_letters_managed_by_cli() {
    let mut w = World::new(&format!("{GRPC} --webhook-focus-events={NOTIFY}"));
    w.respond_with(|call| if call.text.contains("bad-") { Reply::Error } else { OK });
    for to in ["bob", "cy", "di", "ed"] {
        w.send(json!({"channel_id": to, "client_msg_no": format!("bad-{to}")}));
    }
    let mut good_ids = vec![w.send(json!({}))["message_id"].take()];
    // Before the max retry age, a message becomes a dead letter only if the backend accepts other messages between the
    // failed calls for that message. Therefore, keep sending.
    let dead_letters = wait_for("four dead letters", HOOK_TIMEOUT, || {
        good_ids.push(w.send(json!({"channel_id": "flo"}))["message_id"].take());
        w.wait_for_items(NOTIFY, good_ids.len() - 1);
        w.server.api().get("/hooks/dead_letters").json()["items"].as_array().filter(|items| items.len() == 4).cloned()
    });
    let delivered = pluck(&w.wait_for_items(NOTIFY, good_ids.len()), "message_id");
    assert!(
        delivered.len() == good_ids.len() && good_ids.iter().all(|id| delivered.contains(id)),
        "all other messages must be delivered exactly once"
    );
    w.wait_for_log("dead letter");
    let metric_line = "wukongim_feed_dead_lettered_total{receiver=\"webhook\",event=\"msg.notify\"} 4\n";
    wait_until(metric_line, || w.server.metrics().contains(metric_line));
    w.server.sigterm();
    w.server.launch();

    let ids: Vec<&str> = dead_letters.iter().map(|dead_letter| text(&dead_letter["id"])).collect();
    let assert_cli = |args: &str, code: i32, expected: &str| {
        let output = w.hooks(args);
        assert!(output.0 == code && output.1.contains(expected), "{args}: {output:?}");
        output.1
    };
    assert_cli("status", 0, "There are dead letters");
    let first = assert_cli("list --limit 3", 0, &format!("--after {}", ids[2]));
    let rest = assert_cli(&format!("list --after {}", ids[2]), 0, ids[3]);
    assert_eq!([first, rest].map(|page| page.matches("rejected").count()), [3, 1]);
    let details: Value = serde_json::from_str(&assert_cli(&format!("show {}", ids[0]), 0, "Unknown")).unwrap();
    w.respond_with(|_| OK);
    assert_cli(&format!("retry {}", ids[0]), 0, "1 will be retried");
    assert_eq!(w.wait_for_items(NOTIFY, good_ids.len() + 1)[good_ids.len()], details["bodies"][0][0]);
    assert_cli(&format!("drop {}", ids[1]), 0, "1 dropped");
    assert_cli(&format!("retry {}", ids[1]), 1, "dead letter");
    assert_cli("show 999-1-0", 1, "dead letter");
    assert_cli("drop", 2, "--all");
    assert_cli("retry --all", 0, "2 will be retried");
    assert_cli("list", 0, "no dead letters");
    assert_cli("drop --all", 0, "0 dropped");
    w.wait_for_feed(NOTIFY, |feed| feed["accepted"] == 3 && feed["waiting"] == 0);
}

#[test]
fn dead_letter_keeps_name_of_disabled_receiver() {
    let (dir, unused_port) = (TempDir::new(), wukong_tests::support::ports::Port::claim());
    let config = dir.path().join("wukongim.yaml");
    std::fs::write(&config, format!("webhook:\n  httpAddr: http://127.0.0.1:{}\n", unused_port.number())).unwrap();
    let mut w = World::new(&format!("--config {} --webhook-max-retry-age=100ms", config.display()));
    w.send(json!({}));
    let receiver_name = |w: &World| w.server.api().get("/hooks/dead_letters").json()["items"][0]["receiver"].clone();
    wait_for("a dead letter", HOOK_TIMEOUT, || receiver_name(&w).is_string().then_some(()));
    std::fs::write(&config, "").unwrap();
    w.server.sigterm();
    w.server.launch();
    assert_eq!(receiver_name(&w), "webhook");
}

#[test]
fn upstream_metric_names_are_exported() {
    let w = World::new("");
    let mut conns = [w.connect("ann", 0), w.connect("ann", 1)];
    send_text(&mut conns[0], "bob", 1, wukong_client::Flags(0), "hi");
    let metrics = w.server.metrics();
    for (name, value) in
        [("conn", 2), ("online_user", 1), ("online_device", 2), ("send_packet", 1), ("sendack_packet", 1)]
    {
        assert!(metrics.contains(&format!("\napp_{name}_count_total {value}\n")), "{name}: {metrics}");
    }
}

#[test]
fn hook_settings_are_validated_and_secrets_are_masked() {
    // Each case holds an environment variable, its value, the expected exit code and a text that the output must
    // contain.
    for (name, value, code, expected) in [
        ("WK_WEBHOOK_HTTPADDR", "https://im:sesame@a/b?key=sesame", 0, "https://***@a/b?***"),
        ("WK_WEBHOOK_GRPCADDR", "https://im:sesame@a:1", 2, "***@a:1"),
        ("WK_EXTERNAL_CLIENTAPIURL", "https://im:sesame@a/", 2, "***@a/"),
        ("WK_WEBHOOK_SECRET", "sesame", 0, "secret: \"***\""),
        ("WK_WEBHOOK_MSGNOTIFYEVENTRETRYMAXCOUNT", "5", 0, "until webhook.maxRetryAge"),
        ("WK_DATASOURCE_ADDR", "im:sesame?@a/b", 2, "expected a URL"),
        ("WK_WEBHOOK_HTTPADDR", "http://a:99999", 2, "expected a URL"),
        ("WK_WEBHOOK_SECRET", "sesame\n", 2, "printable"),
        ("WK_WEBHOOK_GRPCADDR", "backend", 2, "a port"),
        ("WK_WEBHOOK_FOCUSEVENTS", "msg.notify msg.ofline", 2, "msg.offline"),
        ("WK_WEBHOOK_MAXRETRYAGE", "24", 2, "with a unit"),
        ("WK_BEFORESEND_TIMEOUT", "1m", 2, "the maximum is 5s"),
        ("WK_TOKENCHECK_HTTPADDR", "http://a", 0, "tokenAuthOn: true"),
        ("WK_WEBHOOK_CAFILE", "no-such.pem", 2, "cannot use webhook.caFile"),
        ("WK_PLUGIN_FAILCLOSED", "true", 2, "plugin numbers"),
        ("WK_BEFORESEND_FAILOPEN", "true", 0, "beforeSend.failOpen has no effect"),
    ] {
        let output = wukongim("config", &[(name, value)]);
        assert!(output.0 == code && output.1.contains(expected) && !output.1.contains("sesame"), "{name}: {output:?}");
        assert_eq!(wukongim("config --check /dev/null", &[(name, value)]).0, code, "{name}");
    }
}

#[test]
fn misconfiguration_is_logged() {
    // This test triggers no hook, so the unreachable gRPC address is never called.
    let w = World::new(
        "--webhook-grpc-addr=192.0.2.1:6979 --webhook-secret=s --external-ip=your-server-ip --manager-token=m \
         --webhook-http-addr=http://ADDR",
    );
    w.wait_for_log("can read webhook.secret");
    w.wait_for_log("webhook.httpAddr has no effect");
    w.wait_for_log("looks like a placeholder");
    for _ in 0..2 {
        assert!(matches!(w.hooks("list"), (1, output) if output.contains("WK_MANAGERTOKEN")));
    }
    assert_eq!(w.server.log().matches("without the manager token client=127.0.0.1").count(), 1);
    assert!(matches!(w.hooks("--manager-token m"), (0, output) if output.contains(STATUS)));
}
