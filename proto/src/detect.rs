//! Detects the protocol of a client connection from its first bytes (wire-protocol 1.2).
//!
//! A load balancer may send a PROXY protocol header first. This module does not recognize that header, so the caller
//! must remove it.

/// A protocol that a client connection can use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Protocol {
    /// WuKongIM's binary frames.
    Binary,
    /// JSON-RPC 2.0, as used by WuKongIM's Easy SDKs.
    JsonRpc,
}

/// The result of [`detect()`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Detection {
    /// The input is empty or all whitespace. The caller should buffer it and try again with more bytes.
    NeedMore,
    /// The protocol for the lifetime of the connection, and the number of leading whitespace bytes to skip.
    Detected(Protocol, usize),
    /// The input matches neither protocol. The caller must close the connection.
    Violation,
}

/// Detects the protocol from `prefix`, which holds all bytes received so far.
///
/// JSON-RPC starts with `{` after optional whitespace. The binary protocol starts with a CONNECT header in the very
/// first byte.
#[must_use]
pub fn detect(prefix: &[u8]) -> Detection {
    let is_whitespace = |byte: &u8| matches!(byte, b' ' | b'\t' | b'\n' | b'\r');
    let skip = prefix.iter().take_while(|byte| is_whitespace(byte)).count();
    match (prefix.get(skip), skip) {
        (None, _) => Detection::NeedMore,
        (Some(b'{'), skip) => Detection::Detected(Protocol::JsonRpc, skip),
        // The high four bits are the frame type, and type 1 is CONNECT.
        (Some(0x10..=0x1F), 0) => Detection::Detected(Protocol::Binary, 0),
        (Some(_), _) => Detection::Violation,
    }
}

/// An unsupported protocol that a client tried to use, usually because it connected to the wrong port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ForeignProtocol {
    /// A TLS handshake.
    Tls,
    /// An HTTP request.
    Http,
    /// An unrecognized protocol.
    Unknown,
}

impl ForeignProtocol {
    /// Guesses the protocol from the first bytes of a connection that [`detect()`] rejected.
    #[must_use]
    pub fn guess(prefix: &[u8]) -> ForeignProtocol {
        let method_len = prefix.iter().take_while(|byte| byte.is_ascii_uppercase()).count();
        match prefix {
            // A TLS record of type "handshake" (0x16) with major version 3.
            [0x16, 3, ..] => ForeignProtocol::Tls,
            _ if method_len >= 3 && prefix.get(method_len) == Some(&b' ') => ForeignProtocol::Http,
            _ => ForeignProtocol::Unknown,
        }
    }

    /// Returns a description for the log, with a hint about the correct port.
    #[must_use]
    pub fn description(self) -> &'static str {
        match self {
            ForeignProtocol::Tls => "TLS on a plaintext port; connect to wssAddr or tls.tcpAddr instead",
            ForeignProtocol::Http => "HTTP request on the TCP port; use the HTTP API port instead",
            ForeignProtocol::Unknown => "unknown protocol; expected a binary CONNECT or a JSON-RPC request",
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
