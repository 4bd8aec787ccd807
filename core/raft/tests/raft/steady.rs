//! Compares steady steps with general steps (cluster-and-raft 4.20, L5). The channel transcripts do so too.

use crate::group::{Cluster, new_group, replica};
use bytes::Bytes;
use std::collections::VecDeque;
use wukong_base::ids::Epoch;
use wukong_base::time::Instant;
use wukong_raft::config::Config;
use wukong_raft::group::{Bounds, Input, Mode, Output, RaftGroup};
use wukong_raft::message::{Body, Entry, Envelope, Item, Message};
use wukong_raft::steady::{Ack, Append, Header, SteadyInput};

/// The number of fields that [`compare`] can change.
const FIELDS: usize = 7;

/// Verifies the steady step for the closest steady form of `input` on a copy of `group`. Returns whether it was taken.
/// If `input` is a message, `change` is the number of a field and the amount to add to it.
pub fn compare(group: &RaftGroup, now: Instant, slot: &RaftGroup, input: &Input, change: (usize, i64)) -> bool {
    let step = |input: SteadyInput<'_>| {
        let mut stepped = group.clone();
        let Some(effects) = stepped.step_steady(now, slot, input) else { return false };
        stepped.verify_steady_step(group.clone(), slot, input, effects);
        true
    };
    let Input::Message(m) = input else { return SteadyInput::of(input).is_some_and(step) };
    let vary = |field: usize, value: u64| value.saturating_add_signed(if field == change.0 { change.1 } else { 0 });
    let mut header = Header { from: m.from, to: m.to, from_incarnation: m.from_incarnation, epoch: m.epoch };
    header.epoch.0 = vary(0, m.epoch.0);
    header.from_incarnation.0 = vary(1, m.from_incarnation.0);
    header.from.node.0 = vary(2, u64::from(m.from.node.0)) as u16;
    match m.message {
        Message::Items { prev, ref items, hw, distributed, fetch_seq, .. } => {
            let payload = |item: &Item| match item {
                Item::Entry(Entry { body: Body::Data(body), .. }) => Some(body.clone()),
                _ => None,
            };
            let batch = items.iter().filter_map(payload).collect();
            let (prev, hw, distributed) = (vary(3, prev.index), vary(4, hw), vary(5, distributed));
            step(SteadyInput::Append(&Append { header, prev, batch, hw, distributed, fetch_seq }))
        }
        Message::Fetch(ref f) => {
            let (index, hw, seq) = (vary(3, f.durable.index), vary(4, f.hw), vary(5, f.seq));
            step(SteadyInput::Ack(&Ack { header, index, hw, seq, config_version: vary(6, f.config_version) }))
        }
        _ => false,
    }
}

fn elected_slot() -> Cluster {
    let config = Config { version: 1, ..Config::with_voters((1..=3).map(replica).collect()) };
    let mut slot = Cluster::with_config(3, config, Bounds::default());
    slot.run_for_ms(10_000);
    slot
}

/// Compares the steps for all variations of the message, and after the slot has moved to a later epoch.
fn compare_variations(group: &RaftGroup, now: Instant, slot: &RaftGroup, input: &Input) {
    let Input::Message(m) = input else { return };
    for change in (0..FIELDS).flat_map(|field| [(field, -1), (field, 1), (field, 2)]) {
        compare(group, now, slot, input, change);
    }
    let (mut fenced, message) = (slot.clone(), Message::Heartbeat { seq: 1, hw: 0 });
    fenced.step(now, Input::Message(Envelope { epoch: Epoch(m.epoch.0 + 1), message, ..m.clone() }));
    assert!(!compare(group, now, &fenced, input, (0, 0)));
}

/// Compares the completion of a follower's write while a later one is in flight.
fn compare_overlapping_writes(mut group: RaftGroup, now: Instant, slot: &RaftGroup, m: &Envelope) {
    let header = Header { from: m.from, to: m.to, from_incarnation: m.from_incarnation, epoch: m.epoch };
    let [first, _] = [(); 2].map(|()| {
        let (prev, batch) = (group.log().end().index, vec![Bytes::new()].into());
        let append = Append { header, prev, batch, hw: 0, distributed: 0, fetch_seq: 0 };
        group.step_steady(now, slot, SteadyInput::Append(&append)).unwrap().write.unwrap()
    });
    compare(&group, now, slot, &Input::Persisted(first), (0, 0));
}

#[test]
fn steady_steps_equal_general_steps() {
    // A channel treats the configuration of the second slot as a new one.
    let (slot, reconfigured) = (elected_slot(), elected_slot());
    let (now, leader, members) = (slot.now, slot.leader(), slot.groups[0].membership());
    let mut groups = [1, 2, 3].map(|n| new_group(n, Mode::Inherited, members, Bounds::default()));
    let mut inputs = VecDeque::from([(leader, Input::Lead { generation: u64::MAX })]);
    for ctx in 0..4_u64 {
        let batch = (0..=ctx).map(|_| Bytes::from_static(b"row")).collect();
        inputs.push_back((leader, Input::Propose { ctx, batch }));
        while let Some((n, input)) = inputs.pop_front() {
            let (i, mut out) = (usize::from(n) - 1, VecDeque::new());
            let (group, slot) = (&mut groups[i], &slot.groups[i]);
            assert!(compare(group, now, slot, &input, (0, 0)) || ctx == 0, "{input:?} needs a general step");
            assert!(!compare(group, now, &reconfigured.groups[i], &input, (0, 0)));
            compare_variations(group, now, slot, &input);
            if let (Input::Message(m), true) = (&input, n != leader && ctx > 0) {
                compare_overlapping_writes(group.clone(), now, slot, m);
            }
            group.step_inherited(now, slot, input, &mut out);
            inputs.extend(out.into_iter().filter_map(|output| match output {
                Output::Send(m) => Some((m.to.node.0, Input::Message(m))),
                Output::Persist { token, .. } => Some((n, Input::Persisted(token))),
                _ => None,
            }));
        }
    }
    assert_eq!(groups[usize::from(leader) - 1].hw(), 10);
}
