//! Parses the PROXY protocol header, versions 1 and 2 (haproxy.org, `proxy-protocol.txt`).
//!
//! A proxy sends this header at the start of a connection to report the client's address. The caller decides whether to
//! trust it.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;
use wukong_api::Transport;

const V1_SIGNATURE: &[u8] = b"PROXY ";
const V2_SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";
/// Maximum length in bytes of a version 1 header, including the final CRLF.
const V1_LINE_BYTES_MAX: usize = 107;
/// Maximum length in bytes of a version 2 header, including the extensions (TLVs) after the addresses. The shard limits
/// the bytes that an unauthenticated connection may send, but the shard never sees the header. The header therefore
/// needs its own limit.
const V2_HEADER_BYTES_MAX: usize = 1_024;

/// The result of parsing the first bytes of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Header {
    /// The bytes may be the start of a header. More are needed.
    Partial,
    /// There is no header. The bytes are client data.
    Absent,
    /// A valid header.
    Complete {
        /// The length of the header in bytes.
        length: usize,
        /// The client's address. `None` if the proxy does not know the address, or if the proxy opened the connection
        /// for itself, as in a health check.
        client: Option<SocketAddr>,
    },
    /// A malformed header, with the reason for the log.
    Invalid(&'static str),
}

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
    /// Parsing is complete. Holds the client's address, if a header reported one, and the bytes after the header.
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
        let (length, client) = match parse_header(&self.received) {
            Header::Partial => return ParseProgress::NeedMore,
            Header::Invalid(reason) => return ParseProgress::Invalid(reason),
            Header::Absent => (0, None),
            Header::Complete { length, client } => (length, client),
        };
        ParseProgress::Done(client, self.received.split_off(length))
    }
}

fn parse_header(bytes: &[u8]) -> Header {
    let matches_prefix = |signature: &[u8]| bytes.iter().zip(signature).all(|(a, b)| a == b);
    match (matches_prefix(V1_SIGNATURE), matches_prefix(V2_SIGNATURE)) {
        (true, _) => parse_v1(bytes),
        (_, true) => parse_v2(bytes),
        _ => Header::Absent,
    }
}

fn parse_v1(bytes: &[u8]) -> Header {
    let line = &bytes[..bytes.len().min(V1_LINE_BYTES_MAX)];
    let Some(end) = line.windows(2).position(|pair| pair == b"\r\n") else {
        let too_long = bytes.len() >= V1_LINE_BYTES_MAX;
        return if too_long { Header::Invalid("the version 1 line is too long") } else { Header::Partial };
    };
    let fields: Vec<&str> = std::str::from_utf8(&line[..end]).unwrap_or_default().split(' ').collect();
    let client = match fields[..] {
        ["PROXY", "UNKNOWN", ..] => Ok(None),
        ["PROXY", "TCP4", src_ip, dst_ip, src_port, dst_port] => {
            parse_client_addr::<Ipv4Addr>(src_ip, dst_ip, src_port, dst_port)
        }
        ["PROXY", "TCP6", src_ip, dst_ip, src_port, dst_port] => {
            parse_client_addr::<Ipv6Addr>(src_ip, dst_ip, src_port, dst_port)
        }
        _ => Err(()),
    };
    match client {
        Ok(client) => Header::Complete { length: end + 2, client },
        Err(()) => Header::Invalid("the version 1 line is malformed"),
    }
}

/// Parses the addresses of a version 1 header and returns the source address, which is the client's. Fails if either
/// address is invalid.
fn parse_client_addr<I: FromStr + Into<IpAddr>>(
    src_ip: &str,
    dst_ip: &str,
    src_port: &str,
    dst_port: &str,
) -> Result<Option<SocketAddr>, ()> {
    let parse_addr = |ip: &str, port: &str| Some(canonical_addr(ip.parse::<I>().ok()?.into(), port.parse().ok()?));
    parse_addr(src_ip, src_port).filter(|_| parse_addr(dst_ip, dst_port).is_some()).map(Some).ok_or(())
}

fn canonical_addr(ip: IpAddr, port: u16) -> SocketAddr {
    SocketAddr::new(ip.to_canonical(), port)
}

fn parse_v2(bytes: &[u8]) -> Header {
    // The fixed part has 16 bytes: the signature, version and command, address family, and a big-endian payload length.
    let Some(([.., version_command, family, high, low], rest)) = bytes.split_first_chunk::<16>() else {
        return Header::Partial;
    };
    let payload_len = usize::from(u16::from_be_bytes([*high, *low]));
    let length = V2_SIGNATURE.len() + 4 + payload_len;
    if version_command >> 4 != 2 || version_command & 0xF > 1 {
        return Header::Invalid("unknown version or command");
    }
    if length > V2_HEADER_BYTES_MAX {
        return Header::Invalid("the header is longer than 1 KiB");
    }
    let Some(payload) = rest.get(..payload_len) else { return Header::Partial };
    // The address block holds the source IP, the destination IP, the source port and the destination port. The commands
    // are 0 (LOCAL) and 1 (PROXY). The address families are 0 (unspecified), 1 (IPv4), 2 (IPv6) and 3 (Unix socket).
    let client = match (version_command & 0xF, family >> 4) {
        (0, _) | (_, 0 | 3) => Ok(None),
        (_, 1) => payload
            .first_chunk::<12>()
            .map(|s| canonical_addr([s[0], s[1], s[2], s[3]].into(), port_from_bytes(s[8], s[9])))
            .ok_or(())
            .map(Some),
        (_, 2) => match (payload.first_chunk::<16>(), payload.get(32..36)) {
            (Some(ip), Some(ports)) => Ok(Some(canonical_addr((*ip).into(), port_from_bytes(ports[0], ports[1])))),
            _ => Err(()),
        },
        _ => Err(()),
    };
    match client {
        Ok(client) => Header::Complete { length, client },
        Err(()) => Header::Invalid("malformed address block"),
    }
}

fn port_from_bytes(high: u8, low: u8) -> u16 {
    u16::from_be_bytes([high, low])
}

#[cfg(test)]
mod tests {
    use super::*;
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
