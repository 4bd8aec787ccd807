//! Protection of the HTTP API against cross-origin requests and DNS rebinding.
//!
//! Any web page can make a browser send requests to localhost and to the local network. If no manager token is
//! configured, only the checks in this module stop such a page from reading and sending messages. Three headers
//! distinguish a web page's request from a backend's request:
//!
//! - `Origin` contains the origin of the page. The browser sets it.
//! - `Sec-Fetch-Site` reveals cross-site requests for which the browser omits `Origin`.
//! - `Host` reveals DNS rebinding. In this attack, the attacker's domain resolves to this server, so the request looks
//!   same-origin. However, `Host` contains the attacker's domain.

use super::{Host, Origin, Origins};

/// Maximum number of characters of an untrusted header that an error message repeats.
const ECHO_CHARS_MAX: usize = 100;

/// Placeholder for a header value that is not valid text. It parses neither as a host nor as an origin.
pub const INVALID_HEADER: &str = "?";

/// The request headers that show where a request comes from.
#[derive(Clone, Debug, Default)]
pub struct OriginHeaders<'a> {
    /// The names by which the request addresses the server: the `Host` headers and the authority of an absolute URI.
    pub hosts: Vec<&'a str>,
    /// The `Origin` headers. Browsers send one with every request, except for some GET and HEAD requests, such as those
    /// that load an image.
    pub origins: Vec<&'a str>,
    /// Whether the request has `Sec-Fetch-Site: cross-site`. Browsers send this header even when they omit `Origin`,
    /// for example when they load an image from another site.
    pub cross_site: bool,
}

/// The origins and host names that may use the HTTP API when no manager token is configured.
#[derive(Clone, Debug, Default)]
pub struct CrossOriginPolicy {
    /// The allowed origins. Two kinds of origin are allowed even if they are not listed: loopback origins, and origins
    /// whose host equals the request's `Host`. Ports are ignored in that comparison.
    pub origins: Origins,
    /// The public DNS names that belong to this server. IP addresses and names that cannot be registered in public DNS
    /// are always allowed.
    pub hosts: Vec<Host>,
}

/// The reason why a request was rejected. The `Display` text says which flag to set.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CrossOriginError {
    /// The request addresses the server by an invalid name, or by a public DNS name that is not allowed. Holds the
    /// name.
    #[error(
        "host name {0:?} is not allowed without a manager token, to prevent DNS rebinding: connect by IP address, add \
         the name to --allowed-hosts, or set --manager-token"
    )]
    Host(String),
    /// The request comes from a web page whose origin is not allowed. Holds the origin.
    #[error(
        "origin {0} is not allowed without a manager token: if you trust it, set --allowed-origins {0}, or set \
         --manager-token"
    )]
    Origin(String),
    /// The request comes from a web page whose origin is missing, `null` or invalid.
    #[error(
        "cross-site requests without a valid Origin header are not allowed without a manager token: set \
         --manager-token, or send an Origin that is listed in --allowed-origins"
    )]
    OpaqueOrigin,
}

impl CrossOriginPolicy {
    /// Checks that a request comes from a backend or from an allowed web page.
    ///
    /// # Errors
    ///
    /// Returns an error if the request may come from an untrusted web page.
    pub fn check(&self, headers: &OriginHeaders<'_>) -> Result<(), CrossOriginError> {
        let mut hosts = Vec::with_capacity(1);
        // Ignore an empty host. Clients send one if the target has no authority (RFC 9112, 3.2), but browsers never do.
        for text in headers.hosts.iter().filter(|text| !text.is_empty()) {
            match Host::parse_with_port(text) {
                Some((host, _)) if !host.is_public_dns_name() || self.hosts.contains(&host) => hosts.push(host),
                _ => return Err(CrossOriginError::Host(truncate_for_error(text))),
            }
        }
        for text in &headers.origins {
            let is_allowed = |origin: &Origin| {
                let host = origin.host();
                host.is_loopback()
                    || self.origins.0.contains(origin)
                    || !hosts.is_empty() && hosts.iter().all(|h| h == host)
            };
            match Origin::parse(text) {
                Some(origin) if is_allowed(&origin) => {}
                Some(origin) => return Err(CrossOriginError::Origin(truncate_for_error(&origin.to_string()))),
                None => return Err(CrossOriginError::OpaqueOrigin),
            }
        }
        if headers.cross_site && headers.origins.is_empty() { Err(CrossOriginError::OpaqueOrigin) } else { Ok(()) }
    }
}

fn truncate_for_error(text: &str) -> String {
    text.chars().take(ECHO_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers<'a>(hosts: &[&'a str], origins: &[&'a str]) -> OriginHeaders<'a> {
        OriginHeaders { hosts: hosts.to_vec(), origins: origins.to_vec(), cross_site: false }
    }

    #[test]
    fn backends_and_allowed_origins_are_accepted() {
        let policy = CrossOriginPolicy {
            origins: Origins(vec!["https://admin.example.com".parse().unwrap()]),
            hosts: vec!["im.example.com".parse().unwrap()],
        };
        for (hosts, origins) in [
            (&["127.0.0.1:5001"][..], &[][..]),
            (&["wukongim:5001"], &[]),
            (&["im.example.com:5001"], &[]),
            (&[], &[]),
            (&[""], &[]),
            (&[], &["http://localhost:3000"]),
            (&["127.0.0.1:5001"], &["http://localhost:3000"]),
            (&["192.168.0.7:5001"], &["http://192.168.0.7:8080"]),
            (&["im.example.com"], &["https://im.example.com"]),
            (&["127.0.0.1:5001"], &["https://admin.example.com"]),
        ] {
            assert_eq!(policy.check(&headers(hosts, origins)), Ok(()), "{hosts:?} {origins:?}");
        }
    }

    #[test]
    fn cross_origin_and_dns_rebinding_requests_are_rejected() {
        let policy = CrossOriginPolicy::default();
        let host = |name: &str| CrossOriginError::Host(name.to_owned());
        let origin = |name: &str| CrossOriginError::Origin(name.to_owned());
        for (hosts, origins, expected) in [
            (&["127.0.0.1:5001"][..], &["https://evil.example"][..], origin("https://evil.example")),
            (&["127.0.0.1:5001"], &["null"], CrossOriginError::OpaqueOrigin),
            (&["127.0.0.1:5001"], &[""], CrossOriginError::OpaqueOrigin),
            (&["127.0.0.1:5001"], &["http://localhost", "https://evil.example"], origin("https://evil.example")),
            (&["127.0.0.1:5001"], &["http://localhost.evil.example"], origin("http://localhost.evil.example")),
            (&[], &["https://evil.example"], origin("https://evil.example")),
            // DNS rebinding: the attacker's domain resolves to this server, so the host matches the origin.
            (&["evil.example:5001"], &["http://evil.example:5001"], host("evil.example:5001")),
            (&["evil.example:5001"], &[], host("evil.example:5001")),
            (&["127.0.0.1", "evil.example"], &[], host("evil.example")),
            (&["a b"], &[], host("a b")),
            (&[INVALID_HEADER], &[], host(INVALID_HEADER)),
            (&["127.0.0.1"], &[INVALID_HEADER], CrossOriginError::OpaqueOrigin),
            (&[""], &["https://evil.example"], origin("https://evil.example")),
            (&["a", "b"], &["http://a"], origin("http://a")),
        ] {
            assert_eq!(policy.check(&headers(hosts, origins)), Err(expected), "{hosts:?} {origins:?}");
        }
        let image = OriginHeaders { cross_site: true, ..headers(&["127.0.0.1:5001"], &[]) };
        assert_eq!(policy.check(&image), Err(CrossOriginError::OpaqueOrigin));
        let local = OriginHeaders { cross_site: true, ..headers(&["127.0.0.1:5001"], &["http://localhost:3000"]) };
        assert_eq!(policy.check(&local), Ok(()), "a loopback origin must be allowed even if it is cross-site");
    }

    #[test]
    fn errors_name_flag_to_set() {
        for (error, expected) in [
            (CrossOriginError::Host("evil.example".into()), "--allowed-hosts"),
            (CrossOriginError::Origin("https://evil.example".into()), "--allowed-origins https://evil.example"),
            (CrossOriginError::OpaqueOrigin, "--allowed-origins"),
        ] {
            let message = error.to_string();
            assert!(message.contains(expected) && message.contains("--manager-token"), "{message}");
        }
        let long = "x.".repeat(5_000);
        let Err(CrossOriginError::Host(message)) = CrossOriginPolicy::default().check(&headers(&[&long], &[])) else {
            panic!("an overlong host name must be rejected")
        };
        assert_eq!(message.len(), ECHO_CHARS_MAX);
    }
}
