//! PACE: a user who sends more than their limits allow is slowed down, and refused nothing for it. BACKLOG: who is closed for what waits
//! for all clients had a good part of it.

use super::{Logs, broken};
use crate::clock::SEC;
use crate::history::{Event, History, Violation};
use std::collections::BTreeMap;
use wukong_api::error::CloseReason;
use wukong_api::limits;
use wukong_proto::ReasonCode;

/// What somebody sent as a system account is answered within this after they are none any more.
const SYSTEM_UNTIL: u64 = 5 * SEC;

/// Until when the messages of a user are paid for, and the connections on which they sent.
#[derive(Default)]
struct Use {
    paid: u64,
    links: u64,
}

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let each = SEC / u64::from(h.pace.messages.max(1));
    let burst = u64::from(h.pace.burst) * SEC;
    let mut users: BTreeMap<u32, Use> = BTreeMap::new();
    let mut known = vec![false; h.links.len()];
    // Answers that ask to come again later; each has another cause than the pace of its user.
    let (mut judged, mut limited) = (0, 0);
    for (at, event) in &h.events {
        match *event {
            // What was used is forgotten with the process. Connections to another one may have as much under way as before.
            _ if event.begins_anew() => {
                users.clear();
                known.fill(false);
            }
            Event::AckOut { link, reason, .. } => {
                judged += 1;
                limited += u64::from(ReasonCode(reason) == ReasonCode::RATE_LIMIT);
                // Of a cluster `served` says what may be refused.
                if h.calm && !h.is_cluster() && limited > h.no_room {
                    return broken("PACE", *at, format!("{} was refused for its pace", h.show_link(link)));
                }
                let user = h.links[link as usize].user;
                // System accounts have no limits.
                if h.model().is_system(&h.users[user as usize], at.saturating_sub(SYSTEM_UNTIL), *at).yes {
                    continue;
                }
                let used = users.entry(user).or_default();
                used.links += u64::from(!std::mem::replace(&mut known[link as usize], true));
                used.paid = used.paid.max(*at) + each;
                // Each connection may have as much under way as it may be owed answers for, and a message a second passes in any case.
                let slack = 2 * used.links * limits::OWED_ACKS_MAX as u64 * each;
                if h.pace.messages > 0 && used.paid - at > burst + slack {
                    let what = format!("{} sends {} s ahead of its limits", h.show_link(link), (used.paid - at) / SEC);
                    return broken("PACE", *at, what);
                }
            }
            Event::CloseOut { link, reason: CloseReason::Backlog } => {
                judged += 1;
                let most = h.links[link as usize].most_waiting;
                if most * h.links.len() as u64 <= h.backlog {
                    let what = format!("{} was closed for {most} of {} bytes", h.show_link(link), h.backlog);
                    return broken("BACKLOG", *at, what);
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
    use crate::history::Wrongs;

    #[test]
    fn who_sends_too_much_is_slowed_down_and_not_refused() {
        let many = |count, apart: u64| {
            let mut h = history(&[]);
            (h.pace.messages, h.pace.burst, h.calm) = (1, 1, true);
            h.events.extend((0..count).map(|i| (SEC + i * apart, ack(0, i + 1))));
            h
        };
        fine(check, &many(1_000, SEC / 100), &[]);
        fine(check, &many(5_000, SEC), &[]);
        broken_by(check, &many(1_100, SEC / 100), &[], "PACE");
        let mut h = many(1, SEC);
        let limit = ReasonCode::RATE_LIMIT.0;
        h.events.push((
            2 * SEC,
            Event::AckOut { link: 0, intent: 0, id: 1, seq: 0, reason: limit, wrong: Wrongs::default() },
        ));
        broken_by(check, &h, &[], "PACE");
    }

    #[test]
    fn the_largest_is_closed_for_all() {
        let with = |waited| {
            let mut h = history(&[(2, Event::CloseOut { link: 1, reason: CloseReason::Backlog })]);
            (h.backlog, h.links[1].most_waiting) = (100, waited);
            h
        };
        fine(check, &with(51), &[]);
        broken_by(check, &with(50), &[], "BACKLOG");
    }
}
