//! INV-32, INV-36: a conversation sync lists every channel with messages, its newest ones, and the right unread count. When there are
//! more than an answer may hold, it has those with the newest messages.

use super::audience::sees;
use super::rows::{Settled, has_rows};
use super::{Logs, broken};
use crate::history::model::{By, RowState};
use crate::history::{Call, ChannelIx, History, Violation};
use wukong_api::api::{ApiAnswer, ApiRequest, Conversation, ConversationSync};
use wukong_api::ids::channel::SYSTEM_UID;
use wukong_api::ids::channel_type as t;
use wukong_api::store::Record;

pub fn check(h: &History, logs: &Logs) -> Result<u64, Violation> {
    let settled = Settled::of(h);
    let mut judged = 0;
    for call in &h.calls {
        let (ApiRequest::ConversationSync(q), Some(ApiAnswer::Conversations(list))) = (&call.request, &call.answer)
        else {
            continue;
        };
        judged += 1;
        let at = call.ended.unwrap_or(call.began);
        for c in list {
            if let Err(what) = row(h, logs, call, q, c) {
                return broken("INV-32", at, format!("conversation sync of {}: {}: {what}", q.uid, c.stored_id));
            }
        }
        let newest = |c: &Conversation| c.recents.first().map(Record::came);
        if list.windows(2).any(|pair| newest(&pair[0]) <= newest(&pair[1])) {
            return broken("INV-32", at, format!("conversation sync of {}: not the newest first, or one twice", q.uid));
        }
        let Some(since) = settled.before(h, call.began) else { continue };
        for (channel, low, _) in &call.bounds {
            let key = &h.channels[*channel as usize].key;
            if due(h, logs, call, q, *channel, (since, *low))
                && !list.iter().any(|c| c.stored_id == key.id)
                && !no_room(h, logs, call, list, *channel)
            {
                let what = format!("conversation sync of {} omits {}, acknowledged up to {low}", q.uid, key.id);
                return broken("INV-36", at, what);
            }
        }
    }
    Ok(judged)
}

/// The generation whose messages it shows.
fn generation_of(h: &History, c: &Conversation) -> Option<ChannelIx> {
    let channel = *h.channel_of.get(&c.stored_id)?;
    Some(c.recents.first().map_or(channel, |r| h.generation(channel, r.message_id)))
}

/// Whether an answer may leave this channel out because it holds as many as it may, and all of them may have newer messages.
pub(super) fn no_room(h: &History, logs: &Logs, call: &Call, list: &[Conversation], channel: ChannelIx) -> bool {
    let log = |c: ChannelIx| logs.get(c as usize).map(Vec::as_slice).unwrap_or_default();
    let ApiRequest::ConversationSync(q) = &call.request else { return false };
    // One that had something to show when it was chosen may have none when it is read.
    let is_gone = |c| h.generation_ends.get(&c).is_some_and(|end| call.ended >= Some(*end));
    let expiring = call.bounds.iter().filter(|(c, ..)| is_gone(*c) || log(*c).iter().any(|r| r.expire > 0)).count();
    if h.conversations_max.is_none_or(|most| list.len() + expiring < most) {
        return false;
    }
    // When what may have been its newest message came, from the one that is shown on if that is older.
    let ids = |c: ChannelIx, shown: u64| {
        let (_, low, high) = call.bounds.iter().find(|(b, ..)| *b == c).copied().unwrap_or((c, 0, u64::MAX));
        let seen = log(c).iter().filter(|r| sees(&q.uid, r));
        let low = seen.clone().rfind(|r| r.seq <= low).map_or(low, |r| r.seq);
        seen.filter(move |r| r.seq >= low.min(shown) && r.seq <= high).map(Record::came)
    };
    let newest = ids(channel, u64::MAX).min();
    let is_older = |c: &Conversation| {
        let of = generation_of(h, c);
        let shown = c.recents.first().map_or(0, |r| r.seq);
        of.is_some_and(|of| ids(of, shown).max().is_some_and(|id| newest.is_some_and(|newest| id < newest)))
    };
    !list.iter().any(is_older)
}

/// What a user's row of a channel may hold; none when nobody knows.
fn state(h: &History, channel: ChannelIx, q: &ConversationSync, by: By, (from, to): (u64, u64)) -> Option<RowState> {
    let c = &h.channels[channel as usize];
    let party = c.users.iter().any(|u| h.users[*u as usize] == q.uid);
    match c.key.kind {
        // With allow lists a person's row comes with their list.
        t::PERSON if h.person_whitelist => None,
        // A deny list may have ended the row of one of the two.
        t::AGENT if h.model().may_end(&c.key, &q.uid, to) => None,
        t::PERSON | t::AGENT => party.then(|| h.model().pair_row(&c.key, &q.uid, by, from, to)),
        // The visitor may have been made a member besides.
        t::CUSTOMER_SERVICE if party => None,
        _ => Some(h.model().row(&c.key, &q.uid, by, from, to)),
    }
}

/// The first seq that may be shown: lowest and highest possibility.
fn shown_from(h: &History, channel: ChannelIx, q: &ConversationSync, s: &RowState) -> (u64, u64) {
    let user = h.user_ix(&q.uid).unwrap_or_default();
    let (name, kind) = (h.shown(channel, user), h.channels[channel as usize].key.kind);
    let held = q.last_seqs.iter().find(|(id, k, _)| *id == name && *k == kind);
    let (low, high) = match held {
        Some((_, _, seq)) => (seq + 1, seq + 1),
        None if q.version > 0 || q.only_unread => (s.read.low + 1, s.read.high.saturating_add(1)),
        None => (0, 0),
    };
    (low.max(s.floor.low + 1), high.max(s.floor.high.saturating_add(1)))
}

/// Whether the answer must hold the channel.
fn due(
    h: &History,
    logs: &Logs,
    call: &Call,
    q: &ConversationSync,
    channel: ChannelIx,
    (since, low): (u64, u64),
) -> bool {
    let c = &h.channels[channel as usize];
    let of_system = c.key.kind == t::PERSON && c.users.iter().any(|u| h.users[*u as usize] == *SYSTEM_UID);
    if q.only_unread
        || q.page > 0
        || q.msg_count <= 0
        || of_system
        || !has_rows(&c.key)
        || q.exclude_types.contains(&c.key.kind)
    {
        return false;
    }
    let Some(s) = state(h, channel, q, By::Answers, (since, call.ended.unwrap_or(call.began))) else { return false };
    let (_, from) = shown_from(h, channel, q, &s);
    let log = logs.get(channel as usize).map(Vec::as_slice).unwrap_or_default();
    // A page of which everything is hidden leaves the channel out.
    let log: Vec<&Record> = log.iter().filter(|r| sees(&q.uid, r)).collect();
    let older = log.partition_point(|r| r.seq <= low).saturating_sub(q.msg_count as usize);
    let hidden = log[older..].iter().any(|r| r.expire > 0);
    s.live.certainly() && !hidden && log.iter().any(|r| r.seq <= low && r.seq >= from && r.expire == 0)
}

fn row(h: &History, logs: &Logs, call: &Call, q: &ConversationSync, c: &Conversation) -> Result<(), String> {
    let channel = generation_of(h, c).ok_or("no such channel")?;
    let user = h.user_ix(&q.uid).ok_or("no such user")?;
    let ch = &h.channels[channel as usize];
    let parties = matches!(ch.key.kind, t::PERSON | t::AGENT);
    if ch.origin.is_some() || (parties && !ch.users.contains(&user)) {
        return Err("the user takes no part in it".into());
    }
    // An agent's conversation is listed by its stored id, as routes of the API take it.
    let shown = if ch.key.kind == t::AGENT { ch.key.id.clone() } else { h.shown(channel, user) };
    if c.channel_id != shown || c.channel_type != ch.key.kind {
        return Err(format!("shown as {} of type {}", c.channel_id, c.channel_type));
    }
    let (_, low, high) = call.bounds.iter().find(|(b, _, _)| *b == channel).copied().unwrap_or((channel, 0, u64::MAX));
    let log = logs.get(channel as usize).map(Vec::as_slice).unwrap_or_default();
    let last = c.recents.first().ok_or("no messages")?.seq;
    // What has a lifetime may be hidden, whatever its seq.
    let missed = log.iter().find(|r| r.seq > last && r.seq <= low && r.expire == 0 && sees(&q.uid, r));
    if last > high || missed.is_some() {
        return Err(format!("newest is {last}, the log was between {low} and {high}"));
    }
    recents(log, &c.recents, q)?;
    let span = (call.began, call.ended.unwrap_or(call.began));
    let Some(s) = state(h, channel, q, By::Rows, span) else { return Ok(()) };
    if s.live.never() {
        return Err("the user's row has ended".into());
    }
    let (from, sure) = shown_from(h, channel, q, &s);
    let lowest = c.recents.last().map_or(0, |r| r.seq);
    // Of a page with what is hidden nobody knows where it ends.
    let short = (c.recents.len() as i64) < q.msg_count && log.iter().all(|r| r.expire == 0);
    if short && log.iter().any(|r| (sure..lowest).contains(&r.seq) && sees(&q.uid, r)) {
        return Err(format!("shows from {lowest} on, and has room for more above {sure}"));
    }
    if lowest < from {
        return Err(format!("shows {lowest}, which is below {from}"));
    }
    counts(log, q, c, &s, last, high)
}

/// The newest messages, none left out but what may have expired.
fn recents(log: &[Record], recents: &[Record], q: &ConversationSync) -> Result<(), String> {
    let stored = |r: &Record| (r.seq as usize).checked_sub(1).and_then(|i| log.get(i)) == Some(r);
    if recents.len() as i64 > q.msg_count || !recents.iter().all(stored) {
        return Err("recents are not what the log holds".into());
    }
    for pair in recents.windows(2) {
        let between = pair[1].seq + 1..pair[0].seq;
        let lost = between.clone().any(|s| log.get(s as usize - 1).is_some_and(|r| r.expire == 0 && sees(&q.uid, r)));
        if pair[1].seq >= pair[0].seq || lost {
            return Err(format!("recents are {:?}", recents.iter().map(|r| r.seq).collect::<Vec<_>>()));
        }
    }
    Ok(())
}

fn counts(
    log: &[Record],
    q: &ConversationSync,
    c: &Conversation,
    s: &RowState,
    last: u64,
    high: u64,
) -> Result<(), String> {
    // The count goes to the end of the log, which what is hidden may hide.
    if log.iter().any(|r| r.seq > last && r.expire > 0) || log.get(last as usize - 1).is_some_and(|r| r.expire > 0) {
        return if c.unread <= high { Ok(()) } else { Err(format!("unread {} of {high}", c.unread)) };
    }
    let seen = log.get(..last as usize).ok_or("more than the log holds")?;
    let own = seen.iter().rev().find(|r| r.from_uid == q.uid).map_or(0, |r| r.seq);
    let low = own.max(s.read.low).max(s.floor.low).min(last);
    // The log may end with messages for others, and so may what was read.
    let end = last + log[seen.len()..].iter().take_while(|r| r.seq <= high && !sees(&q.uid, r)).count() as u64;
    let top = own.max(s.read.high).max(s.floor.high).min(end);
    let unread = seen.iter().filter(|r| r.seq > c.read_to && sees(&q.uid, r)).count() as u64;
    // An own message that was on its way while the answer was made may count as written: then all is read.
    let on_its_way = high > end && c.unread == 0 && (last..=end).contains(&c.read_to);
    if on_its_way || (c.unread == unread && (low..=top).contains(&c.read_to)) {
        return Ok(());
    }
    Err(format!("unread {} read to {}, expected read to {low}..{top} of {last}", c.unread, c.read_to))
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::{broken_by, call, fine, group, history, log};
    use super::*;
    use wukong_api::api::CursorMove;
    use wukong_proto::Text;

    fn asked(rows: Vec<Conversation>) -> History {
        let mut h = history(&[]);
        let uid = Text::from("b");
        let query = ConversationSync { uid, msg_count: 2, ..ConversationSync::default() };
        call(&mut h, 20, 21, ApiRequest::ConversationSync(query), ApiAnswer::Conversations(rows));
        h.calls[0].bounds = vec![(0, 2, 3)];
        h
    }

    fn listed(stored_id: &str, seqs: std::ops::Range<usize>) -> Conversation {
        let mut recents = log(3).remove(0)[seqs].to_vec();
        recents.reverse();
        let stored_id = Text::from(stored_id);
        let events = Default::default();
        Conversation { channel_id: Text::from("a"), stored_id, channel_type: 1, unread: 3, read_to: 0, recents, events }
    }

    #[test]
    fn lists_are_complete_and_counts_right() {
        let id = history(&[]).channels[0].key.id.clone();
        let good = listed(&id, 1..3);
        fine(check, &asked(vec![good.clone()]), &log(3));
        broken_by(check, &asked(vec![]), &log(3), "INV-36");
        let short = Conversation { recents: vec![good.recents[1].clone()], ..good.clone() };
        broken_by(check, &asked(vec![Conversation { unread: 2, ..short }]), &log(3), "INV-32");
        for bad in [Conversation { unread: 2, ..good.clone() }, Conversation { channel_id: Text::from("b"), ..good }] {
            broken_by(check, &asked(vec![bad]), &log(3), "INV-32");
        }
    }

    #[test]
    fn what_there_is_no_room_for_is_older() {
        let older = log(3).remove(0);
        let later = |r: &Record| Record { message_id: r.message_id + 100, ..r.clone() };
        let newer: Vec<Record> = older.iter().map(later).collect();
        // Of two channels with three messages each the answer has one.
        let told = |shown: &str, most: Option<usize>| {
            let mut h = asked(Vec::new());
            let (b, c) = (h.user("b"), h.user("c"));
            let with_c = h.channel(b, c);
            let (channel, log) = if shown == "c" { (with_c, &newer) } else { (0, &older) };
            let row = listed(&h.channels[channel as usize].key.id, 1..3);
            let recents = log[1..].iter().rev().cloned().collect();
            let row = Conversation { channel_id: shown.into(), recents, ..row };
            h.calls[0].answer = Some(ApiAnswer::Conversations(vec![row]));
            h.calls[0].bounds = vec![(0, 3, 3), (with_c, 3, 3)];
            h.conversations_max = most;
            h
        };
        let logs = vec![older.clone(), newer.clone()];
        fine(check, &told("c", Some(1)), &logs);
        broken_by(check, &told("a", Some(1)), &logs, "INV-36");
        broken_by(check, &told("c", Some(2)), &logs, "INV-36");
        broken_by(check, &told("c", None), &logs, "INV-36");
    }

    #[test]
    fn cursors_count() {
        let id = history(&[]).channels[0].key.id.clone();
        let cleared = |read_to, unread| {
            let mut h = asked(vec![Conversation { read_to, unread, ..listed(&id, 1..3) }]);
            let to = CursorMove::Clear;
            let request = ApiRequest::MoveCursor { uid: "b".into(), channel_id: "a".into(), channel_type: 1, to };
            call(&mut h, 5, 6, request, ApiAnswer::Done);
            h.calls[1].bounds = vec![(0, 2, 2)];
            h
        };
        fine(check, &cleared(2, 1), &log(3));
        broken_by(check, &cleared(0, 3), &log(3), "INV-32");
        broken_by(check, &cleared(3, 0), &log(2), "INV-32");
    }

    #[test]
    fn groups_are_listed_for_their_members() {
        let told = |rows: Vec<Conversation>, leaves: Option<(u64, u64)>| {
            let mut h = asked(rows);
            h.calls.clear();
            let channel = group(&mut h);
            if let Some((began, ended)) = leaves {
                let change = wukong_api::api::ListChange::Remove(vec!["b".into()]);
                super::super::synthetic::members(&mut h, began, ended, change);
            }
            let with = asked(Vec::new()).calls.remove(0);
            h.calls.push(Call { bounds: vec![(channel, 3, 3)], ..with });
            h
        };
        let told_of = |rows: Vec<Conversation>, leaves| {
            let mut h = told(rows.clone(), leaves);
            h.calls.last_mut().unwrap().answer = Some(ApiAnswer::Conversations(rows));
            h.calls[0].bounds = vec![(1, 0, 0), (1, 0, 0)];
            h
        };
        let logs = vec![Vec::new(), log(3).remove(0)];
        let row = Conversation { channel_id: "g".into(), channel_type: 2, ..listed("g", 1..3) };
        fine(check, &told_of(vec![row.clone()], None), &logs);
        broken_by(check, &told_of(vec![], None), &logs, "INV-36");
        broken_by(check, &told_of(vec![row.clone()], Some((17, 18))), &logs, "INV-32");
        // A call does not wait for ever for their row to end.
        fine(check, &told_of(vec![row.clone()], Some((16, 18))), &logs);
        broken_by(check, &told_of(vec![row], Some((12, 14))), &logs, "INV-32");
    }
}
