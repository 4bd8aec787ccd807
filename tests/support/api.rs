//! A blocking test client for the HTTP API. It returns raw responses, and can read all messages of a channel.

use super::{TIMEOUT, Victim};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use reqwest::blocking::Client;
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::LazyLock;
use wukong_client::{blocking, tls};

/// The client of [`Api::request`]. It keeps no connections, because tests restart servers on the same port.
static CLIENT: LazyLock<Client> = LazyLock::new(|| {
    let builder = Client::builder().tls_backend_preconfigured(tls::client_config(false).expect("no CA is needed"));
    let builder = builder.redirect(reqwest::redirect::Policy::none()).no_proxy().pool_max_idle_per_host(0);
    builder.timeout(TIMEOUT).build().expect("failed to build the HTTP client")
});

/// An HTTP response with its status, headers and body.
#[derive(Clone, Debug)]
pub struct HttpResponse {
    /// The status code, such as 200.
    pub status: u16,
    headers: Vec<(String, String)>,
    /// The body.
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
    /// Whether responses must match the OpenAPI document. That is not so on other ports, such as the console's.
    pub(super) validates: bool,
}

impl Api {
    /// Creates a client for the API at `addr` (`host:port`).
    #[must_use]
    pub fn new(addr: &str) -> Api {
        Api { addr: addr.to_owned(), http: blocking::Api::new(addr), victim: Victim::default(), validates: false }
    }

    /// Sends one request on a new connection and returns the response, whatever its status.
    ///
    /// # Panics
    /// Panics if there is no valid HTTP response, or if a response of the API contradicts the OpenAPI document.
    #[must_use]
    pub fn request(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> HttpResponse {
        let response = self.exchange(method, path, headers, body);
        if self.validates {
            let errors = super::openapi::contradictions(method, path, &response);
            assert!(errors.is_empty(), "{method} {path} contradicts the OpenAPI document: {errors:#?}\n{response:?}");
        }
        response
    }

    fn exchange(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> HttpResponse {
        let url = reqwest::Url::parse(&format!("http://{}{path}", self.addr)).expect("invalid URL");
        if !path.starts_with(url.path()) {
            // The client would normalize the path, for example by removing `..`, but the server must see it unchanged.
            let headers: String = headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
            let head = format!("{method} {path} HTTP/1.1\r\nHost: {}\r\nConnection: close\r\n{headers}", self.addr);
            return self.send_raw(&format!("{head}Content-Length: {}\r\n\r\n{body}", body.len()));
        }
        self.victim.step();
        let send = || {
            let request = CLIENT.request(method.parse().expect("invalid method"), url).header("connection", "close");
            let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
            let response = request.body(body.to_owned()).send()?;
            let text = |value: &[u8]| String::from_utf8(value.to_vec()).expect("invalid UTF-8");
            let headers = response.headers().iter().map(|(name, value)| (name.to_string(), text(value.as_bytes())));
            let (status, headers) = (response.status().as_u16(), headers.collect());
            reqwest::Result::Ok(HttpResponse { status, headers, body: text(&response.bytes()?) })
        };
        // The blocking client panics on a thread of an async runtime, and some tests are async.
        let response = std::thread::scope(|scope| scope.spawn(send).join()).expect("invalid request or response");
        response.unwrap_or_else(|e| panic!("{method} {path} failed: {e:?}"))
    }

    /// Sends `request` unchanged on a new connection, and reads until the server closes the connection. Use it only for
    /// requests that an HTTP client would not send. A chunked response body is not decoded.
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
            let headers = vec![("content-type".to_owned(), "application/json".to_owned())];
            let response = HttpResponse { status: 200, headers, body: page.to_string() };
            assert_eq!(super::openapi::contradictions("POST", "/channel/messagesync", &response), [""; 0]);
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
    HttpResponse { status: status.expect("invalid status line"), headers, body: body.to_owned() }
}
