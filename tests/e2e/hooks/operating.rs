//! What an operator sees and does: dead letters, figures, settings, warnings.

use serde_json::{Value, json};
use wukong_tests::support::hooks::receiver::{OK, Reply};
use wukong_tests::support::hooks::*;
use wukong_tests::support::{TempDir, until, wait_for};

#[test]
fn messages_that_a_back_end_fails_on_become_dead_letters() {
    let mut w = World::new(&format!("{GRPC} --webhook-focus-events={NOTIFY}"));
    w.answer(|call| if call.text.contains("bad-") { Reply::Error } else { OK });
    for to in ["bob", "cy", "di", "ed"] {
        w.send(json!({"channel_id": to, "client_msg_no": format!("bad-{to}")}));
    }
    let mut good = vec![w.send(json!({}))["message_id"].take()];
    let letters = wait_for("four dead letters", PATIENCE, || {
        good.push(w.send(json!({"channel_id": "flo"}))["message_id"].take());
        w.told(NOTIFY, good.len() - 1);
        w.server.api().get("/hooks/letters").json()["items"].as_array().filter(|all| all.len() == 4).cloned()
    });
    let told = each(&w.told(NOTIFY, good.len()), "message_id");
    assert!(told.len() == good.len() && good.iter().all(|id| told.contains(id)), "all others came, each once");
    w.logs("dead letter");
    let dead = "wukongim_feed_dead_total{receiver=\"webhook\",event=\"msg.notify\"} 4\n";
    until(dead, || w.server.metrics().contains(dead));
    w.server.sigterm();
    w.server.launch();

    let ids: Vec<&str> = letters.iter().map(|letter| text(&letter["id"])).collect();
    let says = |words: &str, code: i32, wanted: &str| {
        let said = w.hooks(words);
        assert!(said.0 == code && said.1.contains(wanted), "{words}: {said:?}");
        said.1
    };
    says("status", 0, "There are dead letters");
    let first = says("list --limit 3", 0, &format!("--after {}", ids[2]));
    let rest = says(&format!("list --after {}", ids[2]), 0, ids[3]);
    assert_eq!([first, rest].map(|page| page.matches("rejected").count()), [3, 1]);
    let shown: Value = serde_json::from_str(&says(&format!("show {}", ids[0]), 0, "out of order")).unwrap();
    w.answer(|_| OK);
    says(&format!("retry {}", ids[0]), 0, "1 will be tried again");
    assert_eq!(w.told(NOTIFY, good.len() + 1)[good.len()], shown["bodies"][0][0]);
    says(&format!("drop {}", ids[1]), 0, "1 dropped");
    says(&format!("retry {}", ids[1]), 1, "dead letter");
    says("show 999-1-0", 1, "dead letter");
    says("drop", 2, "--all");
    says("retry --all", 0, "2 will be tried again");
    says("list", 0, "no dead letters");
    says("drop --all", 0, "0 dropped");
    w.feed(NOTIFY, |feed| feed["accepted"] == 3 && feed["waiting"] == 0);
}

#[test]
fn a_receiver_that_is_switched_off_keeps_its_name() {
    let (folder, nobody) = (TempDir::new(), wukong_tests::support::ports::Port::claim());
    let config = folder.path().join("wukongim.yaml");
    std::fs::write(&config, format!("webhook:\n  httpAddr: http://127.0.0.1:{}\n", nobody.number())).unwrap();
    let mut w = World::new(&format!("--config {} --webhook-horizon=100ms", config.display()));
    w.send(json!({}));
    let name = |w: &World| w.server.api().get("/hooks/letters").json()["items"][0]["receiver"].clone();
    wait_for("a dead letter", PATIENCE, || name(&w).is_string().then_some(()));
    std::fs::write(&config, "").unwrap();
    w.server.sigterm();
    w.server.launch();
    assert_eq!(name(&w), "webhook");
}

#[test]
fn dashboards_of_the_reference_find_their_names() {
    let w = World::new("");
    let mut there = [w.connect("ann", 0), w.connect("ann", 1)];
    say(&mut there[0], "bob", 1, wukong_client::Flags(0), "hi");
    let page = w.server.metrics();
    for (name, value) in
        [("conn", 2), ("online_user", 1), ("online_device", 2), ("send_packet", 1), ("sendack_packet", 1)]
    {
        assert!(page.contains(&format!("\napp_{name}_count_total {value}\n")), "{name}: {page}");
    }
}

#[test]
fn settings_are_judged_and_their_secrets_are_not_shown() {
    for (name, value, code, words) in [
        ("WK_WEBHOOK_HTTPADDR", "https://im:sesame@a/b?key=sesame", 0, "https://***@a/b?***"),
        ("WK_WEBHOOK_SECRET", "sesame", 0, "secret: \"***\""),
        ("WK_WEBHOOK_MSGNOTIFYEVENTRETRYMAXCOUNT", "5", 0, "until webhook.horizon"),
        ("WK_DATASOURCE_ADDR", "im:sesame?@a/b", 2, "give a URL"),
        ("WK_WEBHOOK_HTTPADDR", "http://a:99999", 2, "give a URL"),
        ("WK_WEBHOOK_SECRET", "sesame\n", 2, "printable"),
        ("WK_WEBHOOK_GRPCADDR", "backend", 2, "a port"),
        ("WK_WEBHOOK_FOCUSEVENTS", "msg.notify msg.ofline", 2, "msg.offline"),
        ("WK_WEBHOOK_HORIZON", "24", 2, "with its unit"),
        ("WK_BEFORESEND_TIMEOUT", "1m", 2, "5s at most"),
        ("WK_TOKENCHECK_HTTPADDR", "http://a", 0, "tokenAuthOn: true"),
        ("WK_WEBHOOK_CAFILE", "no-such.pem", 2, "cannot use webhook.caFile"),
        ("WK_PLUGIN_FAILCLOSED", "true", 2, "numbers of plugins"),
        ("WK_BEFORESEND_FAILOPEN", "true", 0, "beforeSend.failOpen has no effect"),
    ] {
        let said = wukongim("config", &[(name, value)]);
        assert!(said.0 == code && said.1.contains(words) && !said.1.contains("sesame"), "{name}: {said:?}");
        assert_eq!(wukongim("config --check /dev/null", &[(name, value)]).0, code, "{name}");
    }
}

#[test]
fn the_log_names_what_an_operator_overlooked() {
    // Nothing happens that this back end would be called for.
    let w = World::new(
        "--webhook-grpc-addr=192.0.2.1:6979 --webhook-secret=s --external-ip=your-server-ip --manager-token=m \
         --webhook-http-addr=http://ADDR",
    );
    w.logs("can read webhook.secret");
    w.logs("webhook.httpAddr has no effect");
    w.logs("looks like a placeholder");
    for _ in 0..2 {
        assert!(matches!(w.hooks("list"), (1, said) if said.contains("WK_MANAGERTOKEN")));
    }
    assert_eq!(w.server.log().matches("refused a request from 127.0.0.1").count(), 1);
    assert!(matches!(w.hooks("--manager-token m"), (0, said) if said.contains(STATUS)));
}
