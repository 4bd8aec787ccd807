//! Tests the frames that Bob's connection gets after a change.

use super::*;
use bytes::BytesMut;
use wukong_core::store::Query;
use wukong_core::store::updates::DELETED_VERSION;
use wukong_core::{ShardConfig, Transport};
use wukong_proto::hints::{Hint, HintTopic};
use wukong_proto::{Frame, encode_event};

const BOB: u64 = 2;

/// Takes Bob's RECVs, and returns the seq and the size of the encrypted payload of each.
fn take_sizes(n: &mut Node) -> Vec<(u64, usize)> {
    let size = |frame| if let Frame::Recv(recv) = frame { Some((recv.message_seq, recv.payload.len())) } else { None };
    n.take_frames(BOB).into_iter().filter_map(size).collect()
}

/// Returns the size of a payload of `bytes` bytes after padding and Base64.
fn encrypted(bytes: usize) -> usize {
    (bytes + 1).next_multiple_of(16).div_ceil(3) * 4
}

#[test]
fn edit_recall_and_deletion_send_hints() {
    let mut n = Node::new(config(2));
    let message_id = send(&mut n, 1)[0];
    n.log_in(1, BOB, "bob");
    let mut opt_in = BytesMut::new();
    encode_event(&HintTopic::MessageUpdates.enable_event(true), &mut opt_in).unwrap();
    n.send_bytes(BOB, &opt_in);
    n.request(edit(message_id, 0, "a"));
    n.request(recall(message_id));
    delete(&mut n, Selection::Range { from: 1, to: 1 }, false);
    let parse = |frame| if let Frame::Event(event) = frame { Hint::parse(&event) } else { None };
    let hint = |version| {
        (Text::from("alice"), 1, Hint::MessageUpdated { message_id, message_seq: 1, version, recalled: version == 2 })
    };
    assert_eq!(Vec::from_iter(n.take_frames(BOB).into_iter().filter_map(parse)), [1, 2, DELETED_VERSION].map(hint));
}

/// WuKongIMFlutterSDK 1.7.9 and WuKongIMAndroidSDK 1.5.5 cannot opt in. WuKongEasySDK-Android 1.0.2 knows no commands.
#[test]
fn hint_commands_reach_only_binary_connections_that_have_not_opted_in_or_out() {
    for hint_commands in [false, true] {
        let mut n = Node::new(ShardConfig { hint_commands, ..config(2) });
        let message_id = send(&mut n, 1)[0];
        [(1, "alice"), (BOB, "bob"), (3, "eve")].into_iter().for_each(|(conn, uid)| n.log_in(1, conn, uid));
        let mut opt_out = BytesMut::new();
        encode_event(&HintTopic::MessageUpdates.enable_event(false), &mut opt_out).unwrap();
        n.send_bytes(1, &opt_out);
        n.take_frames(1);
        n.open_json(0, 4, Transport::Tcp);
        n.send_bytes(4, br#"{"method":"connect","params":{"uid":"bob","deviceId":"easy","deviceFlag":1},"id":"c"}"#);
        assert_eq!(n.take_documents(4).len(), 1);
        n.request(recall(message_id));
        assert_eq!([1, BOB, 3].map(|conn| n.take_frames(conn).len()), [0, usize::from(hint_commands), 0]);
        assert!(n.take_documents(4).is_empty());
    }
}

#[test]
fn redelivery_after_crash_has_current_content() {
    let mut n = Node::new(ShardConfig { outbound_lagging: 8 << 20, outbound_max: 16 << 20, ..config(1) });
    let (ids, large) = (send(&mut n, 4), "x".repeat(600_000));
    // The two edits do not fit in one load.
    for request in [edit(ids[0], 0, &large), edit(ids[1], 0, &large), recall(ids[2])] {
        n.request(request);
    }
    // Hold the reads of the channel's log, so that Bob logs in before the redelivery starts.
    let mut n = Node::unstarted(n.disk, n.incarnation + 1, n.config, n.now.wall.0);
    let complete_other_loads = |n: &mut Node| {
        let reads_log = |query: &Query| matches!(query, Query::Range { family: Family::Log, .. });
        while let Some(index) = n.loads.iter().position(|(_, _, load)| !load.queries.iter().any(reads_log)) {
            n.complete_load_at(index);
            n.run_until_idle();
        }
    };
    n.hold_loads = true;
    n.boot_all();
    complete_other_loads(&mut n);
    n.connect(0, BOB, "bob", "phone");
    complete_other_loads(&mut n);
    n.hold_loads = false;
    n.run_until_idle();
    let sizes = [large.len(), large.len(), RECALLED_PAYLOAD.len(), 2].map(encrypted);
    assert_eq!(take_sizes(&mut n), Vec::from_iter((1..).zip(sizes)));
}

#[test]
fn lagging_client_catches_up_on_enlarged_messages_without_recalled_one() {
    let mut n = Node::new(ShardConfig { outbound_lagging: 2_000, outbound_max: 20_000, ..config(2) });
    n.log_in(1, BOB, "bob");
    let (ids, large) = (send(&mut n, 50), "x".repeat(3_000));
    let received = take_sizes(&mut n).len();
    assert!(received < 40, "Bob must be lagging");
    ids[received..].iter().for_each(|id| _ = n.request(edit(*id, 0, &large)));
    n.request(recall(ids[49]));
    (0..50).for_each(|_| n.drain_socket(BOB));
    assert_eq!(take_sizes(&mut n), Vec::from_iter((received as u64 + 1..50).map(|seq| (seq, encrypted(large.len())))));
}
