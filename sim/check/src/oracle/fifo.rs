//! INV-42: what one connection sends to one channel is stored in that order.

use super::{Logs, broken};
use crate::history::{Event, History, Violation};
use std::collections::BTreeMap;

pub fn check(h: &History, logs: &Logs) -> Result<u64, Violation> {
    let mut times: BTreeMap<u32, u32> = BTreeMap::new();
    let mut stored: BTreeMap<u32, (u64, i64)> = BTreeMap::new();
    let kept =
        |channel: u32, seq: u64, id| logs[channel as usize].get(seq as usize - 1).is_some_and(|r| r.message_id == id);
    for (_, event) in &h.events {
        match *event {
            Event::SendIn { intent, .. } => *times.entry(intent).or_default() += 1,
            // A leader that is cut off writes rows that it will cut, while the connection goes on.
            // Of such a row in a deleted channel nobody knows the generation either.
            Event::Stored { channel, seq, id, .. }
                if (h.is_cluster() || h.deleted.contains(&channel)) && !kept(h.generation(channel, id), seq, id) => {}
            // Written again after a crash took it back: only where it stayed counts.
            Event::Stored { intent, seq, id, .. } => {
                stored.insert(intent, (seq, id));
            }
            _ => {}
        }
    }
    let mut last: BTreeMap<(u32, u32), (u64, u32)> = BTreeMap::new();
    let anew = crate::generations::stored_anew(h);
    let mut judged = 0;
    for (at, event) in &h.events {
        let Event::SendIn { link, intent } = *event else { continue };
        let (Some(channel), Some((seq, id))) = (h.intents[intent as usize].channel, stored.get(&intent)) else {
            continue;
        };
        if times.get(&intent) != Some(&1) || anew.contains(&intent) {
            continue;
        }
        judged += 1;
        let before = last.entry((link, h.generation(channel, *id))).or_insert((0, intent));
        if *seq <= before.0 {
            let what = format!(
                "{}: message {} was sent before {intent} on {} and is seq {}, after {seq}",
                h.show_channel(channel),
                before.1,
                h.show_link(link),
                before.0
            );
            return broken("INV-42", *at, what);
        }
        *before = (*seq, intent);
    }
    Ok(judged)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;

    #[test]
    fn one_sender_is_heard_in_order() {
        good(check, &[(1, send(0)), (1, send(1)), (2, stored(0, 1)), (2, stored(1, 2))], 2);
        bad(check, &[(1, send(0)), (1, send(1)), (2, stored(1, 1)), (2, stored(0, 2))], 2, "INV-42");
        // A repetition has no place of its own.
        let twice = [(1, send(0)), (1, send(1)), (2, stored(1, 1)), (3, send(0)), (4, stored(0, 2))];
        good(check, &twice, 2);
    }

    #[test]
    fn what_was_deleted_before_its_answer_is_new_to_the_channel() {
        let first = Event::Stored { channel: 0, seq: 1, intent: 0, id: 7, node: 0 };
        let mut h = history(&[(1, send(0)), (1, send(1)), (2, first), (3, stored(1, 1)), (4, stored(0, 2))]);
        let logs = [log(2).remove(0), vec![wukong_api::store::Record { message_id: 7, ..record(0) }]];
        h.deleted.insert(0);
        broken_by(check, &h, &logs, "INV-42");
        h.generation_of.insert(7, 1);
        fine(check, &h, &logs);
        // What was acknowledged has no reason to come again.
        h.events.insert(3, (h.events[2].0, ack(0, 1)));
        broken_by(check, &h, &logs, "INV-42");
    }
}
