//! The HTTP request that opens a WebSocket: any path, version 13, no extension, no sub-protocol.

use super::forwarded::Forwarded;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use std::sync::Arc;
use tungstenite::handshake::derive_accept_key;
use wukong_proto::Spoken;
use wukong_util::access::Origins;

/// Bytes of a request: beyond it the request is refused. More than other strangers may send: browsers add all cookies of the site, and
/// others allow them 8 KiB, too.
const REQUEST_MAX: usize = 8 * 1024;
const HEADERS_MAX: usize = 64;

/// A request that is still arriving.
#[derive(Debug, Default)]
pub struct Handshake {
    received: Vec<u8>,
    /// The web pages that may open a WebSocket; none listed: all.
    origins: Arc<Origins>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Progress {
    More,
    Accepted(Accepted),
    /// Answer and close.
    Refused(Refusal),
}

#[derive(Debug, PartialEq, Eq)]
pub struct Refusal {
    pub response: String,
    /// The same in a few words, for the log.
    pub why: &'static str,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Accepted {
    pub response: String,
    /// Frames that came in one piece with the request.
    pub rest: Vec<u8>,
    /// Where the client is, as proxies in front of us say.
    pub forwarded: Forwarded,
}

impl Handshake {
    #[must_use]
    pub fn new(origins: Arc<Origins>) -> Self {
        Self { received: Vec::new(), origins }
    }

    pub fn feed(&mut self, bytes: &[u8]) -> Progress {
        // Only a request may be long; what follows it is bounded by one read.
        let before = self.received.len();
        self.received.extend_from_slice(bytes);
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut request = httparse::Request::new(&mut headers);
        match request.parse(&self.received) {
            Ok(httparse::Status::Complete(used)) if used <= REQUEST_MAX => {
                match allowed(&request, &self.origins).and_then(|()| accept(&request)) {
                    Ok(response) => {
                        let rest = self.received[used..].to_vec();
                        Progress::Accepted(Accepted { response, rest, forwarded: Forwarded::read(&request) })
                    }
                    Err(refusal) => Progress::Refused(refusal),
                }
            }
            Ok(httparse::Status::Partial) if before + bytes.len() <= REQUEST_MAX => Progress::More,
            Ok(_) | Err(httparse::Error::TooManyHeaders) => Progress::Refused(refuse(
                "431 Request Header Fields Too Large",
                "",
                "the request head is longer than 8 KiB",
            )),
            Err(_) => {
                let why = match Spoken::of(&self.received) {
                    Spoken::Tls => Spoken::Tls.says(),
                    _ => "this is not an HTTP request",
                };
                Progress::Refused(refuse("400 Bad Request", "", why))
            }
        }
    }
}

/// Browsers name the page in whose name they ask; who says nothing is no page.
fn allowed(request: &httparse::Request<'_, '_>, origins: &Origins) -> Result<(), Refusal> {
    let mut pages = request.headers.iter().filter(|h| h.name.eq_ignore_ascii_case("origin"));
    let listed = |h: &httparse::Header<'_>| std::str::from_utf8(h.value).is_ok_and(|page| origins.list(page.trim()));
    if origins.0.is_empty() || pages.all(listed) {
        return Ok(());
    }
    let why = "pages of this origin may not open a WebSocket here: --allowed-origins names those that may";
    Err(refuse("403 Forbidden", "", why))
}

fn accept(request: &httparse::Request<'_, '_>) -> Result<String, Refusal> {
    if request.method != Some("GET") || request.version != Some(1) {
        return Err(refuse("400 Bad Request", "", "a WebSocket is opened with a GET request of HTTP/1.1"));
    }
    if !has_token(request, "upgrade", "websocket") || !has_token(request, "connection", "upgrade") {
        let why = "this port speaks WebSocket; the HTTP API is on a port of its own (5001 unless configured)";
        return Err(refuse("426 Upgrade Required", "Upgrade: websocket\r\n", why));
    }
    if header(request, "sec-websocket-version") != Some("13") {
        let why = "only version 13 of the WebSocket protocol is spoken here";
        return Err(refuse("426 Upgrade Required", "Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\n", why));
    }
    let key = header(request, "sec-websocket-key").unwrap_or_default();
    if STANDARD.decode(key).is_ok_and(|k| k.len() == 16) {
        let answer = derive_accept_key(key.as_bytes());
        let response = format!(
            "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Accept: {answer}\r\n\r\n"
        );
        Ok(response)
    } else {
        Err(refuse("400 Bad Request", "", "Sec-WebSocket-Key must be the base64 of 16 bytes"))
    }
}

fn refuse(status: &str, headers: &str, why: &'static str) -> Refusal {
    let length = why.len() + 1;
    let response = format!(
        "HTTP/1.1 {status}\r\n{headers}Connection: close\r\nContent-Type: text/plain; charset=utf-8\r\nContent-Length: {length}\r\n\r\n{why}\n"
    );
    Refusal { response, why }
}

fn headers<'r>(request: &'r httparse::Request<'_, '_>, name: &str) -> impl Iterator<Item = &'r str> {
    request
        .headers
        .iter()
        .filter(move |h| h.name.eq_ignore_ascii_case(name))
        .filter_map(|h| std::str::from_utf8(h.value).ok())
        .map(str::trim)
}

fn header<'r>(request: &'r httparse::Request<'_, '_>, name: &str) -> Option<&'r str> {
    headers(request, name).next()
}

fn has_token(request: &httparse::Request<'_, '_>, name: &str, token: &str) -> bool {
    headers(request, name).flat_map(|v| v.split(',')).any(|t| t.trim().eq_ignore_ascii_case(token))
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: &str = "GET /any?path=1 HTTP/1.1\r\nHost: x\r\nUpgrade: WebSocket\r\nConnection: keep-alive, Upgrade\r\n\
        Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\
        Sec-WebSocket-Extensions: permessage-deflate\r\n";

    fn whole(text: &str) -> Progress {
        Handshake::default().feed(text.as_bytes())
    }

    fn status(text: &str) -> String {
        match whole(text) {
            Progress::Refused(refusal) => refusal.response.split(' ').nth(1).unwrap().to_owned(),
            other => format!("{other:?}"),
        }
    }

    #[test]
    fn the_example_of_the_rfc_is_answered_and_what_follows_is_kept() {
        let Progress::Accepted(a) = whole(&format!("{GOOD}\r\nframes")) else { panic!("refused") };
        assert!(a.response.contains("Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n"));
        assert!(!a.response.contains("Extensions") && !a.response.contains("Sec-WebSocket-Protocol"));
        assert_eq!((a.rest.as_slice(), a.forwarded), (&b"frames"[..], Forwarded::default()));
    }

    #[test]
    fn a_request_may_arrive_byte_by_byte() {
        let mut handshake = Handshake::default();
        let bytes = format!("{GOOD}\r\n");
        let (last, front) = bytes.as_bytes().split_last().unwrap();
        for byte in front {
            assert_eq!(handshake.feed(&[*byte]), Progress::More);
        }
        assert!(matches!(handshake.feed(&[*last]), Progress::Accepted(_)));
    }

    #[test]
    fn only_listed_pages_may_when_there_is_a_list() {
        let listed = Arc::new(Origins(vec!["https://chat.example.com".parse().unwrap()]));
        let chat = "Origin: https://chat.example.com\r\n";
        let two = format!("{chat}Origin: https://evil.example\r\n");
        for (headers, any, some) in [
            ("", true, true),
            (chat, true, true),
            ("origin: HTTPS://chat.example.com:443\r\n", true, true),
            ("Origin: https://evil.example\r\n", true, false),
            ("Origin: null\r\n", true, false),
            ("Origin: \r\n", true, false),
            ("Origin: \u{e9}\r\n", true, false),
            (&two, true, false),
        ] {
            for (origins, expected) in [(Arc::default(), any), (listed.clone(), some)] {
                let progress = Handshake::new(origins).feed(format!("{GOOD}{headers}\r\n").as_bytes());
                let refused =
                    matches!(&progress, Progress::Refused(told) if told.response.starts_with("HTTP/1.1 403 "));
                assert_eq!((matches!(progress, Progress::Accepted(_)), refused), (expected, !expected), "{headers}");
            }
        }
    }

    #[test]
    fn everything_else_is_told_what_is_wrong() {
        assert_eq!(status("GET / HTTP/1.1\r\nHost: x\r\n\r\n"), "426");
        assert_eq!(status(&format!("{}\r\n", GOOD.replace("Version: 13", "Version: 8"))), "426");
        assert_eq!(status(&format!("{}\r\n", GOOD.replace("GET", "POST"))), "400");
        assert_eq!(status(&format!("{}\r\n", GOOD.replace("dGhlIHNhbXBsZSBub25jZQ==", "short"))), "400");
        assert_eq!(status("\x10\x4a\x05nonsense\r\n\r\n"), "400");
        assert_eq!(status(&format!("{GOOD}X-Long: {}\r\n\r\n", "x".repeat(REQUEST_MAX))), "431");
        let mut slow = Handshake::default();
        let filler = format!("{GOOD}X-Long: {}", "x".repeat(REQUEST_MAX));
        assert!(matches!(slow.feed(filler.as_bytes()), Progress::Refused(_)));
    }
}
