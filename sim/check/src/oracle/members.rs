//! INV-15: a RECV goes to somebody who was among the channel's members at some moment between the judgement of the message and its
//! writing; never to the system uid.

use super::{Logs, broken, first_read, recipient};
use crate::history::{Event, History, Violation};
use std::collections::BTreeMap;
use wukong_api::ids::channel::SYSTEM_UID;

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let first = first_read(h);
    // A repetition goes where the first one went.
    let mut written: BTreeMap<(u32, i64), ()> = BTreeMap::new();
    let mut judged = 0;
    for (at, event) in &h.events {
        let Event::RecvOut { link, channel, seq, id, intent, .. } = *event else { continue };
        if written.insert((link, id), ()).is_some() {
            continue;
        }
        judged += 1;
        let user = h.links[link as usize].user;
        let from = first[intent as usize].min(*at);
        let of_system = h.users[user as usize] == *SYSTEM_UID;
        if of_system || recipient(h, intent, user, from, *at).never() {
            let what = format!(
                "{} seq {seq} (message {intent}) was written to {}, which is no member of it since before {:.6} s",
                h.show_channel(channel),
                h.show_link(link),
                from as f64 / 1e9
            );
            return broken("INV-15", *at, what);
        }
    }
    Ok(judged)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use wukong_api::api::ListChange;

    #[test]
    fn who_left_hears_nothing_more() {
        let leaves = |began, ended| {
            let mut h = history(&[(5, send(0)), (6, recv(0, 1)), (66, recv(0, 1))]);
            group(&mut h);
            members(&mut h, began, ended, ListChange::Remove(vec!["b".into()]));
            h
        };
        fine(check, &leaves(7, 8), &[]);
        fine(check, &leaves(4, 6), &[]);
        broken_by(check, &leaves(2, 3), &[], "INV-15");
        let mut back = leaves(2, 3);
        members(&mut back, 4, 7, ListChange::Add(vec!["b".into()]));
        fine(check, &back, &[]);
        let mut only = history(&[(5, send(0)), (6, recv(0, 1))]);
        only.intents[0].only = vec![0];
        broken_by(check, &only, &[], "INV-15");
    }
}
