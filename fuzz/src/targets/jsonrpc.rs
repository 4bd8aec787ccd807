//! Fuzzes the server's JSON-RPC decoder and the client's reply parser. The decoder runs both in stream mode (TCP) and
//! in message mode (WebSocket), where each chunk is a complete message.
//!
//! Input layout: the number of *chunk specs* (low four bits of one byte), the chunk specs, and the JSON text. The specs
//! are used cyclically to split the text into chunks. Each spec is one byte whose low seven bits are the chunk length
//! minus 1.

use bytes::{Bytes, BytesMut};
use wukong_proto::jsonrpc::{self, Decoder, Document, ErrorKind, Reply, ReplyBody, RequestError};
use wukong_proto::{Frame, Recv, Text};

type DecodeResults = Vec<Result<Document, RequestError>>;

/// Runs the target on one input. Panics if a check fails.
pub fn run(input: &[u8]) {
    let Some((count, rest)) = input.split_first() else {
        return;
    };
    let Some((chunk_specs, text)) = rest.split_at_checked(usize::from(count & 0x0F)) else {
        return;
    };
    let text = Bytes::copy_from_slice(text);
    let as_stream = decode_in_chunks(&text, &[], false);
    assert_eq!(decode_in_chunks(&text, chunk_specs, false), as_stream);
    // In message mode the result depends on the chunks, so this call only checks that the decoder does not panic.
    decode_in_chunks(&text, chunk_specs, true);
    let as_messages = decode_in_chunks(&text, &[], true);
    for (document, stream) in as_messages.iter().zip(&as_stream) {
        // The two modes may differ in two cases. First, message mode may report a different result if that result is an
        // error, for example for an incomplete document at the end. Second, message mode treats the byte 0x1E (record
        // separator) as the end of a message.
        assert!(document == stream || text.contains(&0x1E) || document.is_err());
    }
    for result in as_stream.iter().chain(&as_messages) {
        match result {
            Ok(Document::Frame(frame, id)) => round_trip(frame, id),
            Ok(Document::Ignored) => {}
            Err(refusal) => check_refusal(refusal),
        }
    }
    if let Ok(reply) = jsonrpc::parse_reply(&text) {
        let mut out = BytesMut::new();
        jsonrpc::put_reply(&reply, &mut out);
        let encoded = out.freeze();
        match (jsonrpc::parse_reply(&encoded), reply.body) {
            // A payload that is a JSON object loses its surrounding whitespace.
            (Ok(Reply { body: ReplyBody::Recv(actual), .. }), ReplyBody::Recv(expected)) => {
                assert_eq!(actual.payload.trim_ascii(), expected.payload.trim_ascii(), "{encoded:?}");
                let payload = expected.payload.clone();
                assert_eq!(Recv { payload, ..actual }, expected, "{encoded:?}");
            }
            (decoded, body) => assert_eq!(decoded, Ok(Reply { id: reply.id, body }), "{encoded:?}"),
        }
    }
}

fn decode_in_chunks(text: &Bytes, chunk_specs: &[u8], message_mode: bool) -> DecodeResults {
    let (mut decoder, mut results, mut rest) = (Decoder::new(message_mode), DecodeResults::new(), text.clone());
    let mut specs = chunk_specs.iter().cycle();
    while !rest.is_empty() {
        let len = specs.next().map_or(rest.len(), |spec| usize::from(spec & 0x7F) + 1);
        decoder.feed(rest.split_to(len.min(rest.len())));
        // Sometimes feed another chunk before decoding.
        if message_mode && len.is_multiple_of(3) && !rest.is_empty() {
            continue;
        }
        loop {
            match decoder.next() {
                Ok(Some(document)) => results.push(Ok(document)),
                Ok(None) => break,
                Err(refusal) => {
                    let fatal = !message_mode && matches!(refusal.kind, ErrorKind::Syntax | ErrorKind::TooDeep);
                    results.push(Err(refusal));
                    if fatal {
                        return results;
                    }
                }
            }
        }
        assert!(!message_mode || decoder.buffered() == 0);
    }
    results
}

/// Checks that a decoded request can be encoded and decodes to the same request.
fn round_trip(frame: &Frame, id: &Text) {
    let mut out = BytesMut::new();
    match frame {
        Frame::Connect(connect) => jsonrpc::put_connect(id, connect, &mut out),
        Frame::Send(send) => jsonrpc::put_send(id, send, &mut out),
        // A RECVACK has no response, so it is encoded without an ID.
        Frame::RecvAck(ack) => jsonrpc::put_recv_ack(ack, &mut out),
        Frame::Sub(sub) => jsonrpc::put_sub(id, sub, &mut out),
        Frame::Event(event) => jsonrpc::put_event_request(id, event, &mut out),
        Frame::Ping => jsonrpc::put_ping(id, &mut out),
        Frame::Disconnect(disconnect) => jsonrpc::put_disconnect_request(id, disconnect, &mut out),
        other => panic!("not a client frame: {other:?}"),
    }
    let encoded = out.freeze();
    let decoded = decode_in_chunks(&encoded, &[], true);
    let id = if matches!(frame, Frame::RecvAck(_)) { &Text::EMPTY } else { id };
    assert_eq!(decoded, [Ok(Document::Frame(frame.clone(), id.clone()))], "{encoded:?}");
}

/// Checks that the error response to a rejected request is valid and carries the request's ID.
fn check_refusal(refusal: &RequestError) {
    let mut out = BytesMut::new();
    jsonrpc::put_error(&refusal.id, 0, &refusal.kind, &mut out);
    let encoded = out.freeze();
    match jsonrpc::parse_reply(&encoded) {
        Ok(Reply { id, body: ReplyBody::Error { code: 0, .. } }) => assert_eq!(id, refusal.id),
        other => panic!("{encoded:?} is read as {other:?}"),
    }
}
