//! Parses the HTTP and gRPC addresses of backends from the configuration, and masks the secrets in them for display.

use hyper::Uri;
use std::fmt;
use wukong_util::access::Host;

/// The path of the only method of upstream's gRPC service (webhooks-and-config 1.4).
const GRPC_METHOD: &str = "/wkhook.WebhookService/SendWebhook";

/// The protocol used to call a backend.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Http,
    Grpc,
}

/// The address of a backend. `Display` and `Debug` mask the user name, password and query string.
#[derive(Clone)]
pub struct Address {
    pub(super) protocol: Protocol,
    /// The URL without the user and password.
    pub(super) uri: Uri,
    /// The percent-decoded `user:password`, or `None` if the URL has no credentials.
    pub(super) credentials: Option<Vec<u8>>,
    host: Host,
    display_text: String,
}

impl Address {
    /// Parses an HTTP or HTTPS URL, which may contain a user, a password and a query.
    ///
    /// # Errors
    /// Returns a usage hint if `text` is not such a URL.
    pub fn http(text: &str) -> Result<Self, &'static str> {
        let error = "expected a URL like http://backend:8080/webhook or https://user:password@example.com/webhook";
        Self::parse(text.trim(), Protocol::Http, mask_url(text)).ok_or(error)
    }

    /// Parses a gRPC address: `host:port`, or `https://host:port` for TLS. An empty host means `localhost`.
    ///
    /// # Errors
    /// Returns a usage hint if `text` has another form.
    pub fn grpc(text: &str) -> Result<Self, &'static str> {
        let (scheme, rest) = text.trim().split_once("://").unwrap_or(("http", text.trim()));
        let host = if rest.starts_with(':') { "localhost" } else { "" };
        let authority = format!("{host}{}", rest.trim_end_matches('/'));
        let is_valid = Host::parse_with_port(&authority).is_some_and(|(_, port)| port.is_some() || scheme == "https");
        Self::parse(&format!("{scheme}://{authority}{GRPC_METHOD}"), Protocol::Grpc, format!("{text} (gRPC)"))
            .filter(|_| is_valid)
            .ok_or("expected a host and a port like backend:6979, or https://backend:6979 for TLS")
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

    /// Returns `true` if calls leave this host without TLS, so that an eavesdropper on the network can read them.
    pub(super) fn is_remote_plaintext(&self) -> bool {
        !self.has_tls() && !self.host.is_loopback()
    }

    /// Returns the URL for a call. For an HTTP address, `event` becomes the `event` query parameter, and replaces a
    /// parameter of that name in the configured URL.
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

/// Replaces the user, password and query of a URL with `***`. The URL does not have to be valid.
#[must_use]
pub fn mask_url(url: &str) -> String {
    let (scheme, rest) =
        url.split_at(url.find("://").filter(|at| !url[..*at].contains(['@', '?'])).map_or(0, |at| at + 3));
    let (user_info, rest) = match rest.rsplit_once('@') {
        // Either the password contains `?` or the query contains `@`. Both sides may be secret, so mask everything.
        Some((before, _)) if before.contains('?') => return format!("{scheme}***"),
        Some((_, rest)) => ("***@", rest),
        None => ("", rest),
    };
    let (base, query) = rest.split_once('?').map_or((rest, ""), |(base, _)| (base, "?***"));
    format!("{scheme}{user_info}{base}{query}")
}

/// Decodes percent-encoding. A `%` that is not followed by two hex digits is kept unchanged.
pub(super) fn percent_decode(text: &str) -> Vec<u8> {
    percent_encoding::percent_decode_str(text).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_keeps_percent_sign_without_two_hex_digits() {
        let address = Address::http("http://ann:a%+1%2%41%25@backend/").unwrap();
        assert_eq!(address.credentials.unwrap(), b"ann:a%+1%2A%");
    }
}
