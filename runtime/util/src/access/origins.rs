//! Origins of web pages: the scheme, the host and the port from which a browser loaded them, as it says in the header `Origin`.

use super::Host;
use std::fmt;
use std::str::FromStr;

/// Where a web page comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    scheme: String,
    host: Host,
    /// None: the scheme's own.
    port: Option<u16>,
}

impl Origin {
    /// Reads what a browser says. None: it is no origin, or `null`, which browsers say of pages that hide theirs.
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

    #[must_use]
    pub fn host(&self) -> &Host {
        &self.host
    }
}

impl FromStr for Origin {
    type Err = String;

    /// An origin of the configuration. A slash at its end, as it is copied from a browser, does no harm.
    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let hint = match text {
            _ if text.contains('*') => "name each origin; --manager-token protects the HTTP API from all pages",
            "null" => "any page can hide its origin so; serve yours from a host of its own",
            _ if !text.contains("://") => "it lacks the scheme, like https://chat.example.com",
            _ => "give the scheme, the host and the port only, like https://chat.example.com",
        };
        Self::parse(text.strip_suffix('/').unwrap_or(text))
            .ok_or_else(|| format!("\"{text}\" is not the origin of a web page; {hint}"))
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", self.scheme, self.host)?;
        self.port.map_or(Ok(()), |port| write!(f, ":{port}"))
    }
}

/// The origins that the operator listed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Origins(pub Vec<Origin>);

impl Origins {
    /// Whether the page that a browser names is listed.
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
            ("chat.example.com", "lacks the scheme"),
            ("*", "name each origin"),
            ("https://*.example.com", "name each origin"),
            ("null", "hide"),
            ("https://chat.example.com/app", "the port only"),
            ("", "lacks the scheme"),
        ] {
            let error = invalid.parse::<Origin>().unwrap_err();
            assert!(error.contains(hint), "{error}");
        }
    }
}
