//! Compares the encoding of metadata rows with the code that prost generates, and tests what decoding rejects.

use bytes::Bytes;
use proptest::prelude::*;
use prost::Message;
use wukong_base::ids::{ChannelKey, Feed, FeedKind, Receiver};
use wukong_store::hooks::{HookTask, TaskSubject};
use wukong_store::lists::{CmdMsgCursor, UnackedCmdMsgs};
use wukong_store::rows::{CorruptRow, Device, RowFormat, append_checksum};

#[derive(Message)]
struct ProstDevice {
    #[prost(string, tag = "1")]
    token: String,
    #[prost(uint32, tag = "2")]
    level: u32,
}

/// Returns a metadata row with a valid checksum.
pub fn row_with_body(body: &[u8]) -> Bytes {
    let mut row = [&[Device::FORMAT][..], body].concat();
    append_checksum(&mut row, 0);
    row.into()
}

proptest! {
    #[test]
    fn encoding_matches_prost(token in ".{0,200}", level: u8) {
        let device = Device { token: token.as_str().into(), level };
        let row = row_with_body(&ProstDevice { token, level: level.into() }.encode_to_vec());
        prop_assert_eq!(&device.to_bytes(), &row);
        prop_assert_eq!(Device::decode(&row), Ok(device));
    }

    #[test]
    fn changed_row_is_corrupt_or_canonical(at in 0..13_usize, byte: u8) {
        let mut body = [10, 9, 10, 5, 10, 1, b'g', 16, 2, 16, 7, 10, 0];
        prop_assert!(UnackedCmdMsgs::decode(&row_with_body(&body)).is_ok());
        body[at] = byte;
        let row = row_with_body(&body);
        prop_assert!(UnackedCmdMsgs::decode(&row).ok().is_none_or(|decoded| decoded.to_bytes() == row));
    }
}

#[test]
fn missing_field_has_its_default() {
    assert_eq!(Device::decode(&row_with_body(&[])), Ok(Device::default()));
    let is_bound = |body: &[u8]| CmdMsgCursor::decode(&row_with_body(body)).unwrap().is_bound;
    assert_eq!([is_bound(&[8, 1]), is_bound(&[16, 0])], [None, Some(false)]);
}

#[test]
fn invalid_fields_are_rejected() {
    let long_text = ProstDevice { token: "t".repeat(65_536), level: 0 }.encode_to_vec();
    for (defect, body) in [
        ("unknown field", &[24, 1][..]),
        ("wrong wire type", &[8, 1]),
        ("wrong order", &[16, 1, 10, 1, b't']),
        ("duplicate", &[16, 1, 16, 1]),
        ("stored default", &[10, 0]),
        ("padded number", &[16, 0x81, 0]),
        ("number out of range", &[16, 0x80, 2]),
        ("truncated text", &[10, 2, b't']),
        ("invalid UTF-8", &[10, 1, 0xff]),
        ("long text", &long_text),
    ] {
        assert_eq!(Device::decode(&row_with_body(body)), Err(CorruptRow), "{defect}");
    }
}

#[test]
fn hook_task_must_match_its_feed() {
    let is_valid = |kind| {
        let subject = TaskSubject::Log { channel: ChannelKey::default(), generation: 1, offline: Vec::new() };
        let task =
            HookTask { feed: Feed { to: Receiver(1), kind }, delivered_to: 0, pending_to: 1, since_ms: 0, subject };
        HookTask::decode(&task.to_bytes()).is_ok()
    };
    assert_eq!([FeedKind::Stored, FeedKind::Status, FeedKind::Stream].map(is_valid), [true, false, false]);
}
