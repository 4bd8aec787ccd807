//! Tests the queue and handler metrics of a real server.

use serde_json::json;
use wukong_tests::support::monitor::{connect, create_group, metric, options, send_to_group};
use wukong_tests::support::{Options, Server, wait_until};

#[test]
fn rejected_message_counts_as_error_of_its_handler() {
    let server = Server::start(options());
    create_group(&server, json!(["bob"]));
    send_to_group(&mut connect(&server, "ann"), "n");
    assert_eq!(metric(&server, r#"wukongim_handler_errors_total{chain="channel",handler="authorize"}"#), 1.0);
    assert_eq!(server.metric("handler_errors_total"), 1);
    assert!(metric(&server, r#"wukongim_handler_duration_seconds_sum{chain="channel",handler="authorize"}"#) > 0.0);
}

#[test]
fn filled_channel_queue_raises_gauge_and_is_logged_once() {
    // The interceptor accepts connections but never responds, so the SENDs stay in the channel's queue.
    let interceptor = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let options = Options::default().env("WK_SHARDS", "1").env("WK_BEFORESEND_TIMEOUT", "5s");
    let server =
        Server::start(options.env("WK_BEFORESEND_HTTPADDR", format!("http://{}", interceptor.local_addr().unwrap())));
    let uids: Vec<String> = (0..30).map(|n| format!("u{n}")).collect();
    create_group(&server, json!(uids));
    let mut clients: Vec<_> = uids.iter().map(|uid| connect(&server, uid)).collect();
    for client in &mut clients {
        for n in 0..30 {
            client.send("g", 2, &n.to_string(), b"hi").unwrap();
        }
        client.flush().unwrap();
    }
    let labels = r#"{shard="0",pool="channel",queue="sends"}"#;
    wait_until("a long queue", || metric(&server, &format!("wukongim_pool_queue_length{labels}")) >= 850.0);
    assert_eq!(metric(&server, &format!("wukongim_pool_queue_capacity{labels}")), 1_000.0);
    let warning = r#"queue is nearly full shard=0 pool="channel" queue="sends" length=800 capacity=1000 channel="g""#;
    server.wait_for_log(warning);
    assert_eq!(server.log().matches("queue is nearly full").count(), 1);
}
