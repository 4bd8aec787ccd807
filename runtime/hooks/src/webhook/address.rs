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
    display_text: String,
}

impl Address {
    /// A URL, which may have a user, a password and a query.
    ///
    /// # Errors
    /// It is none of HTTP.
    pub fn http(text: &str) -> Result<Self, &'static str> {
        let error = "give a URL like http://backend:8080/webhook or https://user:password@example.com/webhook";
        Self::parse(text.trim(), Protocol::Http, mask_url(text)).ok_or(error)
    }

    /// `host:port`, with `https://` in front for TLS.
    ///
    /// # Errors
    /// It is something else.
    pub fn grpc(text: &str) -> Result<Self, &'static str> {
        let (scheme, rest) = text.trim().split_once("://").unwrap_or(("http", text.trim()));
        let host = if rest.starts_with(':') { "localhost" } else { "" };
        let authority = format!("{host}{}", rest.trim_end_matches('/'));
        let is_valid = Host::parse_with_port(&authority).is_some_and(|(_, port)| port.is_some() || scheme == "https");
        Self::parse(&format!("{scheme}://{authority}{GRPC_METHOD}"), Protocol::Grpc, format!("{text} (gRPC)"))
            .filter(|_| is_valid)
            .ok_or("give a host and a port like backend:6979, or https://backend:6979 for TLS")
    }

    fn parse(text: &str, protocol: Protocol, display_text: String) -> Option<Self> {
        let parsed: Uri = text.parse().ok()?;
        let scheme = parsed.scheme_str().filter(|scheme| matches!(*scheme, "http" | "https"))?;
        let authority = parsed.authority()?.as_str();
        let (user_info, host_port) =
            authority.rsplit_once('@').map_or((None, authority), |(user_info, host_port)| (Some(user_info), host_port));
        let credentials = user_info.map(|user_info| {
            percent_decode(&if user_info.contains(':') { user_info.into() } else { format!("{user_info}:") })
        });
        let uri = format!("{scheme}://{host_port}{}", parsed.path_and_query()?).parse().ok()?;
        Some(Self { protocol, uri, credentials, host: Host::parse_with_port(host_port)?.0, display_text })
    }

    pub(super) fn has_tls(&self) -> bool {
        self.uri.scheme_str() == Some("https")
    }

    /// Whoever listens on the network can read the calls.
    pub(super) fn is_remote_plaintext(&self) -> bool {
        !self.has_tls() && !self.host.is_loopback()
    }

    /// Where a call of this event goes.
    pub(super) fn url_for_event(&self, event: Option<&str>) -> String {
        let url = self.uri.to_string();
        let Some(event) = event.filter(|_| self.protocol == Protocol::Http) else { return url };
        let (base, query) = url.split_once('?').unwrap_or((&url, ""));
        let other_params = query.split('&').filter(|pair| !matches!(pair.split('=').next(), Some("" | "event")));
        format!("{base}?{}event={event}", other_params.flat_map(|pair| [pair, "&"]).collect::<String>())
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.display_text)
    }
}

impl fmt::Debug for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.display_text)
    }
}

/// What was given as a URL, valid or not, with `***` for its user, password and query.
#[must_use]
pub fn mask_url(url: &str) -> String {
    let (scheme, rest) =
        url.split_at(url.find("://").filter(|at| !url[..*at].contains(['@', '?'])).map_or(0, |at| at + 3));
    let (user_info, rest) = match rest.rsplit_once('@') {
        // A `?` in the password, or an `@` in the query: either side may be the secret.
        Some((before, _)) if before.contains('?') => return format!("{scheme}***"),
        Some((_, rest)) => ("***@", rest),
        None => ("", rest),
    };
    let (base, query) = rest.split_once('?').map_or((rest, ""), |(base, _)| (base, "?***"));
    format!("{scheme}{user_info}{base}{query}")
}

/// Undoes percent-encoding. A `%` without two digits stands for itself.
pub(super) fn percent_decode(text: &str) -> Vec<u8> {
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
