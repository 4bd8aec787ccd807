//! Compares the steady steps of a channel's replica with its general steps (cluster-and-raft 4.20, L5). The tests of
//! the Raft crate also include this file.

use wukong_base::time::Instant;
use wukong_raft::group::{Input, RaftGroup};
use wukong_raft::message::{Body, Entry, Item, Message};
use wukong_raft::steady::{Ack, Append, Header, SteadyInput};

/// The number of fields of a message that [`compare`] can change.
pub const FIELDS: usize = 7;

/// Converts `input` to a steady input, and verifies its step on a copy of `group`. Returns whether a steady step ran.
/// If `input` is a message, `change` is the number of a field and the amount to add to it.
///
/// # Panics
/// Panics if the two steps differ.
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
            let prev = vary(3, prev.index);
            let hw = vary(4, hw);
            let distributed = vary(5, distributed);
            step(SteadyInput::Append(&Append { header, prev, batch, hw, distributed, fetch_seq }))
        }
        Message::Fetch(ref f) => {
            let index = vary(3, f.durable.index);
            let hw = vary(4, f.hw);
            let seq = vary(5, f.seq);
            step(SteadyInput::Ack(&Ack { header, index, hw, seq, config_version: vary(6, f.config_version) }))
        }
        _ => false,
    }
}
