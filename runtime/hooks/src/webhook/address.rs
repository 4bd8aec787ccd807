//! Where a receiver is, as operators write it.

use hyper::Uri;
use std::fmt;
use wukong_util::access::Host;

/// The one method of the reference's service (webhooks-and-config 1.4).
const GRPC_METHOD: &str = "/wkhook.WebhookService/SendWebhook";

/// How a receiver is spoken to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Http,
    Grpc,
}

/// A receiver's address. `Display` and `Debug` leave out what may be secret.
#[derive(Clone)]
pub struct Address {
    pub(super) protocol: Protocol,
    /// Without user and password.
    pub(super) uri: Uri,
    /// `user:password`, decoded.
    pub(super) credentials: Option<Vec<u8>>,
    host: Host,
    shown: String,
}

impl Address {
    /// A URL, which may have a user, a password and a query.
    ///
    /// # Errors
    /// It is none of HTTP.
    pub fn http(text: &str) -> Result<Self, &'static str> {
        let wrong = "give a URL like http://backend:8080/webhook or https://user:password@example.com/webhook";
        Self::read(text.trim(), Protocol::Http, masked(text)).ok_or(wrong)
    }

    /// `host:port`, with `https://` in front for TLS.
    ///
    /// # Errors
    /// It is something else.
    pub fn grpc(text: &str) -> Result<Self, &'static str> {
        let (scheme, rest) = text.trim().split_once("://").unwrap_or(("http", text.trim()));
        let host = if rest.starts_with(':') { "localhost" } else { "" };
        let authority = format!("{host}{}", rest.trim_end_matches('/'));
        let whole = Host::with_port(&authority).is_some_and(|(_, port)| port.is_some() || scheme == "https");
        Self::read(&format!("{scheme}://{authority}{GRPC_METHOD}"), Protocol::Grpc, format!("{text} (gRPC)"))
            .filter(|_| whole)
            .ok_or("give a host and a port like backend:6979, or https://backend:6979 for TLS")
    }

    fn read(text: &str, protocol: Protocol, shown: String) -> Option<Self> {
        let given: Uri = text.parse().ok()?;
        let scheme = given.scheme_str().filter(|scheme| matches!(*scheme, "http" | "https"))?;
        let authority = given.authority()?.as_str();
        let (user, place) = authority.rsplit_once('@').map_or((None, authority), |(user, place)| (Some(user), place));
        let credentials = user.map(|user| unescape(&if user.contains(':') { user.into() } else { format!("{user}:") }));
        let uri = format!("{scheme}://{place}{}", given.path_and_query()?).parse().ok()?;
        Some(Self { protocol, uri, credentials, host: Host::with_port(place)?.0, shown })
    }

    pub(super) fn has_tls(&self) -> bool {
        self.uri.scheme_str() == Some("https")
    }

    /// Whoever listens on the network can read the calls.
    pub(super) fn is_exposed(&self) -> bool {
        !self.has_tls() && !self.host.is_loopback()
    }

    /// Where a call of this event goes.
    pub(super) fn target(&self, event: Option<&str>) -> String {
        let whole = self.uri.to_string();
        let Some(event) = event.filter(|_| self.protocol == Protocol::Http) else { return whole };
        let (base, query) = whole.split_once('?').unwrap_or((&whole, ""));
        let others = query.split('&').filter(|pair| !matches!(pair.split('=').next(), Some("" | "event")));
        format!("{base}?{}event={event}", others.flat_map(|pair| [pair, "&"]).collect::<String>())
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.shown)
    }
}

impl fmt::Debug for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.shown)
    }
}

/// What was given as a URL, valid or not, with `***` for its user, password and query.
#[must_use]
pub fn masked(url: &str) -> String {
    let (scheme, rest) =
        url.split_at(url.find("://").filter(|at| !url[..*at].contains(['@', '?'])).map_or(0, |at| at + 3));
    let (user, rest) = match rest.rsplit_once('@') {
        // A `?` in the password, or an `@` in the query: either side may be the secret.
        Some((before, _)) if before.contains('?') => return format!("{scheme}***"),
        Some((_, rest)) => ("***@", rest),
        None => ("", rest),
    };
    let (place, query) = rest.split_once('?').map_or((rest, ""), |(place, _)| (place, "?***"));
    format!("{scheme}{user}{place}{query}")
}

/// Undoes percent-encoding. A `%` without two digits stands for itself.
pub(super) fn unescape(text: &str) -> Vec<u8> {
    let mut parts = text.split('%');
    let mut bytes = Vec::from(parts.next().unwrap_or_default());
    for part in parts {
        let escaped = part.split_at_checked(2).and_then(|(hex, rest)| Some((u8::from_str_radix(hex, 16).ok()?, rest)));
        let (byte, rest) = escaped.unwrap_or((b'%', part));
        bytes.push(byte);
        bytes.extend_from_slice(rest.as_bytes());
    }
    bytes
}
