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
    Is(Protocol, usize),
    /// Neither protocol begins like this: close.
    Violation,
}

/// Chooses the protocol from all bytes received so far. `{` after optional white space is JSON-RPC; binary begins with
/// CONNECT at the very first byte.
#[must_use]
pub fn detect(prefix: &[u8]) -> Detection {
    let blank = |byte: &u8| matches!(byte, b' ' | b'\t' | b'\n' | b'\r');
    let skip = prefix.iter().take_while(|byte| blank(byte)).count();
    match (prefix.get(skip), skip) {
        (None, _) => Detection::NeedMore,
        (Some(b'{'), skip) => Detection::Is(Protocol::JsonRpc, skip),
        (Some(0x10..=0x1F), 0) => Detection::Is(Protocol::Binary, 0),
        (Some(_), _) => Detection::Violation,
    }
}

/// What somebody spoke who spoke neither protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Spoken {
    /// The beginning of a TLS connection.
    Tls,
    /// An HTTP request.
    Http,
    /// Anything else.
    Unknown,
}

impl Spoken {
    /// Guesses from the first bytes, which [`detect()`] refused.
    #[must_use]
    pub fn of(prefix: &[u8]) -> Spoken {
        let word = prefix.iter().take_while(|byte| byte.is_ascii_uppercase()).count();
        match prefix {
            [0x16, 3, ..] => Spoken::Tls,
            _ if word >= 3 && prefix.get(word) == Some(&b' ') => Spoken::Http,
            _ => Spoken::Unknown,
        }
    }

    /// For a log: what it was, and what to do.
    #[must_use]
    pub fn says(self) -> &'static str {
        match self {
            Spoken::Tls => "TLS, which this port does not speak: wssAddr and tls.tcpAddr do",
            Spoken::Http => "HTTP, which this port does not speak: the API has a port of its own",
            Spoken::Unknown => "neither CONNECT nor JSON-RPC, with which a session begins",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_first_byte() {
        for first in 0..=255_u8 {
            let expected = match first {
                b' ' | b'\t' | b'\n' | b'\r' => Detection::NeedMore,
                b'{' => Detection::Is(Protocol::JsonRpc, 0),
                0x10..=0x1F => Detection::Is(Protocol::Binary, 0),
                _ => Detection::Violation,
            };
            assert_eq!(detect(&[first]), expected, "{first:#04x}");
        }
    }

    #[test]
    fn what_was_spoken_instead() {
        for (prefix, spoken) in [
            (&b"\x16\x03\x01\x02\x00\x01"[..], Spoken::Tls),
            (b"GET / HTTP/1.1\r\n", Spoken::Http),
            (b"OPTIONS * HTTP/1.1\r\n", Spoken::Http),
            (b"SSH-2.0-x\r\n", Spoken::Unknown),
            (b"\x70", Spoken::Unknown),
            (b"", Spoken::Unknown),
        ] {
            assert_eq!(Spoken::of(prefix), spoken, "{prefix:?}");
        }
    }

    #[test]
    fn white_space_belongs_to_json_only() {
        assert_eq!(detect(b""), Detection::NeedMore);
        assert_eq!(detect(b" \r\n\t"), Detection::NeedMore);
        assert_eq!(detect(b" \r\n\t{"), Detection::Is(Protocol::JsonRpc, 4));
        assert_eq!(detect(b" \x10"), Detection::Violation);
        assert_eq!(detect(b" ["), Detection::Violation);
    }
}
