//! Tests the JSON of subscriptions and hints.

use bytes::{Bytes, BytesMut};
use serde_json::{Value, json};
use wukong_proto::hints::{Hint, HintTopic};
use wukong_proto::jsonrpc::{self, Decoder, Document, ErrorKind, Reply, ReplyBody};
use wukong_proto::{Frame, ReasonCode, Sub, SubAck};

fn decode(document: &Value) -> Result<Frame, ErrorKind> {
    let mut decoder = Decoder::new(true);
    decoder.feed(Bytes::from(document.to_string()));
    match decoder.next().map_err(|error| error.kind)? {
        Some(Document::Frame(frame, _)) => Ok(frame),
        other => panic!("{other:?}"),
    }
}

#[test]
fn subscribe_and_unsubscribe_become_sub_frames() {
    for (method, action) in [("subscribe", 0), ("unsubscribe", 1)] {
        let params = json!({"subNo": "s", "channelId": "room", "channelType": 9});
        let request = json!({"method": method, "params": params, "id": 1});
        let sub = Sub { sub_no: "s".into(), channel_id: "room".into(), channel_type: 9, action, ..Sub::default() };
        let mut out = BytesMut::new();
        jsonrpc::put_sub(&"1".into(), &sub, &mut out);
        assert_eq!(serde_json::from_slice::<Value>(&out).unwrap(), request);
        assert_eq!(decode(&request), Ok(Frame::Sub(sub)));
        assert_eq!(decode(&json!({"method": method, "params": params})), Err(ErrorKind::NoId));
    }
}

#[test]
fn sub_ack_is_a_result_an_error_or_a_notification() {
    for (id, reason, pointer) in
        [("7", 1, "/result/reasonCode"), ("7", 23, "/error/code"), ("", 4, "/params/reason_code")]
    {
        let ack = SubAck { channel_id: "room".into(), action: 1, reason: ReasonCode(reason), ..SubAck::default() };
        let (reply, mut out) = (Reply { id: id.into(), body: ReplyBody::SubAck(ack) }, BytesMut::new());
        jsonrpc::put_reply(&reply, &mut out);
        assert_eq!(serde_json::from_slice::<Value>(&out).unwrap().pointer(pointer), Some(&json!(reason)));
        assert_eq!(jsonrpc::parse_reply(&out.freeze()), Ok(reply));
    }
}

#[test]
fn opt_in_needs_a_boolean_in_an_object_or_a_string() {
    for (data, enabled) in [
        (json!({"enabled": true}), Some(true)),
        (json!(r#"{"enabled":false}"#), Some(false)),
        (json!({"enabled": "yes"}), None),
        (json!({}), None),
    ] {
        let frame = decode(&json!({"method": "event", "params": {"type": "read_receipts.enable", "data": data}}));
        let Ok(Frame::Event(event)) = frame else { panic!("{frame:?}") };
        assert_eq!(HintTopic::parse_enable(&event), enabled.map(|enabled| (HintTopic::ReadReceipts, enabled)));
    }
}

#[test]
fn hints_have_the_documented_fields() {
    for (hint, kind, mut fields) in [
        (
            Hint::MessageUpdated { message_id: i64::MAX, message_seq: 3, version: 2, recalled: false },
            "message_updated",
            json!({"message_id": "9223372036854775807", "message_seq": 3, "version": "2"}),
        ),
        (Hint::ChannelUpdated, "channel_updated", json!({})),
        (Hint::ConversationSettingsChanged, "conversation_settings_changed", json!({})),
        (Hint::ReactionsChanged { message_seq: 3 }, "reactions_changed", json!({"message_seq": 3})),
        (Hint::PinsChanged { message_seq: 3 }, "pins_changed", json!({"message_seq": 3})),
        (Hint::ConversationRead { read_seq: 3 }, "conversation_read", json!({"read_seq": 3})),
        (Hint::MessageRead { read_seq: 3, uid: "bob".into() }, "message_read", json!({"read_seq": 3, "uid": "bob"})),
    ] {
        (fields["channel_id"], fields["channel_type"]) = (json!("b\"ob"), json!(1));
        let event = hint.to_event("b\"ob", 1, 0);
        assert_eq!((&*event.kind, serde_json::from_slice::<Value>(&event.data).unwrap()), (kind, fields));
        assert_eq!(Hint::parse(&event), Some(("b\"ob".into(), 1, hint)));
    }
}
