//! The header of the PROXY protocol, versions 1 and 2, with which a proxy begins a connection to say whose it is
//! (haproxy.org, proxy-protocol.txt). Whether it is believed is not decided here.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;
use wukong_api::Transport;

const VERSION_1: &[u8] = b"PROXY ";
const VERSION_2: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";
/// A line of version 1, with its end.
const LINE_MAX: usize = 107;
/// A header of version 2, with all that proxies add to the addresses. It counts beside what a stranger may send.
const HEADER_MAX: usize = 1_024;

/// What the first bytes of a connection are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Header {
    /// They may still become a header.
    Partial,
    /// The client itself speaks.
    Absent,
    /// No address: the proxy speaks for itself, as in a health check, or does not know.
    Whole {
        length: usize,
        client: Option<SocketAddr>,
    },
    Broken(&'static str),
}

/// The beginning of a connection, until it is known whether it has a header.
#[derive(Debug)]
pub(super) struct Beginning {
    pub transport: Transport,
    received: Vec<u8>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Begun {
    More,
    /// What the header says of the client's address, and what came behind it.
    Is(Option<SocketAddr>, Vec<u8>),
    Broken(&'static str),
}

impl Beginning {
    pub fn new(transport: Transport) -> Self {
        Self { transport, received: Vec::new() }
    }

    pub fn feed(&mut self, bytes: &[u8]) -> Begun {
        self.received.extend_from_slice(bytes);
        let (length, client) = match read(&self.received) {
            Header::Partial => return Begun::More,
            Header::Broken(why) => return Begun::Broken(why),
            Header::Absent => (0, None),
            Header::Whole { length, client } => (length, client),
        };
        Begun::Is(client, self.received.split_off(length))
    }
}

fn read(bytes: &[u8]) -> Header {
    let may_be = |mark: &[u8]| bytes.iter().zip(mark).all(|(a, b)| a == b);
    match (may_be(VERSION_1), may_be(VERSION_2)) {
        (true, _) => version_1(bytes),
        (_, true) => version_2(bytes),
        _ => Header::Absent,
    }
}

fn version_1(bytes: &[u8]) -> Header {
    let line = &bytes[..bytes.len().min(LINE_MAX)];
    let Some(end) = line.windows(2).position(|two| two == b"\r\n") else {
        let too_long = bytes.len() >= LINE_MAX;
        return if too_long { Header::Broken("its line does not end") } else { Header::Partial };
    };
    let words: Vec<&str> = std::str::from_utf8(&line[..end]).unwrap_or_default().split(' ').collect();
    let client = match words[..] {
        ["PROXY", "UNKNOWN", ..] => Ok(None),
        ["PROXY", "TCP4", from, to, port, to_port] => endpoint::<Ipv4Addr>(from, to, port, to_port),
        ["PROXY", "TCP6", from, to, port, to_port] => endpoint::<Ipv6Addr>(from, to, port, to_port),
        _ => Err(()),
    };
    match client {
        Ok(client) => Header::Whole { length: end + 2, client },
        Err(()) => Header::Broken("its line cannot be read"),
    }
}

/// Both ends have to be right; the client's is wanted.
fn endpoint<I: FromStr + Into<IpAddr>>(
    from: &str,
    to: &str,
    port: &str,
    to_port: &str,
) -> Result<Option<SocketAddr>, ()> {
    let at = |ip: &str, port: &str| Some(canonical(ip.parse::<I>().ok()?.into(), port.parse().ok()?));
    at(from, port).filter(|_| at(to, to_port).is_some()).map(Some).ok_or(())
}

fn canonical(ip: IpAddr, port: u16) -> SocketAddr {
    SocketAddr::new(ip.to_canonical(), port)
}

fn version_2(bytes: &[u8]) -> Header {
    let Some(([.., kind, family, high, low], rest)) = bytes.split_first_chunk::<16>() else {
        return Header::Partial;
    };
    let said = usize::from(u16::from_be_bytes([*high, *low]));
    let length = VERSION_2.len() + 4 + said;
    if kind >> 4 != 2 || kind & 0xF > 1 {
        return Header::Broken("its version or its command is not known");
    }
    if length > HEADER_MAX {
        return Header::Broken("it is longer than 1 KiB");
    }
    let Some(said) = rest.get(..said) else { return Header::Partial };
    // The client's address, the proxy's, the client's port.
    let client = match (kind & 0xF, family >> 4) {
        (0, _) | (_, 0 | 3) => Ok(None),
        (_, 1) => said
            .first_chunk::<12>()
            .map(|s| canonical([s[0], s[1], s[2], s[3]].into(), port(s[8], s[9])))
            .ok_or(())
            .map(Some),
        (_, 2) => match (said.first_chunk::<16>(), said.get(32..36)) {
            (Some(ip), Some(ports)) => Ok(Some(canonical((*ip).into(), port(ports[0], ports[1])))),
            _ => Err(()),
        },
        _ => Err(()),
    };
    match client {
        Ok(client) => Header::Whole { length, client },
        Err(()) => Header::Broken("its addresses cannot be read"),
    }
}

fn port(high: u8, low: u8) -> u16 {
    u16::from_be_bytes([high, low])
}

#[cfg(test)]
mod tests {
    use super::*;
    use wukong_util::garbage::{Garbage, rounds};

    fn begun(pieces: &[&[u8]]) -> Begun {
        let mut beginning = Beginning::new(Transport::Tcp);
        for (n, piece) in pieces.iter().enumerate() {
            match beginning.feed(piece) {
                Begun::More => assert!(beginning.received.len() < HEADER_MAX, "more is held than a header may have"),
                Begun::Is(client, mut rest) => {
                    rest.extend(pieces[n + 1..].concat());
                    return Begun::Is(client, rest);
                }
                broken => return broken,
            }
        }
        Begun::More
    }

    fn binary(kind: u8, family: u8, said: &[u8]) -> Vec<u8> {
        [VERSION_2, &[kind, family], &(said.len() as u16).to_be_bytes(), said].concat()
    }

    #[test]
    fn lines_of_version_1() {
        for (line, client) in [
            ("PROXY TCP4 203.0.113.9 10.0.0.1 5555 5100", Some("203.0.113.9:5555")),
            ("PROXY TCP6 2001:db8::9 ::1 5555 5100", Some("[2001:db8::9]:5555")),
            ("PROXY TCP6 ::ffff:203.0.113.9 ::1 5555 5100", Some("203.0.113.9:5555")),
            ("PROXY UNKNOWN", None),
            ("PROXY UNKNOWN ffff::1 ffff::2 65535 65535", None),
        ] {
            let client = client.map(|client| client.parse().unwrap());
            let text = format!("{line}\r\nhello");
            assert_eq!(begun(&[text.as_bytes()]), Begun::Is(client, b"hello".to_vec()), "{line}");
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
            assert!(matches!(begun(&[line.as_bytes(), b"\r\n"]), Begun::Broken(_)), "{line}");
        }
    }

    #[test]
    fn headers_of_version_2() {
        let four = [203, 0, 113, 9, 10, 0, 0, 1, 0x15, 0xB3, 0x13, 0xEC];
        let six = [&"2001:db8::9".parse::<Ipv6Addr>().unwrap().octets()[..], &[0; 16], &[0x15, 0xB3, 0, 1]].concat();
        let more = [&four[..], b"\x04\0\x03abc"].concat();
        for (header, client) in [
            (binary(0x21, 0x11, &four), Some("203.0.113.9:5555")),
            (binary(0x21, 0x11, &more), Some("203.0.113.9:5555")),
            (binary(0x21, 0x21, &six), Some("[2001:db8::9]:5555")),
            (binary(0x20, 0x00, &[]), None),
            (binary(0x20, 0x11, &four), None),
            (binary(0x21, 0x00, &[]), None),
            (binary(0x21, 0x31, &[7; 216]), None),
        ] {
            let client = client.map(|client| client.parse().unwrap());
            assert_eq!(begun(&[&header, b"hello"]), Begun::Is(client, b"hello".to_vec()), "{header:?}");
            assert_eq!(begun(&[&header[..header.len() - 1]]), Begun::More);
        }
        for header in [
            binary(0x11, 0x11, &four),
            binary(0x22, 0x11, &four),
            binary(0x21, 0x11, &four[..11]),
            binary(0x21, 0x21, &six[..35]),
            binary(0x21, 0x41, &six),
            // By its head alone.
            binary(0x21, 0x11, &[0; 2_000])[..16].to_vec(),
        ] {
            assert!(matches!(begun(&[&header]), Begun::Broken(_)), "{header:?}");
        }
    }

    #[test]
    fn whoever_speaks_at_once_is_not_kept_waiting() {
        for first in [&b"\x10"[..], b"{", b"GET / HTTP/1.1\r\n", b"PUT", b"\r\n{", b"\x16\x03"] {
            assert_eq!(begun(&[first]), Begun::Is(None, first.to_vec()));
        }
    }

    /// A header and what follows it.
    fn stream(g: &mut Garbage) -> (Vec<u8>, Option<SocketAddr>) {
        let (port, rest) = (g.u64() as u16, g.bytes(50));
        let ip: IpAddr = match g.below(2) {
            0 => (g.u64() as u32).to_be_bytes().into(),
            _ => (u128::from(g.u64()) << 64 | u128::from(g.u64())).to_be_bytes().into(),
        };
        let client = canonical(ip, port);
        let header = match (g.below(2), ip) {
            (0, IpAddr::V4(ip)) => format!("PROXY TCP4 {ip} 10.0.0.1 {port} 1\r\n").into_bytes(),
            (0, IpAddr::V6(ip)) => format!("PROXY TCP6 {ip} ::1 {port} 1\r\n").into_bytes(),
            (_, IpAddr::V4(ip)) => {
                binary(0x21, 0x11, &[&ip.octets()[..], &[0; 4], &port.to_be_bytes(), &[0; 2], &g.bytes(900)].concat())
            }
            (_, IpAddr::V6(ip)) => {
                binary(0x21, 0x21, &[&ip.octets()[..], &[0; 16], &port.to_be_bytes(), &[0; 2], &g.bytes(900)].concat())
            }
        };
        ([header, rest].concat(), Some(client))
    }

    #[test]
    fn fuzz_proxy_header() {
        rounds("proxy_header", |g| {
            let (mut stream, client) = stream(g);
            let whole = begun(&[&stream]);
            assert!(matches!(&whole, Begun::Is(said, rest) if *said == client && rest.len() < 50), "{whole:?}");
            assert_eq!(begun(&g.pieces(&stream)), whole);
            // Spoiled, it is something else; how it is cut still makes no difference.
            g.spoil(&mut stream);
            let whole = begun(&[&stream]);
            assert_eq!(begun(&g.pieces(&stream)), whole, "{stream:?}");
        });
    }
}
