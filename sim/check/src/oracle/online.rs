//! INV-41 of answers: whoever asks who is online is told every device that is connected all the time, and none that is long gone.

use super::{Logs, SILENT, Spans, broken, spans};
use crate::clock::SEC;
use crate::history::troubles::{Troubles, stood_still};
use crate::history::{Event, History, LinkIx, Violation};
use std::collections::BTreeSet;
use wukong_api::api::{ApiAnswer, ApiRequest, OnlineDevice};
use wukong_api::limits::TOKEN_KICK_CLOSE;

/// Whoever has to go counts as gone before the connection ends.
const LEAVES: u64 = TOKEN_KICK_CLOSE.as_nanos() as u64 + SEC;

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let troubles = Troubles::of(h);
    let s = spans(h);
    let broke = |(_, event): &(u64, Event)| if let Event::Broken { link } = event { Some(*link) } else { None };
    let broken_links: BTreeSet<LinkIx> = h.events.iter().filter_map(broke).collect();
    let mut judged = 0;
    for call in &h.calls {
        let (ApiRequest::OnlineStatus { uids }, Some(ApiAnswer::Online(told))) = (&call.request, &call.answer) else {
            continue;
        };
        let (from, to) = (call.began, call.ended.unwrap_or(call.began));
        for uid in uids {
            let Some(user) = h.user_ix(uid) else { continue };
            let of_user = || h.links.iter().enumerate().filter(move |(_, l)| l.user == user);
            for (ix, l) in of_user() {
                let there = s.connected[ix].is_some_and(|at| at < from)
                    && s.ended[ix].is_none_or(|at| at > to + LEAVES + stood_still(h, from, at));
                if !there || troubles.unheard(from, to) {
                    continue;
                }
                judged += 1;
                if !told.contains(&OnlineDevice { uid: uid.clone(), device_flag: l.flag }) {
                    return broken("INV-41", to, format!("{} is not told as online", h.show_link(ix as LinkIx)));
                }
            }
            for device in told.iter().filter(|d| d.uid == *uid) {
                judged += 1;
                if !of_user().any(|(ix, l)| {
                    l.flag == device.device_flag && may_be_there(h, &s, &troubles, &broken_links, ix, from)
                }) {
                    return broken("INV-41", to, format!("{device:?} is told as online, and is long gone"));
                }
            }
        }
    }
    Ok(judged)
}

/// The server may not have heard that the connection ended.
fn may_be_there(
    h: &History,
    s: &Spans,
    troubles: &Troubles,
    broken_links: &BTreeSet<LinkIx>,
    link: usize,
    from: u64,
) -> bool {
    let late = if broken_links.contains(&(link as LinkIx)) { SILENT } else { 0 } + 2 * SEC + h.pause_max;
    s.ended[link].is_none_or(|at| troubles.due_by_mail(at, late) >= from)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;

    #[test]
    fn whoever_is_there_is_told() {
        let told = |events: &[(u64, Event)], flags: &[u8]| {
            let mut h = history(events);
            let devices = flags.iter().map(|flag| OnlineDevice { uid: "b".into(), device_flag: *flag }).collect();
            call(&mut h, 300, 301, ApiRequest::OnlineStatus { uids: vec!["b".into()] }, ApiAnswer::Online(devices));
            h
        };
        fine(check, &told(&[], &[0]), &[]);
        broken_by(check, &told(&[], &[]), &[], "INV-41");
        broken_by(check, &told(&[], &[0, 1]), &[], "INV-41");
        let gone = |at| (at, Event::Broken { link: 1 });
        fine(check, &told(&[gone(200)], &[0]), &[]);
        broken_by(check, &told(&[gone(20)], &[0]), &[], "INV-41");
        assert_eq!(check(&told(&[gone(200)], &[]), &[]), Ok(0));
    }
}
