//! Fuzzes the WebSocket handshake and decoder. No input may cause a panic, and the result must not depend on how the
//! input is split into chunks.

use super::{Decoder, Event, Handshake, HandshakeProgress, data_header};
use bytes::Bytes;
use wukong_api::limits;
use wukong_util::fuzz::{FuzzRng, run_rounds};

const REQUEST: &str = "GET / HTTP/1.1\r\nHost: x\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
    Sec-WebSocket-Version: 13\r\n\
    Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nX-Forwarded-For: 10.0.0.1\r\n\r\n";

/// One result of processing a client's input.
#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    Refused,
    Accepted,
    Event(Event),
}

/// Generates a frame. Most frames are masked and have a valid opcode.
fn generate_frame(rng: &mut FuzzRng) -> Vec<u8> {
    let payload = match rng.below(8) {
        0 => "群".into(),
        1 => rng.bytes(200),
        2 if rng.one_in(16) => rng.bytes(70_000),
        // The payload of a close frame with code 1000.
        3 => vec![0x03, 0xE8],
        _ => rng.bytes(8),
    };
    let mut out = data_header(&payload).as_bytes().to_vec();
    // The first byte holds the FIN bit (0x80) and the opcode: 0 continuation, 1 text, 2 binary, 8 close, 9 ping, 0xA
    // pong.
    out[0] = match rng.below(12) {
        0 => rng.u64() as u8,
        1 => 0x88,
        2..5 => [0x89, 0x8A, 0x80][rng.below(3)],
        // Non-final fragments.
        5 | 6 => [0x00, 0x01, 0x02][rng.below(3)],
        _ => [0x81, 0x82][rng.below(2)],
    };
    if !rng.one_in(50) {
        out[1] |= 0x80;
        let mask = rng.u64().to_be_bytes();
        out.extend_from_slice(&mask[..4]);
        out.extend(payload.iter().zip(mask[..4].iter().cycle()).map(|(b, m)| b ^ m));
    }
    out
}

fn generate_stream(rng: &mut FuzzRng) -> Vec<u8> {
    let mut out = if rng.one_in(8) { rng.bytes(200) } else { REQUEST.into() };
    if rng.one_in(4) {
        rng.corrupt(&mut out);
    }
    if rng.one_in(16) {
        // Add a long header, which may exceed the request size limit. Offset 16 is the end of the request line.
        let filler = ["X: ", &"y".repeat(rng.below(10_000)), "\r\n"].concat();
        out.splice(16.min(out.len())..16.min(out.len()), filler.into_bytes());
    }
    let mut frames: Vec<u8> = (0..rng.below(12)).flat_map(|_| generate_frame(rng)).collect();
    if rng.one_in(3) {
        rng.corrupt(&mut frames);
    }
    out.extend(frames);
    out
}

/// Processes `chunks` like `Reactor::on_bytes`, including dropping or reusing an idle decoder.
fn serve(chunks: &[&[u8]]) -> Vec<Outcome> {
    let mut outcomes = Vec::new();
    let mut pending_handshake = Some(Handshake::default());
    let mut spare_decoder = None;
    for chunk in chunks {
        let mut rest = chunk.to_vec();
        if let Some(handshake) = &mut pending_handshake {
            match handshake.feed(chunk) {
                HandshakeProgress::NeedMore => continue,
                HandshakeProgress::Refused(refusal) => {
                    assert!(refusal.response.starts_with("HTTP/1.1 4"));
                    outcomes.push(Outcome::Refused);
                    return outcomes;
                }
                HandshakeProgress::Accepted(accepted) => {
                    assert!(accepted.response.starts_with("HTTP/1.1 101") && accepted.rest.len() <= chunk.len());
                    outcomes.push(Outcome::Accepted);
                    pending_handshake = None;
                    rest = accepted.rest;
                }
            }
        }
        let mut decoder: Decoder = spare_decoder.take().unwrap_or_default();
        for event in decoder.decode(&rest) {
            let is_last = matches!(event, Event::Close(_) | Event::Violation(_));
            outcomes.push(Outcome::Event(event));
            if is_last {
                return outcomes;
            }
        }
        spare_decoder = Some(decoder).filter(|decoder| !decoder.is_idle() || decoder.is_reusable());
    }
    outcomes
}

#[test]
fn fuzz_websocket() {
    run_rounds("websocket", |rng| {
        let stream = generate_stream(rng);
        let unsplit = serve(&[&stream]);
        let payload_lens = unsplit.iter().map(|outcome| match outcome {
            Outcome::Event(Event::Data(payload)) => payload.len(),
            Outcome::Event(Event::Ping(response) | Event::Close(response)) => {
                assert!(response.len() <= 127, "a control frame is longer than 127 bytes");
                0
            }
            _ => 0,
        });
        let payload_bytes: usize = payload_lens.inspect(|len| assert!(*len <= limits::INBOUND_BYTES_MAX)).sum();
        assert!(payload_bytes <= stream.len(), "the payloads are larger than the input");
        let chunks = rng.split_randomly(&stream);
        let lens: Vec<usize> = chunks.iter().map(|p| p.len()).collect();
        assert!(serve(&chunks) == unsplit, "chunk lengths {lens:?}, input {:?}", Bytes::from(stream));
    });
}
