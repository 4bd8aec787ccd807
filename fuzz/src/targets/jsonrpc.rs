//! The JSON-RPC decoder: arbitrary bytes, as a stream cut anywhere and as messages; and what a client reads.
//!
//! Input: one byte that counts the piece bytes that follow (low nibble), then the text. The text is cut into pieces of the given
//! lengths, over and over.

use bytes::{Bytes, BytesMut};
use wukong_proto::jsonrpc::{self, Decoder, Document, Fault, Refusal, Reply, Said};
use wukong_proto::{Frame, Recv, Text};

type Read = Vec<Result<Document, Refusal>>;

/// Checks one input, and panics on a violation.
pub fn run(input: &[u8]) {
    let Some((count, rest)) = input.split_first() else {
        return;
    };
    let Some((pieces, text)) = rest.split_at_checked(usize::from(count & 0x0F)) else {
        return;
    };
    let text = Bytes::copy_from_slice(text);
    let whole = in_pieces(&text, &[], false);
    assert_eq!(in_pieces(&text, pieces, false), whole);
    in_pieces(&text, pieces, true);
    let message = in_pieces(&text, &[], true);
    for (document, stream) in message.iter().zip(&whole) {
        // Only the end of the message and the separator make a difference.
        assert!(document == stream || text.contains(&0x1E) || document.is_err());
    }
    for read in whole.iter().chain(&message) {
        match read {
            Ok(Document::Frame(frame, id)) => round_trip(frame, id),
            Ok(Document::Ignored) => {}
            Err(refusal) => refused(refusal),
        }
    }
    if let Ok(reply) = jsonrpc::reply(&text) {
        let mut out = BytesMut::new();
        jsonrpc::put_reply(&reply, &mut out);
        let written = out.freeze();
        match (jsonrpc::reply(&written), reply.said) {
            // An object loses the white space around it.
            (Ok(Reply { said: Said::Recv(told), .. }), Said::Recv(said)) => {
                assert_eq!(told.payload.trim_ascii(), said.payload.trim_ascii(), "{written:?}");
                let payload = said.payload.clone();
                assert_eq!(Recv { payload, ..told }, said, "{written:?}");
            }
            (again, said) => assert_eq!(again, Ok(Reply { id: reply.id, said }), "{written:?}"),
        }
    }
}

fn in_pieces(text: &Bytes, pieces: &[u8], messages: bool) -> Read {
    let (mut decoder, mut read, mut rest) = (Decoder::new(messages), Read::new(), text.clone());
    let mut cuts = pieces.iter().cycle();
    while !rest.is_empty() {
        let len = cuts.next().map_or(rest.len(), |cut| usize::from(cut & 0x7F) + 1);
        decoder.feed(rest.split_to(len.min(rest.len())));
        // Some pieces wait for the next.
        if messages && len.is_multiple_of(3) && !rest.is_empty() {
            continue;
        }
        loop {
            match decoder.next() {
                Ok(Some(document)) => read.push(Ok(document)),
                Ok(None) => break,
                Err(refusal) => {
                    let lost = !messages && matches!(refusal.fault, Fault::Syntax | Fault::TooDeep);
                    read.push(Err(refusal));
                    if lost {
                        return read;
                    }
                }
            }
        }
        assert!(!messages || decoder.buffered() == 0);
    }
    read
}

/// What was decoded can be written, and means the same.
fn round_trip(frame: &Frame, id: &Text) {
    let mut out = BytesMut::new();
    match frame {
        Frame::Connect(connect) => jsonrpc::put_connect(id, connect, &mut out),
        Frame::Send(send) => jsonrpc::put_send(id, send, &mut out),
        // The id of a RECVACK is of no use.
        Frame::RecvAck(ack) => jsonrpc::put_recv_ack(ack, &mut out),
        Frame::Ping => jsonrpc::put_ping(id, &mut out),
        Frame::Disconnect(disconnect) => jsonrpc::put_leave(id, disconnect, &mut out),
        other => panic!("no client says {other:?}"),
    }
    let written = out.freeze();
    let again = in_pieces(&written, &[], true);
    let id = if matches!(frame, Frame::RecvAck(_)) { &Text::EMPTY } else { id };
    assert_eq!(again, [Ok(Document::Frame(frame.clone(), id.clone()))], "{written:?}");
}

/// Every refusal can be answered.
fn refused(refusal: &Refusal) {
    let mut out = BytesMut::new();
    jsonrpc::put_error(&refusal.id, 0, &refusal.fault, &mut out);
    let written = out.freeze();
    match jsonrpc::reply(&written) {
        Ok(Reply { id, said: Said::Error { code: 0, .. } }) => assert_eq!(id, refusal.id),
        other => panic!("{written:?} is read as {other:?}"),
    }
}
