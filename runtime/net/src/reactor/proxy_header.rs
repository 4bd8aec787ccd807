//! Parses the PROXY protocol header, versions 1 and 2 (haproxy.org, `proxy-protocol.txt`).
//!
//! A proxy sends this header at the start of a connection to report the client's address. The caller decides whether to
//! trust it.

use ppp::{v1, v2};
use std::net::{IpAddr, SocketAddr};
use wukong_api::Transport;

const V1_SIGNATURE: &[u8] = b"PROXY ";
const V2_SIGNATURE: &[u8] = v2::PROTOCOL_PREFIX;
/// Maximum length in bytes of a version 1 header, including the final CRLF.
const V1_LINE_BYTES_MAX: usize = 107;
/// Maximum length in bytes of a version 2 header, including the extensions (TLVs) after the addresses. The shard limits
/// the bytes that an unauthenticated connection may send, but the shard never sees the header. The header therefore
/// needs its own limit.
const V2_HEADER_BYTES_MAX: usize = 1_024;
/// The length in bytes of the part of a version 2 header that precedes the addresses.
const V2_FIXED_BYTES: usize = 16;
/// The byte after the signature if the proxy opened the connection for itself, as in a health check.
const V2_LOCAL: u8 = 0x20;

/// Buffers the first bytes of a connection until it is known whether they contain a header.
#[derive(Debug)]
pub(super) struct ProxyHeaderParser {
    /// The protocol that follows the header.
    pub transport: Transport,
    received: Vec<u8>,
}

/// The result of [`ProxyHeaderParser::feed`].
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ParseProgress {
    NeedMore,
    /// Parsing is complete. Holds the client's address and the bytes after the header. The address is `None` if there
    /// is no header, if the proxy does not know the address, or if the connection is the proxy's health check.
    Done(Option<SocketAddr>, Vec<u8>),
    /// The header is malformed. Holds the reason for the log.
    Invalid(&'static str),
}

impl ProxyHeaderParser {
    pub fn new(transport: Transport) -> Self {
        Self { transport, received: Vec::new() }
    }

    /// Appends received bytes, and parses the header from the start of all bytes received so far.
    pub fn feed(&mut self, bytes: &[u8]) -> ParseProgress {
        self.received.extend_from_slice(bytes);
        let may_start_with = |signature: &[u8]| self.received.iter().zip(signature).all(|(a, b)| a == b);
        match (may_start_with(V1_SIGNATURE), may_start_with(V2_SIGNATURE)) {
            (true, _) => parse_v1(&self.received),
            (_, true) => parse_v2(&mut self.received),
            _ => ParseProgress::Done(None, std::mem::take(&mut self.received)),
        }
    }
}

fn parse_v1(bytes: &[u8]) -> ParseProgress {
    // Wait for the whole line, because `ppp` reports some incomplete lines as malformed.
    let Some(end) = bytes.windows(2).take(V1_LINE_BYTES_MAX - 1).position(|pair| pair == b"\r\n") else {
        let too_long = bytes.len() >= V1_LINE_BYTES_MAX;
        return if too_long {
            ParseProgress::Invalid("the version 1 line is too long")
        } else {
            ParseProgress::NeedMore
        };
    };
    let (line, rest) = bytes.split_at(end + 2);
    let client = match v1::Header::try_from(line).map(|header| header.addresses) {
        Ok(v1::Addresses::Tcp4(ip)) => Some(canonical_addr(ip.source_address.into(), ip.source_port)),
        Ok(v1::Addresses::Tcp6(ip)) => Some(canonical_addr(ip.source_address.into(), ip.source_port)),
        Ok(v1::Addresses::Unknown) => None,
        // A receiver must ignore the rest of this line, but `ppp` accepts at most four more words.
        Err(_) if line.starts_with(b"PROXY UNKNOWN ") => None,
        Err(_) => return ParseProgress::Invalid("the version 1 line is malformed"),
    };
    ParseProgress::Done(client, rest.to_vec())
}

fn parse_v2(bytes: &mut [u8]) -> ParseProgress {
    // A receiver must ignore the address family of the command LOCAL, but `ppp` validates it.
    if let Some([V2_LOCAL, family, ..]) = bytes.get_mut(V2_SIGNATURE.len()..) {
        *family = 0;
    }
    // A header above the size limit never becomes complete, because the parser does not see its end.
    let header = match v2::Header::try_from(&bytes[..bytes.len().min(V2_HEADER_BYTES_MAX)]) {
        Ok(header) => header,
        Err(v2::ParseError::Partial(_, length)) if V2_FIXED_BYTES + length > V2_HEADER_BYTES_MAX => {
            return ParseProgress::Invalid("the header is longer than 1 KiB");
        }
        Err(v2::ParseError::Incomplete(_) | v2::ParseError::Partial(..)) => return ParseProgress::NeedMore,
        Err(_) => return ParseProgress::Invalid("the version 2 header is malformed"),
    };
    let client = match (header.command, header.addresses) {
        (v2::Command::Proxy, v2::Addresses::IPv4(ip)) => Some(canonical_addr(ip.source_address.into(), ip.source_port)),
        (v2::Command::Proxy, v2::Addresses::IPv6(ip)) => Some(canonical_addr(ip.source_address.into(), ip.source_port)),
        _ => None,
    };
    ParseProgress::Done(client, bytes[header.len()..].to_vec())
}

fn canonical_addr(ip: IpAddr, port: u16) -> SocketAddr {
    SocketAddr::new(ip.to_canonical(), port)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv6Addr;
    use wukong_util::fuzz::{FuzzRng, run_rounds};

    fn parse_chunks(chunks: &[&[u8]]) -> ParseProgress {
        let mut parser = ProxyHeaderParser::new(Transport::Tcp);
        for (n, chunk) in chunks.iter().enumerate() {
            match parser.feed(chunk) {
                ParseProgress::NeedMore => {
                    assert!(
                        parser.received.len() < V2_HEADER_BYTES_MAX,
                        "buffered more bytes than the maximum header size"
                    )
                }
                ParseProgress::Done(client, mut rest) => {
                    rest.extend(chunks[n + 1..].concat());
                    return ParseProgress::Done(client, rest);
                }
                invalid => return invalid,
            }
        }
        ParseProgress::NeedMore
    }

    fn v2_header(version_command: u8, family: u8, payload: &[u8]) -> Vec<u8> {
        [V2_SIGNATURE, &[version_command, family], &(payload.len() as u16).to_be_bytes(), payload].concat()
    }

    #[test]
    fn v1_headers_are_parsed_and_validated() {
        for (line, client) in [
            ("PROXY TCP4 203.0.113.9 10.0.0.1 5555 5100", Some("203.0.113.9:5555")),
            ("PROXY TCP6 2001:db8::9 ::1 5555 5100", Some("[2001:db8::9]:5555")),
            ("PROXY TCP6 ::ffff:203.0.113.9 ::1 5555 5100", Some("203.0.113.9:5555")),
            ("PROXY UNKNOWN", None),
            ("PROXY UNKNOWN ffff::1 ffff::2 65535 65535", None),
            ("PROXY UNKNOWN the rest of this line is ignored", None),
        ] {
            let client = client.map(|client| client.parse().unwrap());
            let text = format!("{line}\r\nhello");
            assert_eq!(parse_chunks(&[text.as_bytes()]), ParseProgress::Done(client, b"hello".to_vec()), "{line}");
        }
        let long = format!("PROXY UNKNOWN {}", "x".repeat(100));
        for line in [
            "PROXY ",
            "PROXY TCP4 203.0.113.9 10.0.0.1 5555",
            "PROXY TCP4 2001:db8::9 ::1 5555 5100",
            "PROXY TCP4 203.0.113.9 10.0.0.1 5555 70000",
            "PROXY TCP4  203.0.113.9 10.0.0.1 5555 5100",
            "PROXY \u{e9}",
            &long,
        ] {
            assert!(matches!(parse_chunks(&[line.as_bytes(), b"\r\n"]), ParseProgress::Invalid(_)), "{line}");
        }
    }

    #[test]
    fn v2_headers_are_parsed_and_validated() {
        let ipv4 = [203, 0, 113, 9, 10, 0, 0, 1, 0x15, 0xB3, 0x13, 0xEC];
        let ipv6 = [&"2001:db8::9".parse::<Ipv6Addr>().unwrap().octets()[..], &[0; 16], &[0x15, 0xB3, 0, 1]].concat();
        let with_tlv = [&ipv4[..], b"\x04\0\x03abc"].concat();
        for (header, client) in [
            (v2_header(0x21, 0x11, &ipv4), Some("203.0.113.9:5555")),
            (v2_header(0x21, 0x11, &with_tlv), Some("203.0.113.9:5555")),
            (v2_header(0x21, 0x21, &ipv6), Some("[2001:db8::9]:5555")),
            (v2_header(0x20, 0x00, &[]), None),
            (v2_header(0x20, 0x11, &ipv4), None),
            (v2_header(0x20, 0x11, &[]), None),
            (v2_header(0x21, 0x00, &[]), None),
            (v2_header(0x21, 0x31, &[7; 216]), None),
        ] {
            let client = client.map(|client| client.parse().unwrap());
            assert_eq!(
                parse_chunks(&[&header, b"hello"]),
                ParseProgress::Done(client, b"hello".to_vec()),
                "{header:?}"
            );
            assert_eq!(parse_chunks(&[&header[..header.len() - 1]]), ParseProgress::NeedMore);
        }
        for header in [
            v2_header(0x11, 0x11, &ipv4),
            v2_header(0x22, 0x11, &ipv4),
            v2_header(0x21, 0x11, &ipv4[..11]),
            v2_header(0x21, 0x21, &ipv6[..35]),
            v2_header(0x21, 0x41, &ipv6),
            // This header is too long. Its first 16 bytes contain the length, so they are enough to reject it.
            v2_header(0x21, 0x11, &[0; 2_000])[..16].to_vec(),
        ] {
            assert!(matches!(parse_chunks(&[&header]), ParseProgress::Invalid(_)), "{header:?}");
        }
    }

    #[test]
    fn missing_header_is_detected_from_first_bytes() {
        for first in [&b"\x10"[..], b"{", b"GET / HTTP/1.1\r\n", b"PUT", b"\r\n{", b"\x16\x03"] {
            assert_eq!(parse_chunks(&[first]), ParseProgress::Done(None, first.to_vec()));
        }
    }

    /// Generates a valid header followed by random bytes. Returns the bytes and the client address in the header.
    fn generate_stream(rng: &mut FuzzRng) -> (Vec<u8>, Option<SocketAddr>) {
        let (port, rest) = (rng.u64() as u16, rng.bytes(50));
        let ip: IpAddr = match rng.below(2) {
            0 => (rng.u64() as u32).to_be_bytes().into(),
            _ => (u128::from(rng.u64()) << 64 | u128::from(rng.u64())).to_be_bytes().into(),
        };
        let client = canonical_addr(ip, port);
        let header = match (rng.below(2), ip) {
            (0, IpAddr::V4(ip)) => format!("PROXY TCP4 {ip} 10.0.0.1 {port} 1\r\n").into_bytes(),
            (0, IpAddr::V6(ip)) => format!("PROXY TCP6 {ip} ::1 {port} 1\r\n").into_bytes(),
            (_, IpAddr::V4(ip)) => v2_header(
                0x21,
                0x11,
                &[&ip.octets()[..], &[0; 4], &port.to_be_bytes(), &[0; 2], &rng.bytes(900)].concat(),
            ),
            (_, IpAddr::V6(ip)) => v2_header(
                0x21,
                0x21,
                &[&ip.octets()[..], &[0; 16], &port.to_be_bytes(), &[0; 2], &rng.bytes(900)].concat(),
            ),
        };
        ([header, rest].concat(), Some(client))
    }

    #[test]
    fn fuzz_proxy_header() {
        run_rounds("proxy_header", |rng| {
            let (mut stream, client) = generate_stream(rng);
            let unsplit = parse_chunks(&[&stream]);
            assert!(
                matches!(&unsplit, ParseProgress::Done(parsed, rest) if *parsed == client && rest.len() < 50),
                "{unsplit:?}"
            );
            assert_eq!(parse_chunks(&rng.split_randomly(&stream)), unsplit);
            // A corrupted stream may parse differently, but the result still must not depend on how the stream is
            // split.
            rng.corrupt(&mut stream);
            let unsplit = parse_chunks(&[&stream]);
            assert_eq!(parse_chunks(&rng.split_randomly(&stream)), unsplit, "{stream:?}");
        });
    }
}
