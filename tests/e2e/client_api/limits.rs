//! Tests the limits on requests, guesses, sizes and the age of changed messages.

use super::{
    backend, basic, bearer, call_as, client_addr, first_edit, in_team, list_with, options, outcome, send, send_checked,
};
use serde_json::json;
use std::io::{Read, Write};
use std::net::TcpStream;
use wukong_tests::support::{Api, Options, Server, TIMEOUT, jwt, run_in_parallel, wait_until};

#[test]
fn rate_limit_covers_all_tokens_of_a_user_and_no_other_user() {
    let server = Server::start(options().arg("--client-api-requests-per-user=1"));
    let list = |uid, token_id: usize| {
        let mut claims = jwt::claims(uid);
        claims["jti"] = token_id.to_string().into();
        list_with(&server, &[("Authorization", &bearer(&jwt::sign(&claims, jwt::SECRET)))])
    };
    let (accepted, rejection) = (0..200).map(|n| (n, list("ann", n))).find(|(_, r)| r.status != 200).unwrap();
    assert!(accepted >= 5, "the burst is five times the rate");
    assert_eq!((&*outcome(&rejection), rejection.header("retry-after")), ("429 rate_limited", Some("1")));
    assert_eq!(server.metric("client_api_requests_total{result=\"rate_limited\"}"), 1);
    for _ in 0..20 {
        assert_ne!(list_with(&server, &[("Authorization", &basic("bob", "guess"))]).status, 200);
    }
    assert_eq!(list("bob", 0).status, 200, "neither ann nor wrong tokens may use up bob's requests");
    wait_until("ann may call again", || list("ann", 0).status == 200);
}

#[test]
fn wrong_tokens_block_only_that_user_at_that_address() {
    let server = Server::start(options());
    ["ann", "bob"].iter().for_each(|uid| server.api().set_token(uid, "right", 1));
    let list = |uid, token: &str, address| {
        outcome(&list_with(&server, &[("Authorization", &basic(uid, token)), ("X-Forwarded-For", address)]))
    };
    for guess in [0; 20].into_iter().chain(1..10) {
        assert_eq!(list("ann", &format!("guess {guess}"), "203.0.113.1"), "401 token_invalid");
    }
    assert_eq!(list("ann", "right", "203.0.113.1"), "429 too_many_wrong_tokens");
    assert_eq!([list("ann", "right", "203.0.113.2"), list("bob", "right", "203.0.113.1")], ["200"; 2]);
}

#[test]
fn wrong_tokens_for_many_uids_do_not_block_their_address() {
    let server = Server::start(options().arg("--client-api-requests-per-user=1"));
    server.api().set_token("ann", "right", 1);
    let list = |uid: &str, token: &str| outcome(&list_with(&server, &[("Authorization", &basic(uid, token))]));
    for n in 0..50 {
        assert_eq!(list(&format!("user{n}"), "guess"), "401 token_invalid");
    }
    assert_eq!([list("ann", "right"), list("bob", &jwt::token("bob"))], ["200"; 2]);
}

/// Returns the head of a request by ann that announces a body of `length` bytes.
fn request_head(length: usize) -> String {
    format!(
        "POST /channel/messagesync HTTP/1.1\r\nHost: x\r\nConnection: close\r\nExpect: 100-continue\r\n\
         Authorization: Bearer {}\r\nContent-Length: {length}\r\n\r\n",
        jwt::token("ann")
    )
}

/// Writes `request`, and reads only the status of the response.
fn start_request(server: &Server, request: &str, expected_status: u16) -> TcpStream {
    let (mut stream, mut status) = (TcpStream::connect(client_addr(server)).unwrap(), [0; 12]);
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    stream.read_exact(&mut status).unwrap();
    assert_eq!(String::from_utf8_lossy(&status), format!("HTTP/1.1 {expected_status}"));
    stream
}

#[test]
fn user_has_limited_requests_in_flight() {
    let server = Server::start(options());
    // Status 100 shows that the server waits for the body.
    let stalled = [(); 16].map(|()| start_request(&server, &request_head(2), 100));
    let list = |uid| outcome(&call_as(&server, uid, "/conversation/list", &json!({})));
    assert_eq!([list("ann"), list("bob")], ["429 rate_limited", "200"]);
    drop(stalled);
    wait_until("ann may call again", || list("ann") == "200");
}

/// Sends the body of a started request, and returns the response.
fn finish_request(mut stream: TcpStream, body: &str) -> String {
    stream.write_all(body.as_bytes()).unwrap();
    std::io::read_to_string(stream).unwrap()
}

#[test]
fn withheld_request_does_not_run_after_logout() {
    let server = Server::start(options());
    let stalled = start_request(&server, &request_head(2), 100);
    backend(&server, "/user/device_quit", &json!({"uid": "ann", "device_flag": -1}));
    let response = finish_request(stalled, "{}");
    assert!(response.contains("token_revoked"), "{response}");
}

#[test]
fn waiting_request_ends_with_its_connection() {
    let (server, large) = (Server::start(options()), " ".repeat(100_000) + "{}");
    let running = [(); 2].map(|()| start_request(&server, &request_head(large.len()), 100));
    for _ in 0..14 {
        start_request(&server, &request_head(2), 100).write_all(b"{}").unwrap();
    }
    wait_until("ann may start another request", || {
        let (mut stream, mut status) = (TcpStream::connect(client_addr(&server)).unwrap(), [0; 12]);
        stream.write_all(request_head(2).as_bytes()).unwrap();
        stream.read_exact(&mut status).unwrap();
        status.ends_with(b"100")
    });
    for stream in running {
        let response = finish_request(stream, &large);
        assert!(response.contains("HTTP/1.1 400"), "the request must not have timed out: {response}");
    }
}

#[test]
fn slow_reader_holds_only_few_large_responses() {
    let server = Server::start(options().env("WK_ACCESS_STRICT", "false"));
    backend(&server, "/channel", &in_team(json!({"subscribers": ["ann", "bob"]})));
    // The page has more than 14 MiB, so it does not fit into the socket buffers.
    (0..22).for_each(|_| drop(send(&server, "bob", &"x".repeat(700_000))));
    let body = in_team(json!({})).to_string();
    let request = request_head(body.len()).replace("Expect: 100-continue\r\n", "") + &body;
    let unread = [(); 2].map(|()| start_request(&server, &request, 200));
    // The next requests wait, so they add up to the limit on requests in flight.
    let waiting = [(); 14].map(|()| {
        let mut stream = start_request(&server, &request_head(2), 100);
        stream.write_all(b"{}").unwrap();
        stream
    });
    let newest = |uid| call_as(&server, uid, "/channel/messagesync", &in_team(json!({"limit": 1}))).status;
    assert_eq!([newest("bob"), newest("ann")], [200, 429]);
    drop(unread);
    for stream in waiting {
        let response = std::io::read_to_string(stream).unwrap();
        assert!(response.contains("invalid_request"), "the handler must have checked the empty body: {response}");
    }
    wait_until("ann may call again", || newest("ann") == 200);
}

#[test]
fn sizes_are_limited_and_invalid_bodies_have_a_code() {
    let server = Server::start(options());
    backend(&server, "/channel", &in_team(json!({"subscribers": ["ann"]})));
    run_in_parallel(0..7, |_| (0..30).for_each(|_| drop(send(&server, "bob", "hello"))));
    let history = |body| call_as(&server, "ann", "/channel/messagesync", &body);
    for (limit, expected) in [(json!(10_000), 200), (json!(3), 3), (json!(null), 100)] {
        let page = history(in_team(json!({"Limit": limit}))).json();
        assert_eq!((page["messages"].as_array().unwrap().len(), &page["more"]), (expected, &json!(1)));
    }
    let conversations = call_as(&server, "ann", "/conversation/sync", &json!({"msg_count": 1_000})).json();
    assert_eq!(conversations[0]["recents"].as_array().unwrap().len(), 20);
    for body in [json!([]), json!({}), in_team(json!({"limit": -1})), in_team(json!({"pull_mode": "up"}))] {
        assert_eq!(outcome(&history(body)), "400 invalid_request");
    }
    let exclude = |n| call_as(&server, "ann", "/conversation/sync", &json!({"exclude_channel_types": vec![3; n]}));
    assert_eq!([256, 257].map(|n| outcome(&exclude(n))), ["200", "400 invalid_request"]);
    let too_large = Api::new(&client_addr(&server)).send_raw(&request_head((1 << 20) + 1));
    assert_eq!(outcome(&too_large), "413 invalid_request");

    let mut largest = first_edit(&send_checked(&server, "ann", "short"));
    for (kib, expected) in [(700, "400 invalid_request"), (64, "200")] {
        largest["payload"] = "AAAA".repeat(kib * 1024 / 3).into();
        assert_eq!(outcome(&call_as(&server, "ann", "/message/update", &largest)), expected);
    }
}

#[test]
fn each_window_applies_to_its_own_route_and_not_to_backend() {
    let (edit, recall) = ("/message/update", "/message/recall");
    run_in_parallel([("edit", edit, recall), ("recall", recall, edit)], |(name, expired, allowed)| {
        let server = Server::start(options().arg(format!("--client-api-{name}-window=1ms")));
        backend(&server, "/channel", &in_team(json!({"subscribers": ["ann"]})));
        let [first, second] = [(); 2].map(|()| first_edit(&send_checked(&server, "ann", "hello")));
        let before = server.api().channel_messages("ann", "team", 2, 1);
        std::thread::sleep(std::time::Duration::from_millis(20));
        assert_eq!(outcome(&call_as(&server, "ann", expired, &first)), "403 edit_window_expired");
        assert_eq!(server.api().channel_messages("ann", "team", 2, 1), before);
        assert_eq!(outcome(&call_as(&server, "ann", allowed, &second)), "200");
        backend(&server, expired, &first);
    });
}

#[test]
fn user_creates_no_conversation_for_channel_without_messages() {
    let server = Server::start(options());
    let stored = || backend(&server, "/conversation/channels", &json!({"uid": "eve"})).as_array().unwrap().len();
    let body = |id: &str, kind: u8| json!({"uid": "eve", "channel_id": id, "channel_type": kind, "message_seq": 1});
    let change = |route: &str, id: &str, kind: u8| {
        let response = call_as(&server, "eve", &format!("/conversations/{route}"), &body(id, kind));
        assert_eq!(outcome(&response), "200", "{route} {id}: {}", response.body);
    };
    backend(&server, "/channel", &json!({"channel_id": "news", "channel_type": 6}));
    for route in ["read", "clearUnread", "setUnread", "activate", "delete"] {
        for (id, kind) in [("zoe", 1), ("eve|shop", 3), ("news", 6), ("eve", 10), ("eve@bot", 11)] {
            change(route, id, kind);
            assert_eq!(stored(), 0, "{route} {id}");
        }
    }

    // The backend may create an empty conversation, and the user may delete it.
    let listed = || {
        let list = backend(&server, "/conversation/list", &json!({"uid": "eve"}));
        list["conversations"].as_array().unwrap().len()
    };
    backend(&server, "/conversations/activate", &body("zoe", 1));
    assert_eq!((stored(), listed()), (1, 1));
    change("delete", "zoe", 1);
    assert_eq!(listed(), 0);

    // A member may activate a group without messages.
    backend(&server, "/channel", &in_team(json!({"subscribers": ["eve"]})));
    change("activate", "team", 2);
    wait_until("the group is listed", || listed() == 1);
}

#[test]
fn large_messages_of_other_users_only_shorten_responses() {
    let server = Server::start(options());
    let send_to_bob = |from: &str, text: &str| {
        let message =
            json!({"from_uid": from, "channel_id": "bob", "channel_type": 1, "payload": super::payload(text)});
        backend(&server, "/message/send", &message);
    };
    send_to_bob("ann", "hello");
    (0..16).chain([0; 4]).for_each(|n| send_to_bob(&format!("eve{n}"), &"x".repeat(700_000)));
    let rows = call_as(&server, "bob", "/conversation/sync", &json!({"msg_count": 1, "page": 1})).json();
    let rows = rows.as_array().unwrap();
    assert_eq!((rows.len(), &rows[16]["recents"][0]["from_uid"]), (17, &json!("ann")));
    let shortened = rows.iter().filter(|row| row["recents"] == json!([]) && row["last_msg_seq"] != 0).count();
    assert!((5..=6).contains(&shortened), "{shortened}");
    // The iOS SDK stores only the rows that have messages. Its next sync must return the others.
    let stored = rows.iter().filter(|row| row["recents"] != json!([]));
    let seqs: Vec<_> =
        stored.map(|row| format!("{}:1:{}", row["channel_id"].as_str().unwrap(), row["last_msg_seq"])).collect();
    let body = json!({"msg_count": 1, "page": 1, "version": rows[0]["version"], "last_msg_seqs": seqs.join("|")});
    let rest = call_as(&server, "bob", "/conversation/sync", &body).json();
    assert_eq!(rest.as_array().unwrap().iter().filter(|row| row["recents"] != json!([])).count(), shortened);
    let page = call_as(&server, "bob", "/channel/messagesync", &json!({"channel_id": "eve0", "channel_type": 1}));
    assert_eq!(page.json()["more"], 1);
}

#[test]
fn users_can_set_only_the_listed_reactions() {
    let (default, denied) = (Options::default().env("WK_CLIENTAPI_ADDR", "127.0.0.1:0"), "403 reaction_not_allowed");
    for (options, listed) in [(default.arg(jwt::FLAG), denied), (options(), "200")] {
        let server = Server::start(options);
        backend(&server, "/channel", &in_team(json!({"subscribers": ["ann"]})));
        let id = send_checked(&server, "ann", "hello");
        let body = |emoji: &str| in_team(json!({"login_uid": "ann", "message_id": id, "emoji": emoji}));
        let react = |emoji: &str| outcome(&call_as(&server, "ann", "/message/react", &body(emoji)));
        assert_eq!(["👍", "spam", ""].map(react), [listed, denied, "200"]);
        backend(&server, "/message/react", &body("any"));
        backend(&server, "/channel/subscriber_remove", &in_team(json!({"subscribers": ["ann"]})));
        assert_eq!(react(""), "403 channel_not_accessible");
        backend(&server, "/message/react", &body(""));
    }
}
