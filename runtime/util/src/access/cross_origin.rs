//! Whether a request may be the work of a web page that a stranger made.
//!
//! A browser sends requests to this machine and to its network for any page that it shows. Without a manager token nothing else would
//! keep such a page from reading and sending messages. Two signs tell it from a back end: the browser names the page's origin, and,
//! where a stranger's own name was pointed at this server to make both one site, the server is called by that name.

use super::{Host, Origin, Origins};
use std::fmt;

/// Bytes of a stranger's text that are repeated.
const ECHO_CHARS_MAX: usize = 100;

/// Stands for a header that is no text: it is no host, and no origin.
pub const INVALID_HEADER: &str = "?";

/// What a request says of where it comes from.
#[derive(Clone, Debug, Default)]
pub struct OriginHeaders<'a> {
    /// How the server was called: `Host`, and the authority of an absolute URI.
    pub hosts: Vec<&'a str>,
    /// `Origin`; browsers send it with everything but plain GETs.
    pub origins: Vec<&'a str>,
    /// `Sec-Fetch-Site: cross-site`, which browsers also send with images and forms.
    pub cross_site: bool,
}

/// Who is served while there is no manager token.
#[derive(Clone, Debug, Default)]
pub struct CrossOriginPolicy {
    pub origins: Origins,
    /// Names that belong to this server.
    pub hosts: Vec<Host>,
}

/// Why a request is refused. `Display` says what to set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CrossOriginError {
    /// The server was called by a name that may be anybody's.
    Host(String),
    /// A page of another origin.
    Origin(String),
    /// A page that does not say which.
    OpaqueOrigin,
}

impl CrossOriginPolicy {
    /// # Errors
    /// The request may come from a stranger's page.
    pub fn check(&self, headers: &OriginHeaders<'_>) -> Result<(), CrossOriginError> {
        let mut hosts = Vec::with_capacity(1);
        // An empty name is none: clients without one must say so (RFC 9112, 3.2), and browsers always have one.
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

impl fmt::Display for CrossOriginError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Host(name) => write!(
                f,
                "while there is no manager token, this server does not answer to the name {name:?}, which a stranger could own: call \
                 it by its address, name it with --allowed-hosts, or set --manager-token"
            ),
            Self::Origin(origin) => write!(
                f,
                "while there is no manager token, pages of {origin} may not use this API: if they are yours, set --allowed-origins \
                 {origin}, or set --manager-token"
            ),
            Self::OpaqueOrigin => f.write_str(
                "while there is no manager token, web pages of other sites may not use this API: set --manager-token, or \
                 --allowed-origins for pages that say where they are from",
            ),
        }
    }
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
            // The stranger's name points here: both names are the same.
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
        assert_eq!(policy.check(&local), Ok(()), "localhost and 127.0.0.1 are two sites, and one machine");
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
            panic!("served")
        };
        assert_eq!(message.len(), ECHO_CHARS_MAX);
    }
}
