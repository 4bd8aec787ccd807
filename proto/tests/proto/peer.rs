//! Tests of the frames between nodes: round trips, size limits and zero-copy decoding.

use bytes::{BufMut, Bytes, BytesMut};
use proptest::collection::vec;
use proptest::prelude::*;
use wukong_proto::peer::{
    BulkSync, ChannelName, DataEntry, EpochMarker, FRAME_FORMAT, FRAME_MAX, Frame, FrameError, FrameHead, Group,
    GroupItem, GroupMessage, Item, ItemKind, Items, LOG_ITEMS_MAX, List, LogItem, LogItemKind, PACK_ROWS_MAX, Pack,
    Ping, Row, decode_frame, encode_frame, frame_class, frame_shard,
};

fn num() -> impl Strategy<Value = u64> {
    prop_oneof![Just(0), 0..300_u64, any::<u64>()]
}

fn body() -> impl Strategy<Value = Bytes> {
    vec(any::<u8>(), 0..64).prop_map(Bytes::from)
}

fn head() -> impl Strategy<Value = FrameHead> {
    (vec(num(), 16), any::<u32>(), any::<u32>(), any::<u32>()).prop_map(|(n, from, to, from_shard)| FrameHead {
        cluster_high: n[0],
        cluster_low: n[1],
        from,
        to,
        from_incarnation: n[2],
        to_incarnation: n[3],
        from_shard,
        session: n[4],
        peer_session: n[5],
        seq: n[6],
        offset: n[7],
        received_control: n[8],
        received_data: n[9],
        received_bulk: n[10],
        heartbeats_cached: n[11],
        fetches_cached: n[12],
        heartbeats_missed: n[13],
        fetches_missed: n[14],
    })
}

fn log_item() -> impl Strategy<Value = LogItem> {
    prop_oneof![
        (num(), num(), body()).prop_map(|(index, epoch, body)| LogItemKind::Data(DataEntry { index, epoch, body })),
        (num(), num()).prop_map(|(epoch, at)| LogItemKind::EpochMarker(EpochMarker { epoch, at })),
    ]
    .prop_map(|kind| LogItem { kind: Some(kind) })
}

fn item() -> impl Strategy<Value = Item> {
    let name = (body(), any::<u32>(), num()).prop_map(|(id, kind, generation)| ChannelName { id, kind, generation });
    let group = prop_oneof![any::<u32>().prop_map(Group::Slot), name.prop_map(Group::Channel)];
    let items =
        vec(log_item(), 0..5).prop_map(|items| GroupMessage::Items(Items { items: List(items), ..Items::default() }));
    let message = prop_oneof![items, Just(GroupMessage::Probe(wukong_proto::peer::Probe::default()))];
    let group = (group, num(), message).prop_map(|(group, epoch, message)| {
        ItemKind::Group(GroupItem { group: Some(group), epoch, message: Some(message) })
    });
    let ping = (num(), any::<u32>(), num())
        .prop_map(|(clock_ms, load, progress)| ItemKind::Ping(Ping { clock_ms, load, progress }));
    let bulk_sync = (any::<u32>(), num(), body())
        .prop_map(|(slot, epoch, body)| ItemKind::BulkSync(BulkSync { slot, epoch, body }));
    prop_oneof![3 => group, 1 => ping, 1 => bulk_sync].prop_map(|kind| Item { kind: Some(kind) })
}

fn pack() -> impl Strategy<Value = Pack> {
    let row = (any::<u32>(), vec(num(), 8), any::<bool>()).prop_map(|(slot, n, flag)| Row {
        slot,
        epoch: n[0],
        hw: n[1],
        seq: n[2],
        heartbeat_seq: n[3],
        pos_epoch: n[4],
        pos_index: n[5],
        durable_epoch: n[6],
        durable_index: n[7],
        respond_now: flag,
        corrupt: !flag,
    });
    (num(), num(), num(), body(), any::<bool>(), vec(row, 0..6)).prop_map(
        |(base, seq, heartbeat, present, cache, rows)| Pack {
            base,
            seq_advance: seq,
            heartbeat_advance: heartbeat,
            present,
            cache,
            rows: List(rows),
        },
    )
}

fn frame() -> impl Strategy<Value = Frame> {
    let packs = (prop::option::of(pack()), prop::option::of(pack()));
    (any::<u8>(), any::<u8>(), head(), vec(item(), 0..8), packs).prop_map(
        |(class, shard, head, items, (heartbeats, fetches))| Frame { class, shard, head, items, heartbeats, fetches },
    )
}

proptest! {
    #[test]
    fn frames_round_trip(frame in frame()) {
        let bytes = encode_frame(&frame);
        prop_assert_eq!((frame_class(&bytes), frame_shard(&bytes)), (Some(frame.class), Some(frame.shard)));
        prop_assert_eq!(decode_frame(&bytes), Ok(frame));
    }

    #[test]
    fn arbitrary_bytes_never_panic(
        bytes in vec(any::<u8>(), 0..300),
        cut in any::<prop::sample::Index>(),
        frame in frame(),
    ) {
        let _ = decode_frame(&Bytes::from(bytes.clone()));
        let _ = decode_frame(&Bytes::from([&[FRAME_FORMAT, 0, 0][..], &bytes].concat()));
        let whole = encode_frame(&frame);
        let _ = decode_frame(&whole.slice(..cut.index(whole.len())));
        let _ = (frame_class(&bytes), frame_shard(&bytes));
    }
}

#[test]
fn header_is_read_without_body() {
    assert_eq!((frame_class(&[1, 2, 7]), frame_shard(&[1, 2, 7])), (Some(2), Some(7)));
    assert_eq!((frame_class(&[1, 2]), frame_shard(&[0, 2, 7])), (None, None));
}

#[test]
fn entry_bodies_share_frame_memory() {
    let body = Bytes::from(vec![5; 1000]);
    let entry = LogItem { kind: Some(LogItemKind::Data(DataEntry { index: 1, epoch: 1, body })) };
    let message = Some(GroupMessage::Items(Items { items: List(vec![entry]), ..Items::default() }));
    let item = Item { kind: Some(ItemKind::Group(GroupItem { message, ..GroupItem::default() })) };
    let bytes = encode_frame(&Frame { items: vec![item], ..Frame::default() });
    let decoded = decode_frame(&bytes).expect("an encoded frame must decode");
    let Some(ItemKind::Group(GroupItem { message: Some(GroupMessage::Items(items)), .. })) = &decoded.items[0].kind
    else {
        panic!("{decoded:?}")
    };
    let Some(LogItemKind::Data(entry)) = &items.items.0[0].kind else { panic!("{items:?}") };
    assert!(bytes.as_ptr_range().contains(&entry.body.as_ptr()), "the entry body must share the frame's memory");
    assert_eq!(entry.body, vec![5; 1000]);
}

#[test]
fn unknown_fields_are_skipped_and_unknown_kind_is_none() {
    let mut bytes = BytesMut::from(&encode_frame(&Frame::default())[..]);
    // Append two protobuf fields: a varint with the unknown tag 100, then an item (tag 14) whose kind has the unknown
    // tag 99.
    bytes.put_slice(&[0xA0, 0x06, 0x05]);
    bytes.put_slice(&[14 << 3 | 2, 3, 0x9A, 0x06, 0]);
    let decoded = decode_frame(&bytes.freeze()).expect("unknown fields must be skipped");
    assert_eq!(decoded, Frame { items: vec![Item { kind: None }], ..Frame::default() });
}

/// Builds a frame with `count` empty protobuf messages in a repeated field. `path` lists the protobuf tags that lead
/// from the outermost message to that field.
fn frame_with_list(path: &[u8], count: usize) -> Bytes {
    // A protobuf field key is `tag << 3 | 2` for a length-delimited field. A tag above 15 needs a two-byte varint.
    let mut inner = [path[path.len() - 1] << 3 | 2, 0].repeat(count);
    for tag in path.iter().rev().skip(1) {
        let mut outer = BytesMut::new();
        if *tag > 15 {
            outer.put_slice(&[(*tag & 15) << 3 | 0x82, 1]);
        } else {
            outer.put_u8(*tag << 3 | 2);
        }
        prost::encoding::encode_varint(inner.len() as u64, &mut outer);
        outer.put_slice(&inner);
        inner = outer.to_vec();
    }
    [&[FRAME_FORMAT, 0, 0][..], &inner].concat().into()
}

#[test]
fn lists_and_frames_are_bounded() {
    // The tags are: heartbeats (15), `Pack::rows` (6), list element (1).
    assert!(decode_frame(&frame_with_list(&[15, 6, 1], PACK_ROWS_MAX)).is_ok());
    assert_eq!(decode_frame(&frame_with_list(&[15, 6, 1], PACK_ROWS_MAX + 1)), Err(FrameError::Malformed));
    // The tags are: item (14), `ItemKind::Group` (1), `GroupMessage::Items` (5), `Items::items` (2), list element (1).
    assert!(decode_frame(&frame_with_list(&[14, 1, 5, 2, 1], LOG_ITEMS_MAX)).is_ok());
    assert_eq!(decode_frame(&frame_with_list(&[14, 1, 5, 2, 1], LOG_ITEMS_MAX + 1)), Err(FrameError::Malformed));
    assert_eq!(
        decode_frame(&frame_with_list(&[14], 200_000)),
        Err(FrameError::TooLarge),
        "too many items in one frame"
    );
    assert_eq!(decode_frame(&vec![FRAME_FORMAT; FRAME_MAX + 1].into()), Err(FrameError::TooLarge));
}
