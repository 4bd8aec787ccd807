//! Fuzzes the decoder of the binary client protocol. The result must not depend on how the stream is split into chunks,
//! and every decoded frame must stay the same when it is encoded and decoded again.
//!
//! Input layout:
//!
//! 1. The protocol version (low seven bits of one byte). If the high bit is set, the decoder adopts each CONNECT's
//!    version.
//! 2. The number of *chunk specs* (low four bits of one byte). The specs say how to split the stream.
//! 3. The chunk specs, one byte each, used cyclically. The low seven bits are the chunk length minus 1. If the high bit
//!    is set, at most one frame is read before the next chunk is fed.
//! 4. The stream.

use bytes::{Bytes, BytesMut};
use wukong_proto::{Decoder, Detection, FRAME_BODY_MAX, Frame, MAX_VERSION, Violation, decode_one, detect, encode};

/// The decoded frames, each with the version used to decode it, and the violation that ended decoding, if any.
type DecodeResult = (Vec<(u8, Frame)>, Option<Violation>);

/// Runs the target on one input. Panics if a check fails.
pub fn run(input: &[u8]) {
    let [first, count, rest @ ..] = input else {
        return;
    };
    let (version, adopt_version) = (first & 0x7F, first & 0x80 != 0);
    let Some((chunk_specs, stream)) = rest.split_at_checked(usize::from(count & 0x0F)) else {
        return;
    };
    let stream = Bytes::copy_from_slice(stream);

    if let Detection::Detected(_, skip) = detect(&stream) {
        assert!(skip < stream.len());
    }
    let expected = decode_in_chunks(&stream, &[], version, adopt_version);
    assert_eq!(decode_one_by_one(&stream, version, adopt_version), expected);
    assert_eq!(decode_in_chunks(&stream, chunk_specs, version, adopt_version), expected);
    for (version, frame) in &expected.0 {
        round_trip(frame, *version);
    }
    if let Some(violation) = expected.1 {
        assert!(!violation.to_string().is_empty());
    }
}

fn next_version(frame: &Frame, version: u8, adopt_version: bool) -> u8 {
    match frame {
        Frame::Connect(connect) if adopt_version => connect.version.min(MAX_VERSION),
        _ => version,
    }
}

fn decode_in_chunks(stream: &Bytes, chunk_specs: &[u8], version: u8, adopt_version: bool) -> DecodeResult {
    let mut decoder = Decoder::new(version);
    let mut frames = Vec::new();
    let mut rest = stream.clone();
    let mut specs = chunk_specs.iter().cycle();
    while !rest.is_empty() {
        let (len, feed_ahead) =
            specs.next().map_or((rest.len(), false), |spec| (usize::from(spec & 0x7F) + 1, spec & 0x80 != 0));
        decoder.feed(rest.split_to(len.min(rest.len())));
        let pause = feed_ahead && !rest.is_empty();
        loop {
            let version = decoder.version();
            match decoder.next() {
                Ok(Some(frame)) => {
                    decoder.set_version(next_version(&frame, version, adopt_version));
                    frames.push((version, frame));
                    if pause {
                        break;
                    }
                }
                Ok(None) => {
                    // A frame header has at most 5 bytes.
                    assert!(decoder.buffered() < FRAME_BODY_MAX + 5);
                    break;
                }
                Err(violation) => {
                    assert_eq!((decoder.buffered(), decoder.next()), (0, Err(violation)));
                    return (frames, Some(violation));
                }
            }
        }
    }
    (frames, None)
}

fn decode_one_by_one(stream: &Bytes, mut version: u8, adopt_version: bool) -> DecodeResult {
    let mut frames = Vec::new();
    let mut rest = stream.clone();
    loop {
        match decode_one(&rest, version) {
            Ok(Some((frame, consumed))) => {
                rest = rest.slice(consumed..);
                let next = next_version(&frame, version, adopt_version);
                frames.push((version, frame));
                version = next;
            }
            Ok(None) => return (frames, None),
            Err(violation) => return (frames, Some(violation)),
        }
    }
}

/// Checks that a decoded frame can be encoded, decodes to the same frame, and encodes to the same bytes again.
fn round_trip(frame: &Frame, version: u8) {
    let mut out = BytesMut::new();
    encode(frame, version, &mut out).expect("a decoded frame can be encoded in its version");
    let encoded = out.freeze();
    let Ok(Some((decoded, consumed))) = decode_one(&encoded, version) else {
        panic!("{frame:?} was encoded as {encoded:?}, which does not decode")
    };
    assert_eq!((&decoded, consumed), (frame, encoded.len()));
    let mut out = BytesMut::new();
    encode(&decoded, version, &mut out).expect("the same frame was encoded before");
    assert_eq!(out, encoded);
}
