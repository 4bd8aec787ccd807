//! Pictures inside messages, and many who sync at once: what answers take of the memory has a limit, and everybody gets theirs.

use serde_json::{Value, json};
use std::io::Write;
use std::net::TcpStream;
use wukong_client::blocking::Api;
use wukong_tests::support::{Options, Server};

const GROUPS: usize = 12;
const MESSAGES: usize = 8;
/// As the API takes it, and as it is stored.
const PICTURE: usize = 800_000;
const MIB: usize = 1 << 20;
/// Phones that come back at the same time.
const PHONES: usize = 8;

/// The memory of the server in MiB: now, or the most that it ever had.
fn memory(server: &Server, of: &str) -> usize {
    let status = std::fs::read_to_string(format!("/proc/{}/status", server.pid())).expect("it runs");
    let line = status.lines().find_map(|line| line.strip_prefix(of)).expect("a figure");
    line.trim().trim_end_matches(" kB").trim().parse::<usize>().expect("a number") / 1024
}

fn group(i: usize) -> String {
    format!("pictures{i}")
}

/// The answer, which is not parsed: that would take longer than all else.
fn ask(server: &Server, path: &str, more: &Value) -> String {
    let mut body = json!({"uid": "me", "login_uid": "me", "msg_count": 10});
    body.as_object_mut().expect("members").extend(more.as_object().expect("members").clone());
    let answer = Api::new(&server.http()).post_for_bytes(path, &body).expect("an answer");
    assert!(answer.len() <= 64 * MIB, "{path}: {} bytes", answer.len());
    String::from_utf8(answer.into()).expect("UTF-8")
}

#[test]
#[ignore = "slow: load test with responses of up to 64 MiB"]
fn many_long_answers_have_a_limit_together() {
    let server = Server::start(Options::default());
    let api = server.api();
    let payload = "eHh4".repeat(PICTURE / 4);
    for i in 0..GROUPS {
        let members = json!({"channel_id": group(i), "channel_type": 2, "subscribers": ["me", "other"]});
        assert_eq!(api.post("/channel", &members).status, 200);
        for _ in 0..MESSAGES {
            let message = json!({"from_uid": "other", "channel_id": group(i), "channel_type": 2, "payload": payload});
            assert_eq!(api.post("/message/send", &message).status, 200);
        }
    }
    let before = memory(&server, "VmRSS:");
    let named: Vec<Value> = (0..GROUPS).map(|i| json!({"channel_id": group(i), "channel_type": 2})).collect();
    let newest = format!("\"last_msg_seq\":{MESSAGES},");
    let sync = || {
        let chats = ask(&server, "/conversation/sync", &json!({}));
        assert_eq!(chats.matches(&newest).count(), GROUPS, "the newest of each chat");
    };
    let named = ask(&server, "/conversation/syncByChannels", &json!({"channels": named}));
    assert_eq!(named.matches(&newest).count(), GROUPS, "of those that are named, too");
    sync();
    let one = memory(&server, "VmHWM:") - before;
    std::thread::scope(|scope| (0..PHONES).for_each(|_| drop(scope.spawn(sync))));
    let all = memory(&server, "VmHWM:") - before;
    println!("{before} MiB before, {one} more for one, {all} more for {PHONES}");
    assert!(one < 256, "{one} MiB for one answer");
    // The most for two processors, and what the allocator and the database keep beside it.
    let processors = std::thread::available_parallelism().map_or(1, usize::from).max(2);
    assert!(all < 256 * processors + 256, "{all} MiB for {PHONES} answers");

    // Those who ask for much and take nothing do not keep others waiting for the memory that they hold.
    let body = json!({"uid": "me", "msg_count": 10}).to_string();
    let head = format!("POST /conversation/sync HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n", body.len());
    let silent = (0..4 * processors).map(|_| {
        let mut silent = TcpStream::connect(server.http()).expect("a connection");
        silent.write_all(format!("{head}{body}").as_bytes()).expect("it reads");
        silent
    });
    let silent: Vec<TcpStream> = silent.collect();
    // Until the first have their answers on the way.
    silent.iter().take(4).for_each(|silent| assert!(silent.peek(&mut [0]).is_ok_and(|n| n > 0)));
    for _ in 0..3 {
        let chats = Api::new(&server.http()).post("/conversation/sync", &json!({"uid": "new", "msg_count": 1}));
        assert_eq!(chats.expect("there is room"), json!([]));
    }
    drop(silent);

    let seqs: Vec<usize> = (1..=MESSAGES).flat_map(|seq| [seq; 8]).collect();
    let question = json!({"channel_id": group(0), "channel_type": 2, "message_seqs": seqs});
    let found = ask(&server, "/messages", &question);
    let count = found.matches("\"message_seq\":").count();
    assert!((20..seqs.len()).contains(&count), "{count} messages");
    assert!(found.starts_with("{\"start_message_seq\":0,\"end_message_seq\":0,\"more\":1,\"messages\":["));
}
