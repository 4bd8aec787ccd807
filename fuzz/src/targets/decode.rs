//! The client frame decoder: arbitrary bytes, cut anywhere, at any version.
//!
//! Input: one byte of version (high bit: adopt the version of each CONNECT), one byte whose low nibble counts the piece
//! bytes that follow, then the stream. The stream is cut into pieces of the given lengths, over and over; after a
//! piece byte with the high bit at most one frame is read before the next piece is fed.

use bytes::{Bytes, BytesMut};
use wukong_proto::{Decoder, Detection, FRAME_BODY_MAX, Frame, MAX_VERSION, Violation, decode_one, detect, encode};

/// Each frame with the version it was read at, and how it ended.
type DecodeResult = (Vec<(u8, Frame)>, Option<Violation>);

/// Checks one input, and panics on a violation.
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

/// What was decoded can be encoded, and that is the same frame in its only canonical form.
fn round_trip(frame: &Frame, version: u8) {
    let mut out = BytesMut::new();
    encode(frame, version, &mut out).expect("a decoded frame fits its version");
    let encoded = out.freeze();
    let Ok(Some((decoded, consumed))) = decode_one(&encoded, version) else { panic!("{frame:?} became {encoded:?}") };
    assert_eq!((&decoded, consumed), (frame, encoded.len()));
    let mut out = BytesMut::new();
    encode(&decoded, version, &mut out).expect("it fitted before");
    assert_eq!(out, encoded);
}
