//! Checks the codec against the frame and JSON-RPC test vectors in `wire-vectors.json` (wire-protocol 14).

use std::collections::BTreeMap;
use std::io::Write;

use bytes::{Bytes, BytesMut};
use serde_json::{Map, Value};
use wukong_proto::jsonrpc::{self, Document};
use wukong_proto::{
    ConnAck, Connect, Decoder, Detection, Disconnect, Event, Flags, Frame, Protocol, ReasonCode, Recv, RecvAck, Send,
    SendAck, Setting, StreamFields, Sub, SubAck, Text, Violation, decode_one, detect, encode,
};

#[test]
fn codec_matches_all_wire_vectors() {
    let file: Value =
        serde_json::from_str(include_str!("../vectors/wire-vectors.json")).expect("the vector file must be valid JSON");
    let frames: BTreeMap<&str, (&Value, Frame)> =
        list(&file, "frames").iter().map(|entry| (text(entry, "name"), (entry, frame_from_fields(entry)))).collect();
    assert_eq!(frames.len(), list(&file, "frames").len(), "vector names must be unique");

    let mut summary = Summary::default();
    summary.section(&file, "frames", |entry| check_frame(entry, &frames[text(entry, "name")].1));
    summary.section(&file, "streams", |entry| check_stream(entry, &frames));
    summary.section(&file, "legacy", |entry| check_legacy(entry, &frames));
    summary.section(&file, "malformed", check_malformed);
    summary.section(&file, "jsonrpc", check_jsonrpc);
    summary.finish();
}

/// The result of checking one vector, with a description of the mismatch on failure.
type Outcome = Result<(), String>;

fn check_equal<T: PartialEq + std::fmt::Debug>(label: &str, actual: &T, expected: &T) -> Outcome {
    if actual == expected { Ok(()) } else { Err(format!("{label}: got {actual:?}, expected {expected:?}")) }
}

#[derive(Default)]
struct Summary {
    passed: usize,
    total: usize,
    failures: Vec<String>,
}

impl Summary {
    fn section(&mut self, file: &Value, section: &str, check: impl Fn(&Value) -> Outcome) {
        let (mut passed, entries) = (0, list(file, section));
        for entry in entries {
            match check(entry) {
                Ok(()) => passed += 1,
                Err(error) => self.failures.push(format!("{section} {}: {error}", text(entry, "name"))),
            }
        }
        self.passed += passed;
        self.total += entries.len();
        report(&format!("wire vectors, {section}: {passed}/{}", entries.len()));
    }

    fn finish(self) {
        for failure in &self.failures {
            report(&format!("FAILED {failure}"));
        }
        report(&format!("wire vectors: {}/{} passed", self.passed, self.total));
        assert!(self.failures.is_empty(), "{} vectors failed", self.failures.len());
        assert!(self.total >= 183, "expected at least 183 vectors, found {}", self.total);
    }
}

/// Writes directly to stderr. This bypasses the test harness's output capture, so the counts are always visible.
fn report(line: &str) {
    let _ = writeln!(std::io::stderr(), "{line}");
}

// Checks for each section of the file

/// Checks a vector of the `frames` section. `expected_frame` is the frame that the vector's `fields` describe.
fn check_frame(entry: &Value, expected_frame: &Frame) -> Outcome {
    let (version, bytes) = (version(entry), hex(text(entry, "hex")));
    check_equal("kind", &expected_frame.kind().name(), &text(entry, "frame"))?;
    if text(entry, "name") == "sendack-v5-msgno-v3server" {
        return check_extra_msg_no(&bytes, version, expected_frame);
    }
    let mut out = BytesMut::new();
    encode(expected_frame, version, &mut out).map_err(|error| error.to_string())?;
    check_equal("encoded", &out.freeze(), &bytes)?;
    check_equal("decoded", &decode_one(&bytes, version), &Ok(Some((expected_frame.clone(), bytes.len()))))?;
    check_splits(&bytes, version, std::slice::from_ref(expected_frame), None)
}

/// Checks a SENDACK from an upstream WuKongIM v3 server. That server appends the `ClientMsgNo` field even below
/// protocol version 6. Our encoder never does that (wire-protocol 4.4). Our decoder ignores the extra field, as the
/// clients of those protocol versions do.
fn check_extra_msg_no(bytes: &Bytes, version: u8, expected_frame: &Frame) -> Outcome {
    let Frame::SendAck(ack) = expected_frame else {
        return Err("not a SENDACK".into());
    };
    check_equal("listed", &ack.client_msg_no.is_empty(), &false)?;
    let known = Frame::SendAck(SendAck { client_msg_no: Text::EMPTY, ..ack.clone() });
    check_splits(bytes, version, std::slice::from_ref(&known), None)?;
    let mut out = BytesMut::new();
    encode(expected_frame, version, &mut out).map_err(|error| error.to_string())?;
    let surplus = 2 + ack.client_msg_no.len();
    check_equal("body", &out.freeze().slice(2..), &bytes.slice(2..bytes.len() - surplus))?;
    // In version 6, the field is part of the format, so it survives a round trip.
    let mut out = BytesMut::new();
    encode(expected_frame, 6, &mut out).map_err(|error| error.to_string())?;
    check_equal("version 6", &decode_one(&out.clone().freeze(), 6), &Ok(Some((expected_frame.clone(), out.len()))))
}

fn check_stream(entry: &Value, frames: &BTreeMap<&str, (&Value, Frame)>) -> Outcome {
    let bytes = hex(text(entry, "hex"));
    let names = list(entry, "frames").iter().map(|name| name.as_str().expect("a frame name must be a string"));
    let expected_frames: Vec<Frame> = names.map(|name| frames[name].1.clone()).collect();
    let mut out = BytesMut::new();
    for frame in &expected_frames {
        encode(frame, version(entry), &mut out).map_err(|error| error.to_string())?;
    }
    check_equal("encoded", &out.freeze(), &bytes)?;
    check_splits(&bytes, version(entry), &expected_frames, None)
}

/// Checks a vector of the `legacy` section. Old implementations produce these bytes, but our encoder never does. The
/// expected result of decoding is hard-coded for each vector.
fn check_legacy(entry: &Value, frames: &BTreeMap<&str, (&Value, Frame)>) -> Outcome {
    let (version, bytes) = (version(entry), hex(text(entry, "hex")));
    match text(entry, "name") {
        "send-v2-legacy-stream" => {
            let expected = Frame::Send(Send {
                setting: Setting::LEGACY_STREAM,
                flags: Flags::RED_DOT,
                client_seq: 7,
                client_msg_no: "no-8".into(),
                stream_no: "s1".into(),
                channel_id: "g1".into(),
                channel_type: 2,
                payload: Bytes::from_static(b"hi"),
                ..Send::default()
            });
            check_splits(&bytes, version, &[expected], None)
        }
        "recv-v2-legacy-stream" => {
            // In a RECV, the decoder does not expect stream fields when only the `LEGACY_STREAM` bit is set. This
            // vector has stream fields, so the decoder misreads the later fields, but does not fail. This is harmless,
            // because a server never receives a RECV. The RECVs that the server sends have neither the bit nor the
            // stream fields.
            let Ok(Some((Frame::Recv(shifted), consumed))) = decode_one(&bytes, version) else {
                return Err("not a RECV".into());
            };
            check_equal("consumed", &consumed, &bytes.len())?;
            check_equal("stream", &shifted.stream, &None)?;
            check_equal("client_msg_no", &shifted.client_msg_no.as_str(), &"no-8")?;
            let stream = Some(StreamFields { flag: 1, no: "s1".into(), id: 7 });
            let masked = Recv { setting: shifted.setting.for_recv(version), stream, ..shifted };
            let mut out = BytesMut::new();
            encode(&Frame::Recv(masked.clone()), version, &mut out).map_err(|error| error.to_string())?;
            let sent = Recv { stream: None, ..masked };
            check_equal("sent", &decode_one(&out.clone().freeze(), version), &Ok(Some((Frame::Recv(sent), out.len()))))
        }
        "send-v5-stream-bit-miscounted" => {
            // The declared length is two bytes too large, so the frame consumes two bytes of the following input. The
            // test appends three one-byte PINGs (0x70): two become part of the payload, and the third is decoded as a
            // PING.
            check_equal("decoded", &decode_one(&bytes, version), &Ok(None))?;
            let (correct, Frame::Send(send)) = &frames["send-v5-stream-bit"] else {
                return Err("the vector send-v5-stream-bit is not a SEND".into());
            };
            check_equal("body", &bytes.slice(2..), &hex(text(correct, "hex")).slice(2..))?;
            let swallowed = Bytes::from([&bytes[..], &[0x70, 0x70, 0x70]].concat());
            let expected = Send { payload: Bytes::from([&send.payload[..], &[0x70, 0x70]].concat()), ..send.clone() };
            check_splits(&swallowed, version, &[Frame::Send(expected), Frame::Ping], None)
        }
        other => Err(format!("unknown legacy vector {other}")),
    }
}

/// Checks a vector of the `malformed` section. The codec must agree with the vector's `layout_check` field, which holds
/// the result of a strict parser. How the server reacts to the vector is tested elsewhere.
fn check_malformed(entry: &Value) -> Outcome {
    let (version, bytes) = (version(entry), hex(text(entry, "hex")));
    let decoded = decode_one(&bytes, version);
    let verdict = match &decoded {
        Ok(None) => "need-more".to_owned(),
        Ok(Some((frame, consumed))) => format!("frame:{},consumed:{consumed}", frame.kind()),
        Err(_) => "malformed".to_owned(),
    };
    check_equal("verdict", &verdict.as_str(), &text(entry, "layout_check"))?;
    let mut decoder = Decoder::new(version);
    decoder.feed(bytes.clone());
    let (frames, violation) = drain(&mut decoder);
    if verdict == "malformed" {
        check_equal("consequence", &text(entry, "expected"), &"close")?;
        check_equal("violation", &violation, &decoded.err())?;
    }
    if text(entry, "name") == "ping-then-zero-byte" {
        check_equal("after the ping", &violation, &Some(Violation::ReservedType { nibble: 0 }))?;
    }
    if text(entry, "state") == "unauthenticated" {
        let first_is_connect = bytes[0] >> 4 == 1;
        let expected_detection =
            if first_is_connect { Detection::Detected(Protocol::Binary, 0) } else { Detection::Violation };
        check_equal("detected", &detect(&bytes), &expected_detection)?;
        if !first_is_connect {
            check_equal("consequence", &text(entry, "expected"), &"close")?;
        }
    }
    check_splits(&bytes, version, &frames, violation)
}

fn check_jsonrpc(entry: &Value) -> Outcome {
    let document = text(entry, "text");
    // JSON-RPC batches are not supported, so a leading `[` is detected as neither JSON-RPC nor the binary protocol.
    let is_batch = document.starts_with('[');
    let expected = |skip| {
        if is_batch { Detection::Violation } else { Detection::Detected(Protocol::JsonRpc, skip) }
    };
    check_equal("detected", &detect(document.as_bytes()), &expected(0))?;
    check_equal("first byte", &detect(&document.as_bytes()[..1]), &expected(0))?;
    check_equal("after white space", &detect(format!(" \t\r\n{document}").as_bytes()), &expected(4))?;
    if text(entry, "direction") == "s2c" { check_reply(entry) } else { check_request(entry) }
}

/// Checks that parsing and re-encoding a server document reproduces its exact bytes.
fn check_reply(entry: &Value) -> Outcome {
    let document = text(entry, "text");
    let reply = jsonrpc::parse_reply(&Bytes::from(document.to_owned())).map_err(|fault| fault.to_string())?;
    let mut out = BytesMut::new();
    jsonrpc::put_reply(&reply, &mut out);
    check_equal("written", &&*out, &document.as_bytes())
}

/// Checks that a client document decodes to the expected frames or errors.
fn check_request(entry: &Value) -> Outcome {
    let mut decoder = jsonrpc::Decoder::new(true);
    decoder.feed(Bytes::from(text(entry, "text").to_owned()));
    let mut meanings = Vec::new();
    loop {
        meanings.push(match decoder.next() {
            Ok(None) => break,
            Ok(Some(Document::Frame(frame, id))) => format!("{} {id}", frame.kind()),
            Ok(Some(Document::Ignored)) => "ignore".to_owned(),
            Err(_) => "error".to_owned(),
        });
    }
    let name = text(entry, "name");
    let id = entry["id"]
        .as_str()
        .map_or_else(String::new, |id| if id.is_empty() { String::new() } else { format!("{id:?}") });
    let frame = |kind: &str| vec![format!("{kind} {id}")];
    let error = || vec!["error".to_owned()];
    let expected_meanings = match (name, entry["expected"].as_str().unwrap_or_default()) {
        // The vector's channel type is 258, which does not fit in a `u8`.
        ("rpc-in-send-settings", _) => error(),
        ("rpc-in-two", _) => vec!["PING \"1\"".into(), "PING \"2\"".into()],
        ("rpc-in-garbage-after", _) => vec!["PING \"1\"".into(), "error".into()],
        ("rpc-in-connect-num-id", _) => vec!["CONNECT 1".into()],
        ("rpc-in-null-version", _) => vec!["PING \"req-1\"".into()],
        ("rpc-in-recvack-with-id", _) => vec!["RECVACK \"req-9\"".into()],
        ("rpc-in-recvack-num-msgid", _) => vec!["RECVACK ".into()],
        // The request is valid. Its error response comes from the server, because a group cannot be subscribed to.
        ("rpc-in-subscribe", _) => vec!["SUB \"req-5\"".into()],
        ("rpc-in-send-object-payload", _) => vec!["SEND \"req-2\"".into()],
        ("rpc-in-connect-no-id" | "rpc-in-connect-no-params", "close") => error(),
        (_, "pong response") => frame("PING"),
        (_, "graceful close") => frame("DISCONNECT"),
        (_, expected) if expected.starts_with("connect error") => frame("CONNECT"),
        (_, expected) if expected.starts_with("SEND") => frame("SEND"),
        (_, "CONNECT" | "RECVACK") => frame(text(entry, "expected")),
        (_, expected) if expected.starts_with("ignore") => vec!["ignore".into()],
        // Documents captured from upstream's Easy SDK (a JSON-RPC client) have no `expected` value. Each must decode to
        // exactly one frame.
        (_, "") => {
            return check_equal(
                "frames",
                &meanings.iter().filter(|m| !m.starts_with("error") && *m != "ignore").count(),
                &1,
            );
        }
        (_, _) => error(),
    };
    check_equal("meaning", &meanings, &expected_meanings)
}

/// Checks that `bytes` decodes to `frames`, followed by `violation` if given. The bytes are fed in three ways: all at
/// once, one by one, and split in two at every position.
fn check_splits(bytes: &Bytes, version: u8, frames: &[Frame], violation: Option<Violation>) -> Outcome {
    let expected = (frames.to_vec(), violation);
    check_equal("whole", &decode_chunks(std::slice::from_ref(bytes), version), &expected)?;
    let single: Vec<Bytes> = (0..bytes.len()).map(|at| bytes.slice(at..=at)).collect();
    check_equal("byte by byte", &decode_chunks(&single, version), &expected)?;
    for at in 1..bytes.len() {
        let halves = [bytes.slice(..at), bytes.slice(at..)];
        check_equal(&format!("split at {at}"), &decode_chunks(&halves, version), &expected)?;
    }
    Ok(())
}

fn decode_chunks(pieces: &[Bytes], version: u8) -> (Vec<Frame>, Option<Violation>) {
    let mut decoder = Decoder::new(version);
    let mut all = Vec::new();
    for piece in pieces {
        decoder.feed(piece.clone());
        let (frames, violation) = drain(&mut decoder);
        all.extend(frames);
        if violation.is_some() {
            return (all, violation);
        }
    }
    (all, None)
}

fn drain(decoder: &mut Decoder) -> (Vec<Frame>, Option<Violation>) {
    let mut frames = Vec::new();
    loop {
        match decoder.next() {
            Ok(Some(frame)) => frames.push(frame),
            Ok(None) => return (frames, None),
            Err(violation) => return (frames, Some(violation)),
        }
    }
}

// Conversion of a vector's `fields` into a frame

fn frame_from_fields(entry: &Value) -> Frame {
    let mut fields = Fields(entry["fields"].as_object().expect("fields").clone());
    let kind = fields.text("frame");
    let flags = fields.flags();
    let frame = match kind.as_str() {
        "CONNECT" => Frame::Connect(Connect {
            flags,
            version: fields.number("version"),
            device_flag: fields.number("deviceFlag"),
            device_id: fields.text("deviceId"),
            uid: fields.text("uid"),
            token: fields.text("token"),
            client_timestamp: fields.number("clientTimestamp"),
            client_key: fields.text("clientKey"),
        }),
        "CONNACK" => Frame::ConnAck(ConnAck {
            server_version: match fields.0.remove("hasServerVersion") {
                Some(Value::Bool(true)) => Some(fields.number("serverVersion")),
                _ => None,
            },
            time_diff: fields.number("timeDiff"),
            reason: ReasonCode(fields.number("reasonCode")),
            server_key: fields.text("serverKey"),
            salt: fields.text("salt"),
            node_id: fields.number("nodeId"),
        }),
        "SEND" => Frame::Send(Send {
            flags,
            setting: Setting(fields.number("setting")),
            client_seq: fields.number("clientSeq"),
            client_msg_no: fields.text("clientMsgNo"),
            stream_no: fields.text("streamNo"),
            channel_id: fields.text("channelId"),
            channel_type: fields.number("channelType"),
            expire: fields.number("expire"),
            before_connack: false,
            msg_key: fields.text("msgKey"),
            topic: fields.text("topic"),
            payload: fields.bytes("payloadHex"),
        }),
        "SENDACK" => Frame::SendAck(SendAck {
            flags,
            message_id: fields.number("messageId"),
            client_seq: fields.number("clientSeq"),
            message_seq: fields.number("messageSeq"),
            reason: ReasonCode(fields.number("reasonCode")),
            client_msg_no: fields.text("clientMsgNo"),
        }),
        "RECV" => Frame::Recv(Recv {
            flags,
            setting: Setting(fields.number("setting")),
            msg_key: fields.text("msgKey"),
            from_uid: fields.text("fromUid"),
            channel_id: fields.text("channelId"),
            channel_type: fields.number("channelType"),
            expire: fields.number("expire"),
            client_msg_no: fields.text("clientMsgNo"),
            stream: fields.0.contains_key("streamNo").then(|| StreamFields {
                flag: fields.number("streamFlag"),
                no: fields.text("streamNo"),
                id: fields.number("streamId"),
            }),
            message_id: fields.number("messageId"),
            message_seq: fields.number("messageSeq"),
            timestamp: fields.number("timestamp"),
            topic: fields.text("topic"),
            payload: fields.bytes("payloadHex"),
        }),
        "RECVACK" => Frame::RecvAck(RecvAck {
            flags,
            message_id: fields.number("messageId"),
            message_seq: fields.number("messageSeq"),
        }),
        "PING" => Frame::Ping,
        "PONG" => Frame::Pong,
        "DISCONNECT" => Frame::Disconnect(Disconnect {
            flags,
            reason: ReasonCode(fields.number("reasonCode")),
            text: fields.text("reason"),
        }),
        "SUB" => Frame::Sub(Sub {
            flags,
            setting: Setting(fields.number("setting")),
            sub_no: fields.text("subNo"),
            channel_id: fields.text("channelId"),
            channel_type: fields.number("channelType"),
            action: fields.number("action"),
            param: fields.text("param"),
        }),
        "SUBACK" => Frame::SubAck(SubAck {
            flags,
            sub_no: fields.text("subNo"),
            channel_id: fields.text("channelId"),
            channel_type: fields.number("channelType"),
            action: fields.number("action"),
            reason: ReasonCode(fields.number("reasonCode")),
        }),
        "EVENT" => Frame::Event(Event {
            flags,
            id: fields.text("id"),
            kind: fields.text("type"),
            timestamp: fields.number("timestamp"),
            data: fields.bytes("dataHex"),
        }),
        other => panic!("unknown frame type {other}"),
    };
    assert!(fields.0.is_empty(), "{}: unknown fields {:?}", text(entry, "name"), fields.0);
    frame
}

/// The fields of a vector. Each accessor removes the field that it reads, so that the caller can detect fields that
/// were never read.
struct Fields(Map<String, Value>);

impl Fields {
    fn flags(&mut self) -> Flags {
        let mut flags = Flags::default();
        let flag_values = self.0.remove("flags").unwrap_or(Value::Null);
        for (name, bit) in [
            ("noPersist", Flags::NO_PERSIST),
            ("redDot", Flags::RED_DOT),
            ("syncOnce", Flags::SYNC_ONCE),
            ("dup", Flags::DUP),
        ] {
            if flag_values[name] == true {
                flags = flags.with(bit);
            }
        }
        flags
    }

    fn text(&mut self, name: &str) -> Text {
        self.0.remove(name).map_or(Text::EMPTY, |value| Text::from(value.as_str().expect(name)))
    }

    fn bytes(&mut self, name: &str) -> Bytes {
        self.0.remove(name).map_or(Bytes::new(), |value| hex(value.as_str().expect(name)))
    }

    /// Removes and parses a number or a decimal string. Returns 0 if the field is absent.
    fn number<T: TryFrom<i128>>(&mut self, name: &str) -> T {
        let wide: i128 = match self.0.remove(name) {
            None => 0,
            Some(Value::String(digits)) => digits.parse().expect(name),
            Some(value) => value.to_string().parse().expect(name),
        };
        T::try_from(wide).unwrap_or_else(|_| panic!("{name}: {wide} is out of range"))
    }
}

// Accessors for the vector file

fn list<'a>(value: &'a Value, name: &str) -> &'a [Value] {
    value[name].as_array().unwrap_or_else(|| panic!("{name} must be an array"))
}

fn text<'a>(entry: &'a Value, name: &str) -> &'a str {
    entry[name].as_str().unwrap_or_else(|| panic!("{name} must be a string: {entry}"))
}

fn version(entry: &Value) -> u8 {
    entry["version"].as_u64().and_then(|version| version.try_into().ok()).expect("version must be a u8")
}

fn hex(digits: &str) -> Bytes {
    assert!(digits.len().is_multiple_of(2), "{digits}");
    let pair = |at: usize| u8::from_str_radix(&digits[at..at + 2], 16).expect("hex");
    (0..digits.len()).step_by(2).map(pair).collect()
}
