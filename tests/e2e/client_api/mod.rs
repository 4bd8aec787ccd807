//! Tests the client API, which apps call with their user's own token (http-api 22).

mod account;
mod consent;
mod directory;
mod exposure;
mod files;
mod groups;
mod hostile_users;
mod limits;
mod mark_read;
mod matrix;
mod mobile;
mod notifications;
mod pins;
mod reports;
mod rust_client;
mod sender_costs;
mod sessions;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use wukong_client::text_payload;
use wukong_tests::support::{Api, HttpResponse, Options, Server, jwt};

/// Returns the options of a server with the client API, JWT login and read receipts, and without a rate limit.
pub fn options() -> Options {
    let options = Options::default().env("WK_CLIENTAPI_ADDR", "127.0.0.1:0").env("WK_CLIENTAPI_REQUESTSPERUSER", "0");
    options.arg(jwt::FLAG).arg("--read-receipts").arg("--client-api-reactions=wow,👍")
}

fn client_addr(server: &Server) -> String {
    server.ready_info()["client_api"].as_str().expect("the client API is not served").to_owned()
}

fn bearer(token: &str) -> String {
    format!("Bearer {token}")
}

fn basic(uid: &str, token: &str) -> String {
    format!("Basic {}", STANDARD.encode(format!("{uid}:{token}")))
}

/// Calls the client API. An empty `authorization` omits the header.
fn call(server: &Server, authorization: &str, path: &str, body: &Value) -> HttpResponse {
    let header = (!authorization.is_empty()).then_some(("Authorization", authorization));
    Api::new(&client_addr(server)).request("POST", path, header.as_slice(), &body.to_string())
}

/// Calls the client API with a valid JWT of `uid`.
pub fn call_as(server: &Server, uid: &str, path: &str, body: &Value) -> HttpResponse {
    call(server, &bearer(&jwt::token(uid)), path, body)
}

/// Requests the conversation list with the given headers.
fn list_with(server: &Server, headers: &[(&str, &str)]) -> HttpResponse {
    Api::new(&client_addr(server)).request("POST", "/conversation/list", headers, "{}")
}

/// Returns the status and the error code, such as `403 user_banned`, or only `200`.
pub fn outcome(response: &HttpResponse) -> String {
    format!("{} {}", response.status, response.json()["code"].as_str().unwrap_or_default()).trim().to_owned()
}

/// Calls the HTTP API as the backend, and returns the body of the successful response.
fn backend(server: &Server, path: &str, body: &Value) -> Value {
    let response = server.api().post(path, body);
    assert_eq!(response.status, 200, "{path} {body}: {response:?}");
    response.json()
}

/// Returns `fields` with the group `team` as the channel, unless they name another one.
fn in_team(mut fields: Value) -> Value {
    for (name, default) in [("channel_id", json!("team")), ("channel_type", json!(2))] {
        fields.as_object_mut().unwrap().entry(name).or_insert(default);
    }
    fields
}

fn payload(text: &str) -> String {
    STANDARD.encode(text_payload(text))
}

/// Sends a text to `team`, and returns the ID of the message.
fn send(server: &Server, from: &str, text: &str) -> String {
    let message = json!({"from_uid": from, "payload": payload(text), "header": {"red_dot": 1}});
    backend(server, "/message/send", &in_team(message))["message_id"].to_string()
}

/// Like [`send`], but with the sender's permissions, so that the sender may edit the message.
fn send_checked(server: &Server, from: &str, text: &str) -> String {
    let message = json!({"from_uid": from, "payload": payload(text), "header": {"red_dot": 1}, "check": true});
    let ack = backend(server, "/message/send", &in_team(message));
    assert_eq!(ack["reason"], 1, "{from}: {ack}");
    ack["message_id"].to_string()
}

/// Returns the body of the first edit of a message in `team`.
fn first_edit(message_id: &str) -> Value {
    in_team(json!({
        "message_id": message_id, "expected_version": "0", "expected_content_epoch": "0", "request_id": "edit",
        "payload": payload("edited"),
    }))
}
