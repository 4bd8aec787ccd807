//! Handles the HTTP upgrade request that opens a WebSocket.
//!
//! Any path is accepted. The protocol version must be 13. No extension or subprotocol is negotiated.

use super::forwarded::Forwarded;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use std::sync::Arc;
use tungstenite::handshake::derive_accept_key;
use wukong_proto::ForeignProtocol;
use wukong_util::access::Origins;

/// Maximum size of an upgrade request in bytes. This is more than an unauthenticated client may otherwise send, because
/// browsers add all cookies of the site to the request. 8 KiB is also a common limit in other HTTP servers.
const REQUEST_BYTES_MAX: usize = 8 * 1024;
const HEADERS_MAX: usize = 64;

/// Buffers and validates a WebSocket upgrade request.
#[derive(Debug, Default)]
pub struct Handshake {
    received: Vec<u8>,
    /// The browser origins that may open a WebSocket. An empty list allows all origins.
    origins: Arc<Origins>,
}

/// The result of [`Handshake::feed`].
#[derive(Debug, PartialEq, Eq)]
pub enum HandshakeProgress {
    /// The request is incomplete.
    NeedMore,
    /// The request is valid, and the connection is now a WebSocket.
    Accepted(AcceptedUpgrade),
    /// The request is rejected. The caller must send the response and close the connection.
    Refused(Refusal),
}

/// A rejected upgrade request.
#[derive(Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The complete HTTP error response.
    pub response: String,
    /// A short reason for the log. It is also the body of the response.
    pub reason: &'static str,
}

/// An accepted upgrade request.
#[derive(Debug, PartialEq, Eq)]
pub struct AcceptedUpgrade {
    /// The complete `101 Switching Protocols` response to send.
    pub response: String,
    /// The bytes that were received after the request. They are the start of the first WebSocket frames.
    pub rest: Vec<u8>,
    /// The request's forwarding headers, from which the client's address is determined.
    pub forwarded: Forwarded,
}

impl Handshake {
    /// Creates a handshake that accepts browser requests only from `origins`. An empty list allows all origins.
    #[must_use]
    pub fn new(origins: Arc<Origins>) -> Self {
        Self { received: Vec::new(), origins }
    }

    /// Returns the HTTP response of a node that accepts no clients.
    #[must_use]
    pub fn unavailable_response() -> String {
        refuse("503 Service Unavailable", "", "this node accepts no clients; connect to another node").response
    }

    /// Appends received bytes, and validates the request once it is complete.
    pub fn feed(&mut self, bytes: &[u8]) -> HandshakeProgress {
        // The size limit applies only to the request, not to WebSocket frames that follow it. Those frames need no
        // limit here: they can only come from `bytes`, which is a single socket read.
        let before = self.received.len();
        self.received.extend_from_slice(bytes);
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut request = httparse::Request::new(&mut headers);
        match request.parse(&self.received) {
            Ok(httparse::Status::Complete(request_len)) if request_len <= REQUEST_BYTES_MAX => {
                match check_origin(&request, &self.origins).and_then(|()| accept(&request)) {
                    Ok(response) => {
                        let rest = self.received[request_len..].to_vec();
                        HandshakeProgress::Accepted(AcceptedUpgrade {
                            response,
                            rest,
                            forwarded: Forwarded::from_request(&request),
                        })
                    }
                    Err(refusal) => HandshakeProgress::Refused(refusal),
                }
            }
            Ok(httparse::Status::Partial) if before + bytes.len() <= REQUEST_BYTES_MAX => HandshakeProgress::NeedMore,
            Ok(_) | Err(httparse::Error::TooManyHeaders) => HandshakeProgress::Refused(refuse(
                "431 Request Header Fields Too Large",
                "",
                "the request headers are larger than 8 KiB",
            )),
            Err(_) => {
                let reason = match ForeignProtocol::guess(&self.received) {
                    ForeignProtocol::Tls => ForeignProtocol::Tls.description(),
                    _ => "this is not an HTTP request",
                };
                HandshakeProgress::Refused(refuse("400 Bad Request", "", reason))
            }
        }
    }
}

/// Checks the `Origin` headers against the allow list. A request without the header does not come from a browser, and
/// is allowed.
fn check_origin(request: &httparse::Request<'_, '_>, origins: &Origins) -> Result<(), Refusal> {
    let mut origin_headers = request.headers.iter().filter(|h| h.name.eq_ignore_ascii_case("origin"));
    let is_allowed =
        |h: &httparse::Header<'_>| std::str::from_utf8(h.value).is_ok_and(|origin| origins.allows(origin.trim()));
    if origins.0.is_empty() || origin_headers.all(is_allowed) {
        return Ok(());
    }
    let reason = "this origin is not allowed to open a WebSocket; add it to --allowed-origins";
    Err(refuse("403 Forbidden", "", reason))
}

/// Validates the upgrade request (RFC 6455, section 4.2.1) and returns the `101` response.
fn accept(request: &httparse::Request<'_, '_>) -> Result<String, Refusal> {
    if request.method != Some("GET") || request.version != Some(1) {
        return Err(refuse("400 Bad Request", "", "a WebSocket upgrade must be an HTTP/1.1 GET request"));
    }
    if !has_token(request, "upgrade", "websocket") || !has_token(request, "connection", "upgrade") {
        let reason = "this port only accepts WebSocket connections; the HTTP API has its own port (5001 by default)";
        return Err(refuse("426 Upgrade Required", "Upgrade: websocket\r\n", reason));
    }
    if header(request, "sec-websocket-version") != Some("13") {
        let reason = "only version 13 of the WebSocket protocol is supported";
        return Err(refuse("426 Upgrade Required", "Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\n", reason));
    }
    let key = header(request, "sec-websocket-key").unwrap_or_default();
    if STANDARD.decode(key).is_ok_and(|k| k.len() == 16) {
        let accept_key = derive_accept_key(key.as_bytes());
        let response = format!(
            "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Accept: \
             {accept_key}\r\n\r\n"
        );
        Ok(response)
    } else {
        Err(refuse("400 Bad Request", "", "Sec-WebSocket-Key must be 16 bytes encoded as base64"))
    }
}

/// Builds an HTTP error response with `reason` as its body. `headers` holds additional header lines, each ending in
/// CRLF.
fn refuse(status: &str, headers: &str, reason: &'static str) -> Refusal {
    let length = reason.len() + 1;
    let response = format!(
        "HTTP/1.1 {status}\r\n{headers}Connection: close\r\nContent-Type: text/plain; charset=utf-8\r\n\
         Content-Length: {length}\r\n\r\n{reason}\n"
    );
    Refusal { response, reason }
}

fn header_values<'r>(request: &'r httparse::Request<'_, '_>, name: &str) -> impl Iterator<Item = &'r str> {
    request
        .headers
        .iter()
        .filter(move |h| h.name.eq_ignore_ascii_case(name))
        .filter_map(|h| std::str::from_utf8(h.value).ok())
        .map(str::trim)
}

fn header<'r>(request: &'r httparse::Request<'_, '_>, name: &str) -> Option<&'r str> {
    header_values(request, name).next()
}

/// Returns `true` if a header called `name` has `token` among its comma-separated values, ignoring case.
fn has_token(request: &httparse::Request<'_, '_>, name: &str, token: &str) -> bool {
    header_values(request, name).flat_map(|v| v.split(',')).any(|t| t.trim().eq_ignore_ascii_case(token))
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALID_REQUEST: &str = "GET /any?path=1 HTTP/1.1\r\nHost: x\r\nUpgrade: WebSocket\r\nConnection: keep-alive, \
        Upgrade\r\n\
        Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\
        Sec-WebSocket-Extensions: permessage-deflate\r\n";

    fn feed_all(text: &str) -> HandshakeProgress {
        Handshake::default().feed(text.as_bytes())
    }

    fn status(text: &str) -> String {
        match feed_all(text) {
            HandshakeProgress::Refused(refusal) => refusal.response.split(' ').nth(1).unwrap().to_owned(),
            other => format!("{other:?}"),
        }
    }

    #[test]
    fn rfc_example_is_accepted_and_trailing_bytes_are_kept() {
        let HandshakeProgress::Accepted(accepted) = feed_all(&format!("{VALID_REQUEST}\r\nframes")) else {
            panic!("the request was not accepted")
        };
        assert!(accepted.response.contains("Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n"));
        assert!(!accepted.response.contains("Extensions") && !accepted.response.contains("Sec-WebSocket-Protocol"));
        assert_eq!((accepted.rest.as_slice(), accepted.forwarded), (&b"frames"[..], Forwarded::default()));
    }

    #[test]
    fn request_can_arrive_byte_by_byte() {
        let mut handshake = Handshake::default();
        let bytes = format!("{VALID_REQUEST}\r\n");
        let (last, prefix) = bytes.as_bytes().split_last().unwrap();
        for byte in prefix {
            assert_eq!(handshake.feed(&[*byte]), HandshakeProgress::NeedMore);
        }
        assert!(matches!(handshake.feed(&[*last]), HandshakeProgress::Accepted(_)));
    }

    #[test]
    fn origin_allowlist_rejects_unlisted_origins() {
        let allowlist = Arc::new(Origins(vec!["https://chat.example.com".parse().unwrap()]));
        let chat = "Origin: https://chat.example.com\r\n";
        let two_origins = format!("{chat}Origin: https://evil.example\r\n");
        for (headers, without_list, with_list) in [
            ("", true, true),
            (chat, true, true),
            ("origin: HTTPS://chat.example.com:443\r\n", true, true),
            ("Origin: https://evil.example\r\n", true, false),
            ("Origin: null\r\n", true, false),
            ("Origin: \r\n", true, false),
            ("Origin: \u{e9}\r\n", true, false),
            (&two_origins, true, false),
        ] {
            for (origins, expected) in [(Arc::default(), without_list), (allowlist.clone(), with_list)] {
                let progress = Handshake::new(origins).feed(format!("{VALID_REQUEST}{headers}\r\n").as_bytes());
                let refused = matches!(
                    &progress,
                    HandshakeProgress::Refused(refusal) if refusal.response.starts_with("HTTP/1.1 403 ")
                );
                assert_eq!(
                    (matches!(progress, HandshakeProgress::Accepted(_)), refused),
                    (expected, !expected),
                    "{headers}"
                );
            }
        }
    }

    #[test]
    fn invalid_requests_get_matching_error_status() {
        assert_eq!(status("GET / HTTP/1.1\r\nHost: x\r\n\r\n"), "426");
        assert_eq!(status(&format!("{}\r\n", VALID_REQUEST.replace("Version: 13", "Version: 8"))), "426");
        assert_eq!(status(&format!("{}\r\n", VALID_REQUEST.replace("GET", "POST"))), "400");
        assert_eq!(status(&format!("{}\r\n", VALID_REQUEST.replace("dGhlIHNhbXBsZSBub25jZQ==", "short"))), "400");
        assert_eq!(status("\x10\x4a\x05nonsense\r\n\r\n"), "400");
        assert_eq!(status(&format!("{VALID_REQUEST}X-Long: {}\r\n\r\n", "x".repeat(REQUEST_BYTES_MAX))), "431");
        let mut slow = Handshake::default();
        let filler = format!("{VALID_REQUEST}X-Long: {}", "x".repeat(REQUEST_BYTES_MAX));
        assert!(matches!(slow.feed(filler.as_bytes()), HandshakeProgress::Refused(_)));
    }
}
