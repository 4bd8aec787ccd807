//! INV-44: whoever is a system account, or sends through the API without `check`, is never asked whether they may;
//! bans and disbands bind them too.

use super::{Logs, broken, judgements};
use crate::history::{BACK_END, History, Violation};

/// Reasons that the lists of a channel give.
const LISTS: [u8; 4] = [3, 4, 11, 13];

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let mut judged = 0;
    for j in judgements(h) {
        let (Some(reason), i) = (j.reason, &h.intents[j.intent as usize]) else { continue };
        let uid = &h.users[i.from as usize];
        let unchecked = i.device == BACK_END && !i.checked;
        let system = unchecked || h.model().is_system(uid, j.from, j.to).certainly();
        // A visitor is one wherever they are named (semantics 3.2.4).
        let visitor = !unchecked && crate::history::model::verdict::is_visitor(uid);
        if !system || visitor || i.wrong != crate::history::Wrong::Nothing {
            continue;
        }
        judged += 1;
        let shared = || h.intents.iter().filter(|o| o.from == i.from && !i.no.is_empty() && o.no == i.no).count() > 1;
        if LISTS.contains(&reason) && !(reason == 11 && shared()) {
            return broken(
                "INV-44",
                j.to,
                format!("message {} of {uid}, a system sender: refused with {reason}", j.intent),
            );
        }
    }
    Ok(judged)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use crate::history::{Event, Wrongs};
    use wukong_api::api::{ApiAnswer, ApiRequest};

    #[test]
    fn system_senders_pass_lists() {
        let told = |reason, add| {
            let answer = Event::AckOut { link: 0, intent: 0, id: 1, seq: 0, reason, wrong: Wrongs::default() };
            let mut h = history(&[(5, send(0)), (6, answer)]);
            let uids = vec!["a".into()];
            call(&mut h, 1, 2, ApiRequest::ChangeSystemUids { uids, add }, ApiAnswer::Done);
            h
        };
        for reason in LISTS {
            broken_by(check, &told(reason, true), &[], "INV-44");
            assert_eq!(check(&told(reason, false), &[]), Ok(0));
        }
        fine(check, &told(19, true), &[]);
        fine(check, &told(24, true), &[]);
    }
}
