//! Parses the HTTP and gRPC addresses of backends from the configuration, and masks the secrets in them for display.

use super::InvalidSetting;
use percent_encoding::percent_decode_str;
use std::fmt;
use tonic::codegen::http::Uri;
use wukong_util::access::Host;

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
    /// Fails if `text` is not such a URL.
    pub fn http(text: &str) -> Result<Self, InvalidSetting> {
        Self::parse(text.trim(), Protocol::Http, mask_url(text)).ok_or(InvalidSetting::HttpAddress)
    }

    /// Parses a gRPC address: `host:port`, or `https://host:port` for TLS. An empty host means `localhost`.
    ///
    /// # Errors
    /// Fails if `text` has another form.
    pub fn grpc(text: &str) -> Result<Self, InvalidSetting> {
        let (scheme, rest) = text.trim().split_once("://").unwrap_or(("http", text.trim()));
        let host = if rest.starts_with(':') { "localhost" } else { "" };
        let authority = format!("{host}{}", rest.trim_end_matches('/'));
        let is_valid = Host::parse_with_port(&authority).is_some_and(|(_, port)| port.is_some() || scheme == "https");
        Self::parse(&format!("{scheme}://{authority}/"), Protocol::Grpc, format!("{text} (gRPC)"))
            .filter(|_| is_valid)
            .ok_or(InvalidSetting::GrpcAddress)
    }

    fn parse(text: &str, protocol: Protocol, display_text: String) -> Option<Self> {
        let parsed: Uri = text.parse().ok()?;
        let scheme = parsed.scheme_str().filter(|scheme| matches!(*scheme, "http" | "https"))?;
        let authority = parsed.authority()?.as_str();
        let (user_info, host_port) =
            authority.rsplit_once('@').map_or((None, authority), |(user_info, host_port)| (Some(user_info), host_port));
        let credentials = user_info
            .map(|user_info| percent_decode_str(user_info).chain((!user_info.contains(':')).then_some(b':')).collect());
        let url = format!("{scheme}://{host_port}{}", parsed.path_and_query()?);
        // The HTTP client has a stricter parser. If it rejected the URL, every call would fail.
        let uri = reqwest::Url::parse(&url).ok().and(url.parse::<Uri>().ok())?;
        Some(Self { protocol, uri, credentials, host: Host::parse_with_port(host_port)?.0, display_text })
    }

    pub(super) fn has_tls(&self) -> bool {
        self.uri.scheme_str() == Some("https")
    }

    /// Returns `true` if calls leave this host without TLS, so that an eavesdropper on the network can read them.
    #[must_use]
    pub fn is_remote_plaintext(&self) -> bool {
        !self.has_tls() && !self.host.is_loopback()
    }

    /// Returns the URL for a call over HTTP. `event` becomes the `event` query parameter, and replaces a
    /// parameter of that name in the configured URL.
    pub(crate) fn url_for_event(&self, event: Option<&str>) -> String {
        let url = self.uri.to_string();
        let Some(event) = event else { return url };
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_keeps_percent_sign_without_two_hex_digits() {
        let address = Address::http("http://ann:a%+1%2%41%25@backend/").unwrap();
        assert_eq!(address.credentials.unwrap(), b"ann:a%+1%2A%");
    }

    #[test]
    fn address_that_client_cannot_call_is_rejected() {
        assert!(Address::http("http://10.0.0.255/").is_ok() && Address::grpc("10.0.0.255:6979").is_ok());
        assert!(Address::http("http://10.0.0.256/").is_err() && Address::grpc("10.0.0.256:6979").is_err());
    }
}
