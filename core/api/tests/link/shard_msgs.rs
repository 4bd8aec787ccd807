//! Tests of the order in which shard messages cross a link.

use crate::pair::{A, B, process};
use wukong_api::ids::{Epoch, Incarnation, ShardAddr, ShardId, SlotId};
use wukong_api::impairment::{Condition, HealthMsg};
use wukong_api::link::Output;
use wukong_api::link::shard_msg::{ShardLinks, decode};
use wukong_api::shard_msg::{Notification, ShardMsg};
use wukong_api::time::Instant;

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
