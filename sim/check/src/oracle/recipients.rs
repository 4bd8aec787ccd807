//! Checks INV-15: a RECV is written only to a user who was a recipient at some time between the first arrival of the
//! message at the server and the write. The system uid never receives a message.

use super::{Logs, first_read_times, is_recipient, violation};
use crate::history::{Event, History, Violation};
use std::collections::BTreeMap;
use wukong_api::ids::channel::SYSTEM_UID;

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let first_read_at = first_read_times(h);
    // Check only the first RECV of a message on each connection. The server retransmits to that connection even if the
    // user has since left the channel.
    let mut written: BTreeMap<(u32, i64), ()> = BTreeMap::new();
    let mut checked = 0;
    for (at, event) in &h.events {
        let Event::RecvOut { conn, channel, seq, id, intent, .. } = *event else { continue };
        if written.insert((conn, id), ()).is_some() {
            continue;
        }
        checked += 1;
        let user = h.conns[conn as usize].user;
        let from = first_read_at[intent as usize].min(*at);
        let is_system_uid = h.users[user as usize] == *SYSTEM_UID;
        if is_system_uid || is_recipient(h, intent, user, from, *at).is_impossible() {
            let message = format!(
                "{} seq {seq} (message {intent}) was written to {}, not a recipient at any time since {:.6} s",
                h.show_channel(channel),
                h.show_conn(conn),
                from as f64 / 1e9
            );
            return violation("INV-15", *at, message);
        }
    }
    Ok(checked)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use wukong_api::api::ListChange;

    #[test]
    fn removed_member_receives_no_new_messages() {
        let with_removal = |started, ended| {
            let mut h = history(&[(5, send(0)), (6, recv(0, 1)), (66, recv(0, 1))]);
            add_group(&mut h);
            change_members(&mut h, started, ended, ListChange::Remove(vec!["b".into()]));
            h
        };
        assert_passes(check, &with_removal(7, 8), &[]);
        assert_passes(check, &with_removal(4, 6), &[]);
        assert_violates(check, &with_removal(2, 3), &[], "INV-15");
        let mut rejoined = with_removal(2, 3);
        change_members(&mut rejoined, 4, 7, ListChange::Add(vec!["b".into()]));
        assert_passes(check, &rejoined, &[]);
        let mut with_audience = history(&[(5, send(0)), (6, recv(0, 1))]);
        with_audience.intents[0].audience = vec![0];
        assert_violates(check, &with_audience, &[], "INV-15");
    }
}
