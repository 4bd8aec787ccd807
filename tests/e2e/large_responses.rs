//! Tests that memory use stays bounded, and that all requests succeed, when many clients sync large messages at once.

use serde_json::{Value, json};
use std::io::Write;
use std::net::TcpStream;
use wukong_client::blocking::Api;
use wukong_tests::support::{Options, Server};

const GROUPS: usize = 12;
const MESSAGES: usize = 8;
/// Size of a payload as base64, which is how the API receives it.
const PAYLOAD_BASE64_BYTES: usize = 800_000;
const MIB: usize = 1 << 20;
/// Number of clients that sync concurrently.
const CLIENTS: usize = 8;

/// Returns a field of the server's `/proc/PID/status` in MiB: `VmRSS:` for current memory use, `VmHWM:` for the peak.
pub fn memory_mib(server: &Server, field: &str) -> usize {
    let status = std::fs::read_to_string(format!("/proc/{}/status", server.pid())).expect("the server is not running");
    let line = status.lines().find_map(|line| line.strip_prefix(field)).expect("missing field in /proc/PID/status");
    line.trim().trim_end_matches(" kB").trim().parse::<usize>().expect("expected a number") / 1024
}

fn group_id(i: usize) -> String {
    format!("pictures{i}")
}

/// Posts a request and returns the response unparsed, because parsing would dominate the test's run time.
fn post_for_text(server: &Server, path: &str, extra: &Value) -> String {
    let mut body = json!({"uid": "me", "login_uid": "me", "msg_count": 10});
    body.as_object_mut().expect("expected an object").extend(extra.as_object().expect("expected an object").clone());
    let response = Api::new(&server.http()).post_for_bytes(path, &body).expect("request failed");
    assert!(response.len() <= 64 * MIB, "{path}: {} bytes", response.len());
    String::from_utf8(response.into()).expect("invalid UTF-8")
}

#[test]
#[ignore = "slow: load test with responses of up to 64 MiB"]
fn concurrent_large_responses_share_memory_limit() {
    let server = Server::start(Options::default());
    let api = server.api();
    let payload = "eHh4".repeat(PAYLOAD_BASE64_BYTES / 4);
    for i in 0..GROUPS {
        let members = json!({"channel_id": group_id(i), "channel_type": 2, "subscribers": ["me", "other"]});
        assert_eq!(api.post("/channel", &members).status, 200);
        for _ in 0..MESSAGES {
            let message =
                json!({"from_uid": "other", "channel_id": group_id(i), "channel_type": 2, "payload": payload});
            assert_eq!(api.post("/message/send", &message).status, 200);
        }
    }
    let before = memory_mib(&server, "VmRSS:");
    let channels: Vec<Value> = (0..GROUPS).map(|i| json!({"channel_id": group_id(i), "channel_type": 2})).collect();
    let newest = format!("\"last_msg_seq\":{MESSAGES},");
    let sync = || {
        let conversations = post_for_text(&server, "/conversation/sync", &json!({}));
        assert_eq!(conversations.matches(&newest).count(), GROUPS, "each conversation must include its newest message");
    };
    let by_channels = post_for_text(&server, "/conversation/syncByChannels", &json!({"channels": channels}));
    assert_eq!(by_channels.matches(&newest).count(), GROUPS, "each requested channel must include its newest message");
    sync();
    let one_client_mib = memory_mib(&server, "VmHWM:") - before;
    std::thread::scope(|scope| (0..CLIENTS).for_each(|_| drop(scope.spawn(sync))));
    let all_clients_mib = memory_mib(&server, "VmHWM:") - before;
    println!("{before} MiB at the start, +{one_client_mib} MiB for one client, +{all_clients_mib} MiB for {CLIENTS}");
    assert!(one_client_mib < 256, "{one_client_mib} MiB used for one response");
    // The server's memory limit for responses is 256 MiB per CPU, and at least 512 MiB. Allow 256 MiB more for the
    // allocator and the database.
    let cpus = std::thread::available_parallelism().map_or(1, usize::from).max(2);
    assert!(all_clients_mib < 256 * cpus + 256, "{all_clients_mib} MiB used for {CLIENTS} responses");

    // The server must keep a large response in memory while its client does not read it. Such stalled clients must not
    // block the small requests of other clients.
    let body = json!({"uid": "me", "msg_count": 10}).to_string();
    let head = format!("POST /conversation/sync HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n", body.len());
    let stalled_clients = (0..4 * cpus).map(|_| {
        let mut stream = TcpStream::connect(server.http()).expect("failed to connect");
        stream.write_all(format!("{head}{body}").as_bytes()).expect("write failed");
        stream
    });
    let stalled_clients: Vec<TcpStream> = stalled_clients.collect();
    // Wait until the server has started to send the first responses.
    stalled_clients.iter().take(4).for_each(|stream| assert!(stream.peek(&mut [0]).is_ok_and(|n| n > 0)));
    for _ in 0..3 {
        let conversations = Api::new(&server.http()).post("/conversation/sync", &json!({"uid": "new", "msg_count": 1}));
        assert_eq!(conversations.expect("a small request must not be blocked"), json!([]));
    }
    drop(stalled_clients);

    // Request each message eight times, so that the result exceeds the size limit of a response and is truncated.
    let seqs: Vec<usize> = (1..=MESSAGES).flat_map(|seq| [seq; 8]).collect();
    let request = json!({"channel_id": group_id(0), "channel_type": 2, "message_seqs": seqs});
    let response = post_for_text(&server, "/messages", &request);
    let count = response.matches("\"message_seq\":").count();
    assert!((20..seqs.len()).contains(&count), "{count} messages");
    assert!(response.starts_with("{\"start_message_seq\":0,\"end_message_seq\":0,\"more\":1,\"messages\":["));
}
