//! Tests of the HTTP API client against a stub server with fixed responses.

use std::sync::{Arc, Mutex};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use wukong_client::{Api, ApiError, Channel, Draft, HistoryRange, Login, ReasonCode, SettingsChange, UserApi};

/// Starts a server that accepts one connection and sends `responses` in order, one per request. Returns its address and
/// the recorded requests.
async fn start_server(responses: Vec<String>) -> (String, Arc<Mutex<Vec<String>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    let requests = Arc::new(Mutex::new(Vec::new()));
    let recorded = requests.clone();
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        for response in responses {
            let mut request = vec![0; 64 * 1024];
            // Each request in these tests is small enough for a single read.
            let len = stream.read(&mut request).await.unwrap();
            request.truncate(len);
            recorded.lock().unwrap().push(String::from_utf8(request).unwrap());
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    });
    (addr, requests)
}

fn json_response(status: &str, body: &str) -> String {
    format!("HTTP/1.1 {status}\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}", body.len())
}

#[tokio::test]
async fn error_responses_map_to_distinct_errors() {
    let responses = [
        json_response("400 Bad Request", r#"{"msg":"no such thing","status":400}"#),
        json_response("200 OK", r#"{"status":19}"#),
        json_response(
            "200 OK",
            r#"{"status":200,"data":{"message_id":5,"message_seq":0,"client_msg_no":"n","reason":24}}"#,
        ),
        json_response("200 OK", "[]"),
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4\r\n{\"st\r\n9;x\r\natus\":200\r\n1\r\n}\r\n0\r\n\r\n"
            .to_owned(),
    ];
    let (addr, requests) = start_server(responses.into()).await;
    let (api, team) = (Api::new(&format!("http://{addr}/")).with_manager_token("boss"), Channel::group("team"));
    match api.disband(&team).await {
        Err(ApiError::Status(400, text)) => assert!(text.contains("no such thing")),
        other => panic!("{other:?}"),
    }
    assert!(matches!(api.disband(&team).await, Err(ApiError::Refused(ReasonCode(19)))));
    assert!(matches!(api.send("a", &Draft::text(&team, "hi")).await, Err(ApiError::Refused(ReasonCode::DISBAND))));
    assert!(matches!(api.disband(&team).await, Err(ApiError::Malformed(_))));
    api.disband(&team).await.expect("a chunked response must be accepted");

    let requests = requests.lock().unwrap();
    assert_eq!(requests.len(), 5, "all requests must use the same connection");
    assert!(
        requests[0].starts_with("POST /channel/delete HTTP/1.1\r\n")
            && requests[0].contains("\r\ntoken: boss\r\n")
            && requests[0].contains("\r\nauthorization: Bearer boss\r\n")
    );
    assert!(requests[0].ends_with(r#"{"channel_id":"team","channel_type":2}"#), "{}", requests[0]);
}

#[tokio::test]
async fn history_uses_channel_id_as_seen_by_reader() {
    let row = r#"{"header":{},"message_id":9,"message_seq":3,"client_msg_no":"n","from_uid":"bob","channel_id":"alice",
        "channel_type":1,"timestamp":5,"payload":"aGk="}"#;
    let (addr, _) = start_server(vec![json_response("200 OK", &format!(r#"{{"more":1,"messages":[{row}]}}"#))]).await;
    let bob = Channel::person("bob");
    let page = Api::new(&addr).history("alice", &bob, HistoryRange::Newest, 1).await.unwrap();
    assert!(page.more && page.messages.len() == 1);
    let message = &page.messages[0];
    assert_eq!((&message.channel, &message.payload[..], message.message_seq), (&bob, &b"hi"[..], 3));
}

#[tokio::test]
async fn unreachable_or_invalid_address_returns_error() {
    let closed_addr = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap().to_string();
    let unreachable = Api::new(&closed_addr).get("/health").await;
    assert!(
        matches!(&unreachable, Err(ApiError::Unreachable(reason)) if reason.contains("refused")),
        "{unreachable:?}"
    );
    assert!(matches!(Api::new("no host").get("/health").await, Err(ApiError::Request(_))));
}

#[tokio::test]
async fn conversation_settings_are_changed_individually_and_synced() {
    let page = r#"{"next_cursor":"c2","more":false,"reset_required":false,"conversations":[{"channel_id":"bob",
        "channel_type":1,"settings":{"notify":"none","mute_until":0,"pinned":false,"version":2}}]}"#;
    let responses = [r#"{"status":200}"#, page].map(|body| json_response("200 OK", body));
    let (addr, requests) = start_server(responses.into()).await;
    let api = UserApi::new(&addr, &Login::new("alice"));
    let unpin = SettingsChange { pinned: Some(false), ..SettingsChange::default() };
    api.set_conversation_settings(&Channel::person("bob"), unpin).await.unwrap();
    assert_eq!(api.conversation_settings("c1").await.unwrap().conversations[0].settings.notify, "none");

    let requests = requests.lock().unwrap();
    assert!(requests[0].starts_with("POST /conversations/settings ") && requests[0].contains(r#""pinned":0"#));
    assert!(!requests[0].contains("notify") && !requests[0].contains("mute_until"), "{}", requests[0]);
    assert!(requests[1].starts_with("POST /conversations/settings/sync ") && requests[1].contains(r#""cursor":"c1""#));
}
