//! Whatever a client sends on the WebSocket port: nothing panics, and how it is cut makes no difference.

use super::{Decoder, Event, Handshake, Progress, data_head};
use bytes::Bytes;
use wukong_api::limits;
use wukong_util::garbage::{Garbage, rounds};

const REQUEST: &str = "GET / HTTP/1.1\r\nHost: x\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13\r\n\
    Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nX-Forwarded-For: 10.0.0.1\r\n\r\n";

/// What the reactor does with what was received.
#[derive(Debug, PartialEq, Eq)]
enum Seen {
    Refused,
    Accepted,
    Event(Event),
}

/// A masked frame, mostly of a kind that there is.
fn frame(g: &mut Garbage) -> Vec<u8> {
    let payload = match g.below(8) {
        0 => "群".into(),
        1 => g.bytes(200),
        2 if g.once_in(16) => g.bytes(70_000),
        3 => vec![0x03, 0xE8],
        _ => g.bytes(8),
    };
    let mut out = data_head(&payload).as_bytes().to_vec();
    out[0] = match g.below(12) {
        0 => g.u64() as u8,
        1 => 0x88,
        2..5 => [0x89, 0x8A, 0x80][g.below(3)],
        // Parts of messages.
        5 | 6 => [0x00, 0x01, 0x02][g.below(3)],
        _ => [0x81, 0x82][g.below(2)],
    };
    if !g.once_in(50) {
        out[1] |= 0x80;
        let mask = g.u64().to_be_bytes();
        out.extend_from_slice(&mask[..4]);
        out.extend(payload.iter().zip(mask[..4].iter().cycle()).map(|(b, m)| b ^ m));
    }
    out
}

fn stream(g: &mut Garbage) -> Vec<u8> {
    let mut out = if g.once_in(8) { g.bytes(200) } else { REQUEST.into() };
    if g.once_in(4) {
        g.spoil(&mut out);
    }
    if g.once_in(16) {
        // Longer than a request may be.
        let filler = ["X: ", &"y".repeat(g.below(10_000)), "\r\n"].concat();
        out.splice(16.min(out.len())..16.min(out.len()), filler.into_bytes());
    }
    let mut frames: Vec<u8> = (0..g.below(12)).flat_map(|_| frame(g)).collect();
    if g.once_in(3) {
        g.spoil(&mut frames);
    }
    out.extend(frames);
    out
}

/// As `Reactor::received` does it: a decoder that holds nothing is dropped, or used again.
fn serve(pieces: &[&[u8]]) -> Vec<Seen> {
    let (mut seen, mut shaking, mut kept) = (Vec::new(), Some(Handshake::default()), None);
    for piece in pieces {
        let mut rest = piece.to_vec();
        if let Some(handshake) = &mut shaking {
            match handshake.feed(piece) {
                Progress::More => continue,
                Progress::Refused(refusal) => {
                    assert!(refusal.response.starts_with("HTTP/1.1 4"));
                    seen.push(Seen::Refused);
                    return seen;
                }
                Progress::Accepted(accepted) => {
                    assert!(accepted.response.starts_with("HTTP/1.1 101") && accepted.rest.len() <= piece.len());
                    seen.push(Seen::Accepted);
                    (shaking, rest) = (None, accepted.rest);
                }
            }
        }
        let mut decoder: Decoder = kept.take().unwrap_or_default();
        for event in decoder.decode(&rest) {
            let over = matches!(event, Event::Close(_) | Event::Violation(_));
            seen.push(Seen::Event(event));
            if over {
                return seen;
            }
        }
        kept = Some(decoder).filter(|decoder| !decoder.is_idle() || decoder.is_reusable());
    }
    seen
}

#[test]
fn fuzz_websocket() {
    rounds("websocket", |g| {
        let stream = stream(g);
        let whole = serve(&[&stream]);
        let held = whole.iter().map(|seen| match seen {
            Seen::Event(Event::Data(payload)) => payload.len(),
            Seen::Event(Event::Ping(answer) | Event::Close(answer)) => {
                assert!(answer.len() <= 127, "control frames are short");
                0
            }
            _ => 0,
        });
        let held: usize = held.inspect(|len| assert!(*len <= limits::INBOUND_BYTES_MAX)).sum();
        assert!(held <= stream.len(), "nothing grows");
        let pieces = g.pieces(&stream);
        let lens: Vec<usize> = pieces.iter().map(|p| p.len()).collect();
        assert!(serve(&pieces) == whole, "{lens:?} of {:?}", Bytes::from(stream));
    });
}
