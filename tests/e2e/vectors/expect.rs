//! Checks that the server's reaction on a live connection is the one that a test vector specifies. If it is not, a
//! check returns an error that describes the difference.

use super::raw_conn::{RawConn, ReadResult};
use std::time::Duration;
use wukong_proto::{Frame, ReasonCode};
use wukong_tests::support::TIMEOUT;

/// Time to wait before concluding that the server does not react.
const SILENCE_WINDOW: Duration = Duration::from_millis(400);

/// The time for which the server keeps a connection open after it has rejected the login, in milliseconds. The tests
/// set it as the server's `refused-close` timeout. It must be longer than `SILENCE_WINDOW`.
pub const REFUSED_CLOSE_MS: u64 = 600;

type CheckResult = Result<(), String>;

/// Expects the server to close the connection without sending another frame.
pub fn closed(conn: &mut RawConn) -> CheckResult {
    match conn.read_frame(TIMEOUT) {
        ReadResult::Closed => Ok(()),
        result => Err(format!("expected the connection to close, got {result:?}")),
    }
}

/// Expects the server to close the connection, but no earlier than `SILENCE_WINDOW` after the last write. The server
/// delays the close after a rejected login, so that the client can close first.
pub fn delayed_close(conn: &mut RawConn) -> CheckResult {
    match conn.read_frame(TIMEOUT) {
        ReadResult::Closed if conn.last_write.elapsed() < SILENCE_WINDOW => {
            Err("the server closed the connection too early".into())
        }
        ReadResult::Closed => Ok(()),
        result => Err(format!("expected the connection to close after a delay, got {result:?}")),
    }
}

/// Expects any frame and returns it.
pub fn frame(conn: &mut RawConn) -> Result<Frame, String> {
    match conn.read_frame(TIMEOUT) {
        ReadResult::Frame(frame) => Ok(*frame),
        result => Err(format!("expected a frame, got {result:?}")),
    }
}

/// Expects a CONNACK with the reason code `reason`.
pub fn conn_ack(conn: &mut RawConn, reason: u8) -> Result<wukong_proto::ConnAck, String> {
    match frame(conn)? {
        Frame::ConnAck(ack) if ack.reason == ReasonCode(reason) => Ok(ack),
        other => Err(format!("expected CONNACK {reason}, got {other:?}")),
    }
}

/// Expects a SENDACK whose reason code satisfies `is_allowed`.
pub fn send_ack(conn: &mut RawConn, is_allowed: impl Fn(u8) -> bool) -> Result<wukong_proto::SendAck, String> {
    match frame(conn)? {
        Frame::SendAck(ack) if is_allowed(ack.reason.0) => Ok(ack),
        other => Err(format!("expected SENDACK with an allowed reason code, got {other:?}")),
    }
}

fn pong(conn: &mut RawConn) -> CheckResult {
    match frame(conn)? {
        Frame::Pong => Ok(()),
        other => Err(format!("expected PONG, got {other:?}")),
    }
}

/// Checks that the connection is open and has no pending frames: the next frame after a PING (0x70) must be a PONG.
pub fn alive(conn: &mut RawConn) -> CheckResult {
    conn.write(&[0x70]);
    pong(conn)
}

fn silence(conn: &mut RawConn) -> CheckResult {
    match conn.read_frame(SILENCE_WINDOW) {
        ReadResult::Timeout => Ok(()),
        result => Err(format!("expected no response, got {result:?}")),
    }
}

/// Checks that the server reacts as `expected` says. `expected` is the field of that name in a vector.
///
/// `unauthenticated` is `true` if the vector was sent before login. `has_send` is `true` if the vector starts with a
/// SEND frame.
pub fn outcome(conn: &mut RawConn, expected: &str, unauthenticated: bool, has_send: bool) -> CheckResult {
    let parse_reason = |prefix: &str| expected.strip_prefix(prefix)?.split(',').next()?.parse::<u8>().ok();
    if let Some(reason) = parse_reason("connack:") {
        let ack = conn_ack(conn, reason)?;
        if !ack.server_key.is_empty() || !ack.salt.is_empty() || ack.time_diff != 0 {
            return Err(format!("a rejected login must not reveal the key, salt or server time: {ack:?}"));
        }
        return delayed_close(conn);
    }
    if let Some(reason) = parse_reason("sendack:") {
        let ack = send_ack(conn, |r| r == reason)?;
        if ack.message_seq != 0 {
            return Err(format!("a rejected message must have seq 0: {ack:?}"));
        }
        return alive(conn);
    }
    match expected {
        "close" => closed(conn),
        "wait" => silence(conn),
        "ignore" => silence(conn).and_then(|()| alive(conn)),
        "pong" => pong(conn).and_then(|()| alive(conn)),
        "pong, then close (type 0)" => pong(conn).and_then(|()| closed(conn)),
        // Reason code 1 means success.
        "accept" if unauthenticated => conn_ack(conn, 1).and_then(|_| alive(conn)),
        "accept" if has_send => send_ack(conn, |r| r == 1).and_then(|_| alive(conn)),
        "accept" => alive(conn),
        // The vector is a CONNECT followed by a PING. The server must hold the PING until it has sent the CONNACK.
        _ if expected.starts_with("hold:") => conn_ack(conn, 1).and_then(|_| pong(conn)).and_then(|()| alive(conn)),
        _ if expected.starts_with("suback or ignore") => {
            conn.write(&[0x70]);
            match frame(conn)? {
                Frame::SubAck(_) => pong(conn),
                // The PONG overtakes a SUBACK that waits for the channel's leader.
                Frame::Pong if matches!(frame(conn)?, Frame::SubAck(_)) => Ok(()),
                other => Err(format!("expected SUBACK and PONG, got {other:?}")),
            }
        }
        _ => Err(format!("unknown expected outcome '{expected}' in the vector")),
    }
}
