//! A blocking test client for the HTTP API. It returns raw responses, and can read all messages of a channel.

use super::{TIMEOUT, Victim};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::TcpStream;
use wukong_client::blocking;

/// An HTTP response with its status, headers and body.
#[derive(Clone, Debug)]
pub struct HttpResponse {
    /// The status code, such as 200.
    pub status: u16,
    headers: Vec<(String, String)>,
    /// The body, with any chunked encoding removed.
    pub body: String,
}

impl HttpResponse {
    /// Returns the value of the header `name`, or `None` if the header is missing or repeated.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        let mut found = self.headers.iter().filter(|(n, _)| n.eq_ignore_ascii_case(name));
        match (found.next(), found.next()) {
            (Some((_, value)), None) => Some(value),
            _ => None,
        }
    }

    /// Parses the body as JSON.
    ///
    /// # Panics
    /// Panics if the body is not valid JSON.
    #[must_use]
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|e| panic!("not JSON ({e}): {self:?}"))
    }
}

/// A message as `/channel/messagesync` returns it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredMessage {
    /// Position in the channel, starting at 1.
    pub seq: u64,
    /// The globally unique message id.
    pub id: i64,
    /// The sender's deduplication key.
    pub client_msg_no: String,
    /// The sender's uid.
    pub from: String,
    /// The payload, decoded from base64.
    pub payload: Vec<u8>,
}

/// A client for the HTTP API of one server.
pub struct Api {
    addr: String,
    http: blocking::Api,
    /// The cluster node that is killed repeatedly during the test, if there is one. [`Victim`] schedules the kills by
    /// counting steps, and each API call is one step.
    pub(super) victim: Victim,
}

impl Api {
    /// Creates a client for the API at `addr` (`host:port`).
    #[must_use]
    pub fn new(addr: &str) -> Api {
        Api { addr: addr.to_owned(), http: blocking::Api::new(addr), victim: Victim::default() }
    }

    /// Sends one request on a new connection and returns the response, whatever its status.
    ///
    /// # Panics
    /// Panics if there is no valid HTTP response.
    #[must_use]
    pub fn request(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> HttpResponse {
        let mut request = format!("{method} {path} HTTP/1.1\r\nHost: {}\r\nConnection: close\r\n", self.addr);
        for (name, value) in headers {
            request += &format!("{name}: {value}\r\n");
        }
        request += &format!("Content-Length: {}\r\n\r\n{body}", body.len());
        self.send_raw(&request)
    }

    /// Sends `request` unchanged on a new connection, and reads until the server closes the connection.
    ///
    /// # Panics
    /// Panics if there is no valid HTTP response, or if the server keeps the connection open.
    #[must_use]
    pub fn send_raw(&self, request: &str) -> HttpResponse {
        self.victim.step();
        let mut stream = TcpStream::connect(&self.addr).expect("failed to connect to the HTTP API");
        stream.set_read_timeout(Some(TIMEOUT)).expect("failed to set the read timeout");
        stream.write_all(request.as_bytes()).expect("failed to write the request");
        let mut bytes = Vec::new();
        stream.read_to_end(&mut bytes).expect("failed to read the response");
        parse_response(&String::from_utf8(bytes).expect("invalid UTF-8"))
    }

    /// Sends a GET request. See [`Self::request`].
    #[must_use]
    pub fn get(&self, path: &str) -> HttpResponse {
        self.request("GET", path, &[], "")
    }

    /// Sends a POST request with a JSON body. See [`Self::request`].
    #[must_use]
    pub fn post(&self, path: &str, body: &Value) -> HttpResponse {
        self.request("POST", path, &[("Content-Type", "application/json")], &body.to_string())
    }

    /// Registers a device's token with `POST /user/token`.
    ///
    /// # Panics
    /// Panics if the server rejects the request.
    pub fn set_token(&self, uid: &str, token: &str, device_flag: u8) {
        let body = json!({"uid": uid, "token": token, "device_flag": device_flag, "device_level": 0});
        let response = self.post("/user/token", &body);
        assert_eq!(
            (response.status, response.json()),
            (200, json!({"status": 200})),
            "failed to set the token of {uid}"
        );
    }

    /// Returns all messages between `login_uid` and `peer`, starting at `seq`.
    ///
    /// # Panics
    /// Panics if a request fails.
    pub fn person_messages(&mut self, login_uid: &str, peer: &str, seq: u64) -> Vec<StoredMessage> {
        self.channel_messages(login_uid, peer, 1, seq)
    }

    /// Returns all messages of a channel that `login_uid` can read, starting at `seq`. Fetches as many pages as needed.
    ///
    /// # Panics
    /// Panics if a request fails.
    pub fn channel_messages(
        &mut self,
        login_uid: &str,
        channel_id: &str,
        channel_type: u8,
        seq: u64,
    ) -> Vec<StoredMessage> {
        self.victim.step();
        let mut all = Vec::new();
        let mut next = seq.max(1);
        loop {
            let body = json!({
                "login_uid": login_uid, "channel_id": channel_id, "channel_type": channel_type,
                "start_message_seq": next, "end_message_seq": 0, "limit": 1000, "pull_mode": 1,
            });
            let page = self.http.post("/channel/messagesync", &body).unwrap_or_else(|e| panic!("messagesync: {e}"));
            let messages = page["messages"].as_array().expect("expected an array");
            all.extend(messages.iter().map(parse_message));
            match (page["more"].as_i64(), messages.last()) {
                (Some(1), Some(last)) => next = last["message_seq"].as_u64().expect("missing message_seq") + 1,
                _ => return all,
            }
        }
    }
}

fn parse_message(message: &Value) -> StoredMessage {
    let text = |name: &str| message[name].as_str().unwrap_or_else(|| panic!("no {name} in {message}")).to_owned();
    let id = message["message_id"].as_i64().expect("missing id");
    assert_eq!(text("message_idstr"), id.to_string());
    StoredMessage {
        seq: message["message_seq"].as_u64().expect("missing message_seq"),
        id,
        client_msg_no: text("client_msg_no"),
        from: text("from_uid"),
        payload: STANDARD.decode(text("payload")).expect("invalid base64"),
    }
}

fn parse_response(text: &str) -> HttpResponse {
    let (head, body) = text.split_once("\r\n\r\n").unwrap_or_else(|| panic!("not HTTP: {text:?}"));
    let mut lines = head.split("\r\n");
    let status = lines.next().and_then(|l| l.split(' ').nth(1)?.parse().ok());
    let headers: Vec<(String, String)> = lines
        .filter_map(|line| line.split_once(':'))
        .map(|(name, value)| (name.to_owned(), value.trim().to_owned()))
        .collect();
    let mut response = HttpResponse { status: status.expect("invalid status line"), headers, body: body.to_owned() };
    if response.header("transfer-encoding") == Some("chunked") {
        response.body = dechunk(body);
    }
    response
}

fn dechunk(mut rest: &str) -> String {
    let mut body = String::new();
    while let Some((size, after)) = rest.split_once("\r\n") {
        let size = usize::from_str_radix(size, 16).expect("invalid chunk size");
        if size == 0 {
            break;
        }
        body += &after[..size];
        rest = after[size..].strip_prefix("\r\n").expect("missing CRLF after a chunk");
    }
    body
}
