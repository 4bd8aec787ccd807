//! Tests channels that meet a read error, or lose their slot, while they are being loaded.

use super::bulk_sync::chat_with;
use super::failover::{MS, OK};
use super::leases::{call_all, three_node_cluster};
use super::{Cluster, Family, SlotId, keys};
use crate::events::delta;
use crate::support::SECOND;
use wukong_core::api::{ApiRequest, ApiResponse, EventRequest, SendRequest};
use wukong_core::store::Query;

#[test]
fn queued_event_does_not_keep_channel_in_memory_after_read_error_or_slot_loss() {
    let mut c = three_node_cluster(1, 1);
    let (from_uid, channel_id, client_msg_no, payload) = ("bot".into(), "alice".into(), "m".into(), "{}".into());
    let send = SendRequest { from_uid, channel_id, client_msg_no, payload, ..SendRequest::default() };
    call_all(&mut c, 0, vec![SendRequest { channel_type: 1, wait: true, ..send }.into()]);
    let append = |c: &mut Cluster, id| {
        let event = EventRequest { from_uid: "bot".into(), ..delta(id, "x") };
        let responses = call_all(c, 0, vec![ApiRequest::AppendEvent(event.into())]);
        assert!(matches!(responses[..], [ApiResponse::Event(_)]), "{responses:?}");
    };
    append(&mut c, "1");
    c.advance(72 * SECOND);
    assert_eq!(c.node(0).channel_count(), 0);
    // The stream is still in memory, so the next event waits only for the channel.
    c.node(0).hold_loads = true;
    append(&mut c, "2");
    assert_eq!(c.node(0).channel_count(), 1);

    let mut unreadable = c.clone();
    unreadable.node(0).fail_loads();
    unreadable.advance(2 * SECOND);
    assert_eq!(unreadable.node(0).channel_count(), 0, "after a read error");

    c.freeze(0);
    c.advance(5 * SECOND);
    c.node(0).hold_loads = false;
    c.advance(72 * SECOND);
    assert_eq!(c.node(0).channel_count(), 0, "after the loss of the slot");
}

#[test]
fn stopped_channel_is_loaded_again_despite_repeated_repair_requests() {
    let mut c = three_node_cluster(1, 1);
    c.log_in(0, 1, "alice");
    let head = keys::head(SlotId(0), &chat_with("bob"));
    let is_head = |query: &Query| matches!(query, Query::Get { key, .. } if *key == head);
    c.node(0).hold_loads = true;
    c.node(0).send(1, "bob", "m1", "text");
    c.advance(10 * MS);
    while let Some(index) = c.node(0).loads.iter().position(|(.., load)| !load.queries.iter().any(is_head)) {
        c.node(0).complete_load_at(index);
        c.run_until_idle();
    }
    c.node(0).fail_loads();
    c.node(0).hold_loads = false;
    c.run_until_idle();
    let activations = c.node(0).counter("channels_activated");
    // On each new link, the follower lists the channel as dirty, and the leader wakes the channel to repair it.
    c.node(2).disk.0.insert((Family::Raft, keys::dirty(SlotId(0), &chat_with("bob")).to_vec()), Vec::new());
    for _ in 0..8 {
        c.partition(0, 2);
        c.heal();
        c.advance(200 * MS);
    }
    assert!(c.node(0).counter("channels_activated") > activations);
    c.node(0).take_acks(1);
    assert_eq!(c.send_acked(0, 1, "bob", "m2").0, OK);
}
