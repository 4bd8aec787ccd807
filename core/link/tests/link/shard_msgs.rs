//! Tests of the order and size of shard messages on a link.

use crate::pair::{A, B, process};
use std::sync::Arc;
use wukong_api::ids::{ChannelKey, ConnId, ConnRef, Epoch, Incarnation, ShardAddr, ShardId, SlotId};
use wukong_api::impairment::{Condition, HealthMsg};
use wukong_api::shard_msg::{Delivery, MsgRun, Notification, RunKind, ShardMsg, SpareBoxes, Work};
use wukong_api::store::Record;
use wukong_api::time::Instant;
use wukong_link::Output;
use wukong_link::shard_msg::{Batch, ShardLinks, decode};
use wukong_proto::Text;

#[test]
fn health_report_overtakes_queued_messages() {
    let [a, b] = [A, B].map(|node| ShardAddr::new(node, Incarnation(1), ShardId(0)));
    // Each batch needs several fragments.
    let [mut sender, mut receiver] = [a, b].map(|shard| ShardLinks::new(shard, 1, 2));
    sender.on_link_up(process(B, 1, 1));
    receiver.on_link_up(process(A, 1, 1));
    let ack = Notification::PresencePageAck { slot: SlotId(0), epoch: Epoch(1) };
    for notification in [ack.clone(), ack, Notification::Health(HealthMsg::Shard(Condition::default()))] {
        sender.send(b, ShardMsg::Notification(notification));
    }
    let (mut outputs, mut is_urgent) = (Vec::new(), Vec::new());
    sender.flush(Instant(1), &mut outputs);
    for output in outputs {
        let Output::Frame { frame, .. } = output else { panic!("the link must not be reset") };
        if let Some(received) = receiver.receive(Instant(1), A, &frame) {
            is_urgent.extend(decode(&received.batch, received.clocks).unwrap().iter().map(ShardMsg::is_urgent));
        }
    }
    assert_eq!((is_urgent, sender.buffered_bytes()), (vec![true, false, false], 0));
}

#[test]
fn size_of_a_run_includes_long_texts() {
    let record = Record { stream_no: Text::from("s".repeat(1_000)), ..Record::default() };
    let delivery = Arc::new(Delivery::message(ChannelKey::default(), record, None));
    let (conn, mut run) = (ConnRef { shard: ShardAddr::NONE, id: ConnId(1) }, MsgRun::new(RunKind::Deliveries));
    let msg = ShardMsg::Work(Work::Deliver { conn, delivery, slot: SlotId(0), epoch: Epoch(1) });
    let bytes = run.append(msg, &mut SpareBoxes::default());
    assert!(Batch::from_msg(ShardMsg::Run(run)).bytes().len() <= bytes);
}
