//! Parsing and comparison of web origins. An origin is the scheme, host and port from which a browser loaded a page, as
//! sent in the `Origin` header.

use super::Host;
use super::InvalidRule;
use std::fmt;
use std::str::FromStr;

/// A normalized web origin, such as `https://chat.example.com`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    scheme: String,
    host: Host,
    /// The port, or `None` for the default port of the scheme.
    port: Option<u16>,
}

impl Origin {
    /// Parses the value of an `Origin` header.
    ///
    /// Returns `None` if the value is invalid or is the text `null`. Browsers send `null` for a page that has no origin
    /// of its own, such as a local file or a sandboxed frame.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (scheme, rest) = text.split_once("://")?;
        let is_scheme_char = |b: u8| b.is_ascii_alphanumeric() || b"+-.".contains(&b);
        if !scheme.starts_with(|c: char| c.is_ascii_alphabetic()) || !scheme.bytes().all(is_scheme_char) {
            return None;
        }
        let scheme = scheme.to_ascii_lowercase();
        let (host, port) = Host::parse_with_port(rest)?;
        let default_port = match scheme.as_str() {
            "http" | "ws" => Some(80),
            "https" | "wss" => Some(443),
            _ => None,
        };
        Some(Self { scheme, host, port: port.filter(|port| Some(*port) != default_port) })
    }

    /// Returns the host of the origin, without the port.
    #[must_use]
    pub fn host(&self) -> &Host {
        &self.host
    }
}

impl FromStr for Origin {
    type Err = InvalidRule;

    /// Parses an origin from the configuration. A trailing slash is accepted, because URLs copied from a browser have
    /// one.
    fn from_str(text: &str) -> Result<Self, InvalidRule> {
        let text = text.trim();
        let hint = match text {
            _ if text.contains('*') => "list each origin, or set --manager-token to protect the API from all pages",
            "null" => "any page can hide its origin as null; serve your page from its own host",
            _ if !text.contains("://") => "the scheme is missing; expected an origin such as https://chat.example.com",
            _ => "expected only a scheme, host and port, such as https://chat.example.com",
        };
        Self::parse(text.strip_suffix('/').unwrap_or(text)).ok_or_else(|| InvalidRule {
            text: text.to_owned(),
            kind: "origin",
            hint,
        })
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", self.scheme, self.host)?;
        self.port.map_or(Ok(()), |port| write!(f, ":{port}"))
    }
}

/// The list of allowed origins from the configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Origins(pub Vec<Origin>);

impl Origins {
    /// Returns `true` if the value of an `Origin` header is in the list.
    #[must_use]
    pub fn allows(&self, header: &str) -> bool {
        Origin::parse(header).is_some_and(|origin| self.0.contains(&origin))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origins_are_normalized_for_comparison() {
        for (a, b) in [
            ("https://chat.example.com", "HTTPS://Chat.Example.com:443"),
            ("http://chat.example.com:80", "http://chat.example.com."),
            ("http://[::1]:3000", "http://[0::1]:3000"),
        ] {
            assert_eq!(Origin::parse(a).unwrap(), Origin::parse(b).unwrap());
        }
        for (a, b) in [
            ("https://chat.example.com", "http://chat.example.com"),
            ("https://chat.example.com", "https://chat.example.com:8443"),
            ("https://chat.example.com", "https://evil.chat.example.com"),
            ("https://chat.example.com", "https://chat.example.com.evil.org"),
        ] {
            assert_ne!(Origin::parse(a).unwrap(), Origin::parse(b).unwrap());
        }
        for text in
            ["https://chat.example.com", "http://[::1]:3000", "chrome-extension://abcdef", "capacitor://localhost"]
        {
            assert_eq!(Origin::parse(text).unwrap().to_string(), text);
        }
    }

    #[test]
    fn invalid_origin_is_rejected() {
        for invalid in [
            "",
            "null",
            "chat.example.com",
            "://x",
            "https://",
            "https:///",
            "file://",
            "https://a https://b",
            "https://a, https://b",
            "https://a/",
            "https://a/b",
            "https://u:p@a",
            "1http://a",
            "ht tp://a",
        ] {
            assert_eq!(Origin::parse(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn configured_origins_are_validated() {
        let listed =
            Origins(vec!["https://chat.example.com/".parse().unwrap(), "http://10.0.0.1:8080".parse().unwrap()]);
        assert!(listed.allows("https://chat.example.com") && listed.allows("http://10.0.0.1:8080"));
        assert!(!listed.allows("http://10.0.0.1") && !listed.allows("null") && !listed.allows(""));
        for (invalid, hint) in [
            ("chat.example.com", "scheme is missing"),
            ("*", "list each origin"),
            ("https://*.example.com", "list each origin"),
            ("null", "hide"),
            ("https://chat.example.com/app", "only a scheme, host and port"),
            ("", "scheme is missing"),
        ] {
            let error = invalid.parse::<Origin>().unwrap_err().to_string();
            assert!(error.contains(hint), "{error}");
        }
    }
}
