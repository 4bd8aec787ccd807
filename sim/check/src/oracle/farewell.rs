//! INV-28, its other half: whoever has to go is told so, unless the same device has come back, and has time to hear it; what they said
//! before is answered.

use super::hooks::checks::Checks;
use super::kick::banned;
use super::{Logs, broken, spans};
use crate::clock::{MS, SEC};
use crate::history::troubles::Troubles;
use crate::history::{Event, History, LinkIx, Violation};
use std::collections::BTreeMap;
use wukong_api::config::UserLimits;
use wukong_api::error::CloseReason;
use wukong_api::limits::{CONNS_PER_UID, KICK_CLOSE, TOKEN_KICK_CLOSE};

/// Less what a clock may run fast by.
const STAYS: u64 = KICK_CLOSE.as_nanos() as u64 - 10 * MS;
/// A SEND that nothing holds up is answered within this.
const ANSWERED: u64 = 3 * SEC / 2;

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let s = spans(h);
    let troubles = Troubles::of(h);
    let checks = Checks::of(h);
    // Where users may send little, what was read long ago is still being decoded.
    let paced = h.pace != UserLimits::default();
    // The first message of a channel takes a cluster a dozen syncs, one after the other.
    let brisk = h.hooks.brisk || !h.is_cluster();
    let mut told: BTreeMap<LinkIx, u64> = BTreeMap::new();
    let mut open: BTreeMap<LinkIx, BTreeMap<u32, u64>> = BTreeMap::new();
    let mut judged = 0;
    for (at, event) in &h.events {
        match *event {
            Event::Disconnect { link, .. } => {
                told.entry(link).or_insert(*at);
            }
            Event::SendIn { link, intent } => {
                let from = (*at).max(s.connected[link as usize].unwrap_or(*at));
                open.entry(link).or_default().entry(intent).or_insert(from);
            }
            Event::AckOut { link, intent, .. } => {
                open.entry(link).or_default().remove(&intent);
            }
            Event::CloseOut { link, reason: CloseReason::Kicked } => {
                judged += 1;
                let l = &h.links[link as usize];
                let since = at.saturating_sub(TOKEN_KICK_CLOSE.as_nanos() as u64 + SEC);
                let since = if troubles.shaken(since, *at) { since.min(l.opened) } else { since };
                let name = || h.show_link(link);
                if banned(h, &h.users[l.user as usize], since, *at).yes {
                    continue;
                }
                let Some(heard) = told.get(&link) else {
                    let same =
                        |o: &crate::history::LinkInfo| (o.user, o.flag, &o.device_id) == (l.user, l.flag, &l.device_id);
                    let of_user = h.links.iter().filter(|o| o.user == l.user).count();
                    let back =
                        h.links.iter().enumerate().any(|(i, o)| i != link as usize && o.opened <= *at && same(o));
                    if back || of_user > CONNS_PER_UID {
                        continue;
                    }
                    return broken("INV-28", *at, format!("{} had to go, and was not told", name()));
                };
                if *at < heard + STAYS {
                    let what = format!("{} was closed {} ms after it was told to go", name(), (at - heard) / MS);
                    return broken("INV-28", *at, what);
                }
                let late = |intent, asked: u64| {
                    brisk
                        && !paced
                        && asked <= *heard
                        && troubles.due(asked.max(checks.held(intent, *at)), ANSWERED) < *at
                };
                if let Some((intent, _)) = open.get(&link).and_then(|o| o.iter().find(|(i, asked)| late(**i, **asked)))
                {
                    return broken(
                        "INV-28",
                        *at,
                        format!("{} had to go without the answer to message {intent}", name()),
                    );
                }
            }
            _ => {}
        }
    }
    Ok(judged)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;

    #[test]
    fn whoever_has_to_go_hears_it_first() {
        let (told, gone) =
            (Event::Disconnect { link: 0, reason: 12 }, Event::CloseOut { link: 0, reason: CloseReason::Kicked });
        good(check, &[(1, send(0)), (2, ack(0, 1)), (3, told), (5, gone)], 1);
        bad(check, &[(3, told), (4, gone)], 0, "INV-28");
        bad(check, &[(5, gone)], 0, "INV-28");
        bad(check, &[(1, send(0)), (3, told), (5, gone)], 0, "INV-28");
        good(check, &[(3, told), (4, send(0)), (5, gone)], 0);
        // The same device has come back.
        let mut h = history(&[(5, gone)]);
        h.links.push(h.links[0].clone());
        fine(check, &h, &[]);
    }
}
