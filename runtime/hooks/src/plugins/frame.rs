//! The framing of `wkrpc`, the protocol between the server and plugins (backend-integration 3.2). Decodes the frames
//! that a plugin sends and encodes the frames that the server sends.
//!
//! A frame consists of `WUKONG`, a type byte, the body length (big-endian) and the body. Integers in the body are
//! little-endian. A heartbeat has no length and no body.

use super::limits::FRAME_BYTES_MAX;
use bytes::{Buf, Bytes, BytesMut};

const MAGIC: &[u8] = b"WUKONG";
const CONNECT: u8 = 1;
const CONNACK: u8 = 2;
const REQUEST: u8 = 3;
const RESPONSE: u8 = 4;
const HEARTBEAT: u8 = 5;
const MESSAGE: u8 = 6;

/// Response status: success.
pub const OK: u8 = 0;
/// Response status: the request failed, and the body is the error message.
pub const ERROR: u8 = 1;
/// Response status: the path is unknown.
pub const NOT_FOUND: u8 = 2;

/// A frame received from a plugin.
#[derive(Debug, PartialEq, Eq)]
pub enum Frame {
    /// The first frame of a connection. `uid` is the plugin number, which despite its name is the plugin's string id.
    Connect {
        id: u64,
        uid: String,
    },
    Request(Request),
    Response {
        id: u64,
        status: u8,
        body: Bytes,
    },
    Heartbeat,
    /// A `CONNACK` or `MESSAGE` frame. The server ignores the content of both.
    Other,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Request {
    pub id: u64,
    pub path: String,
    pub body: Bytes,
}

/// A violation of the framing.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    #[error("the plugin sent a frame that does not start with WUKONG")]
    BadMagic,
    #[error("the plugin sent a frame of {0} bytes; the limit is {FRAME_BYTES_MAX}")]
    TooLarge(usize),
    #[error("the plugin sent a malformed frame of type {0}")]
    Malformed(u8),
}

/// Removes and returns the first frame of `input`, or returns `None` if the frame is incomplete. After an error, the
/// connection must be closed.
pub fn decode(input: &mut BytesMut) -> Result<Option<Frame>, FrameError> {
    if !input.iter().zip(MAGIC).all(|(actual, expected)| actual == expected) {
        return Err(FrameError::BadMagic);
    }
    let Some((&kind, mut rest)) = input.get(MAGIC.len()..).and_then(<[u8]>::split_first) else { return Ok(None) };
    if kind == HEARTBEAT {
        input.advance(MAGIC.len() + 1);
        return Ok(Some(Frame::Heartbeat));
    }
    let Ok(length) = rest.try_get_u32().map(|length| length as usize) else { return Ok(None) };
    if length > FRAME_BYTES_MAX {
        return Err(FrameError::TooLarge(length));
    }
    let Some(body) = rest.get(..length) else { return Ok(None) };
    let frame = parse(kind, body).ok_or(FrameError::Malformed(kind))?;
    let frame_len = input.len() - rest.len() + length;
    input.advance(frame_len);
    Ok(Some(frame))
}

fn parse(kind: u8, mut body: &[u8]) -> Option<Frame> {
    let body = &mut body;
    let id = body.try_get_u64_le().ok()?;
    Some(match kind {
        CONNECT => Frame::Connect { id, uid: read_string(body)? },
        REQUEST => Frame::Request(Request { id, path: read_string(body)?, body: read_content(body)? }),
        RESPONSE => {
            let status = body.try_get_u8().ok()?;
            let _timestamp = body.try_get_i64_le().ok()?;
            Frame::Response { id, status, body: read_content(body)? }
        }
        CONNACK | MESSAGE => Frame::Other,
        _ => return None,
    })
}

fn read_string(body: &mut &[u8]) -> Option<String> {
    let length = usize::from(body.try_get_u16_le().ok()?);
    String::from_utf8(body.split_off(..length)?.to_vec()).ok()
}

/// Reads length-prefixed content and returns a copy. A slice would keep the whole read buffer alive, so a queued
/// request would use more memory than is counted against the queue limit.
fn read_content(body: &mut &[u8]) -> Option<Bytes> {
    let length = body.try_get_u32_le().ok()? as usize;
    body.get(..length).map(Bytes::copy_from_slice)
}

/// Encodes a frame. The body consists of the id, the type-specific `fields` and the length-prefixed `content`.
fn encode(kind: u8, id: u64, fields: [&[u8]; 2], content: &[u8]) -> Vec<u8> {
    let id = id.to_le_bytes();
    let size = (content.len() as u32).to_le_bytes();
    let length = (id.len() + fields[0].len() + fields[1].len() + size.len() + content.len()) as u32;
    [MAGIC, &[kind], &length.to_be_bytes(), &id, fields[0], fields[1], &size, content].concat()
}

pub fn connack(id: u64) -> Vec<u8> {
    encode(CONNACK, id, [&[OK], &[]], &[])
}

pub fn request(id: u64, path: &'static str, body: &[u8]) -> Vec<u8> {
    encode(REQUEST, id, [&(path.len() as u16).to_le_bytes(), path.as_bytes()], body)
}

/// Encodes the response to request `id`. Its timestamp field is always 0.
pub fn response(id: u64, status: u8, body: &[u8]) -> Vec<u8> {
    encode(RESPONSE, id, [&[status], &0_i64.to_le_bytes()], body)
}

/// Encodes a one-way message, to which the plugin does not respond. Its id and timestamp are always 0.
pub fn message(kind: u32, content: &[u8]) -> Vec<u8> {
    encode(MESSAGE, 0, [&kind.to_le_bytes(), &0_u64.to_le_bytes()], content)
}

pub fn heartbeat() -> Vec<u8> {
    [MAGIC, &[HEARTBEAT]].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONNECT_HEX: &str = "57554b4f4e47 01 00000017 0100000000000000 0700 776b2e64656d6f 0000 00000000";
    const HEARTBEAT_HEX: &str = "57554b4f4e47 05";
    const STOP_REQUEST_HEX: &str = "57554b4f4e47 03 00000013 0700000000000000 0500 2f73746f70 00000000";
    const OK_RESPONSE_HEX: &str = "57554b4f4e47 04 00000015 0700000000000000 00 0000000000000000 00000000";
    const ERROR_RESPONSE_HEX: &str = "57554b4f4e47 04 00000019 0700000000000000 01 0000000000000000 04000000 6f6f7073";

    fn hex(text: &str) -> Vec<u8> {
        let digits = text.replace(' ', "");
        (0..digits.len()).step_by(2).map(|at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap()).collect()
    }

    #[test]
    fn encoding_matches_test_vectors() {
        assert_eq!(connack(1), hex("57554b4f4e47 02 0000000d 0100000000000000 00 00000000"));
        assert_eq!(heartbeat(), hex(HEARTBEAT_HEX));
        assert_eq!(request(7, "/stop", b""), hex(STOP_REQUEST_HEX));
        assert_eq!(response(7, OK, b""), hex(OK_RESPONSE_HEX));
        assert_eq!(response(7, ERROR, b"oops"), hex(ERROR_RESPONSE_HEX));
    }

    #[test]
    fn test_vectors_decode_one_byte_at_a_time() {
        let (mut input, mut frames) = (BytesMut::new(), Vec::new());
        for byte in hex(&[CONNECT_HEX, HEARTBEAT_HEX, STOP_REQUEST_HEX, OK_RESPONSE_HEX, ERROR_RESPONSE_HEX].concat()) {
            input.extend_from_slice(&[byte]);
            frames.extend(decode(&mut input).unwrap());
        }
        let expected = [
            Frame::Connect { id: 1, uid: "wk.demo".into() },
            Frame::Heartbeat,
            Frame::Request(Request { id: 7, path: "/stop".into(), body: Bytes::new() }),
            Frame::Response { id: 7, status: OK, body: Bytes::new() },
            Frame::Response { id: 7, status: ERROR, body: "oops".into() },
        ];
        assert_eq!(frames, expected);
        assert!(input.is_empty());
    }

    #[test]
    fn malformed_frames_are_rejected() {
        let (long_path, long_body) =
            (STOP_REQUEST_HEX.replace("0500", "ff00"), ERROR_RESPONSE_HEX.replace("04000000", "05000000"));
        let unknown = STOP_REQUEST_HEX.replace(" 03 ", " 07 ");
        for malformed in
            ["47", "57554b4f4e47 03 ffffffff", "57554b4f4e47 03 00000000", &long_path, &long_body, &unknown]
        {
            assert!(decode(&mut hex(malformed).as_slice().into()).is_err(), "{malformed}");
        }
    }
}
