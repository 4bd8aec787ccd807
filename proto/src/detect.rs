//! Which protocol a connection speaks, from its first bytes (wire-protocol 1.2; no PROXY protocol).

/// The protocols of a client connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Protocol {
    /// Binary frames.
    Binary,
    /// JSON-RPC documents.
    JsonRpc,
}

/// What the first bytes tell.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Detection {
    /// Nothing yet: there are no bytes, or only white space. Keep them and ask again with more.
    NeedMore,
    /// The protocol, for the life of the connection, and how many leading bytes of white space to skip.
    Detected(Protocol, usize),
    /// Neither protocol begins like this: close.
    Violation,
}

/// Chooses the protocol from all bytes received so far. `{` after optional white space is JSON-RPC; binary begins with
/// CONNECT at the very first byte.
#[must_use]
pub fn detect(prefix: &[u8]) -> Detection {
    let is_whitespace = |byte: &u8| matches!(byte, b' ' | b'\t' | b'\n' | b'\r');
    let skip = prefix.iter().take_while(|byte| is_whitespace(byte)).count();
    match (prefix.get(skip), skip) {
        (None, _) => Detection::NeedMore,
        (Some(b'{'), skip) => Detection::Detected(Protocol::JsonRpc, skip),
        (Some(0x10..=0x1F), 0) => Detection::Detected(Protocol::Binary, 0),
        (Some(_), _) => Detection::Violation,
    }
}

/// What somebody spoke who spoke neither protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ForeignProtocol {
    /// The beginning of a TLS connection.
    Tls,
    /// An HTTP request.
    Http,
    /// Anything else.
    Unknown,
}

impl ForeignProtocol {
    /// Guesses from the first bytes, which [`detect()`] refused.
    #[must_use]
    pub fn guess(prefix: &[u8]) -> ForeignProtocol {
        let method_len = prefix.iter().take_while(|byte| byte.is_ascii_uppercase()).count();
        match prefix {
            [0x16, 3, ..] => ForeignProtocol::Tls,
            _ if method_len >= 3 && prefix.get(method_len) == Some(&b' ') => ForeignProtocol::Http,
            _ => ForeignProtocol::Unknown,
        }
    }

    /// For a log: what it was, and what to do.
    #[must_use]
    pub fn description(self) -> &'static str {
        match self {
            ForeignProtocol::Tls => "TLS, which this port does not speak: wssAddr and tls.tcpAddr do",
            ForeignProtocol::Http => "HTTP, which this port does not speak: the API has a port of its own",
            ForeignProtocol::Unknown => "neither CONNECT nor JSON-RPC, with which a session begins",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_byte_selects_protocol() {
        for first in 0..=255_u8 {
            let expected = match first {
                b' ' | b'\t' | b'\n' | b'\r' => Detection::NeedMore,
                b'{' => Detection::Detected(Protocol::JsonRpc, 0),
                0x10..=0x1F => Detection::Detected(Protocol::Binary, 0),
                _ => Detection::Violation,
            };
            assert_eq!(detect(&[first]), expected, "{first:#04x}");
        }
    }

    #[test]
    fn foreign_protocol_is_guessed_from_prefix() {
        for (prefix, protocol) in [
            (&b"\x16\x03\x01\x02\x00\x01"[..], ForeignProtocol::Tls),
            (b"GET / HTTP/1.1\r\n", ForeignProtocol::Http),
            (b"OPTIONS * HTTP/1.1\r\n", ForeignProtocol::Http),
            (b"SSH-2.0-x\r\n", ForeignProtocol::Unknown),
            (b"\x70", ForeignProtocol::Unknown),
            (b"", ForeignProtocol::Unknown),
        ] {
            assert_eq!(ForeignProtocol::guess(prefix), protocol, "{prefix:?}");
        }
    }

    #[test]
    fn leading_whitespace_is_allowed_only_for_json() {
        assert_eq!(detect(b""), Detection::NeedMore);
        assert_eq!(detect(b" \r\n\t"), Detection::NeedMore);
        assert_eq!(detect(b" \r\n\t{"), Detection::Detected(Protocol::JsonRpc, 4));
        assert_eq!(detect(b" \x10"), Detection::Violation);
        assert_eq!(detect(b" ["), Detection::Violation);
    }
}
