//! Checks INV-32 and INV-36: a conversation sync lists every channel of the user that has messages, with its newest
//! messages and the correct unread count.
//!
//! If the user has more conversations than fit in one response, the response holds the conversations with the newest
//! messages.
//!
//! The expected result depends on the user's *membership row* for each channel. This row records whether the user is
//! still a member and how far the user has read. The row has *ended* if the user is no longer a member.
//!
//! `Call::bounds` holds `(channel, low, high)` for each channel that a call may read. During the call, the channel's
//! last seq was in `low..=high`.

use super::audience::is_visible_to;
use super::membership_rows::{OutboxLag, has_rows};
use super::{Logs, violation};
use crate::history::model::{Completion, RowState};
use crate::history::{Call, ChannelIx, History, Violation};
use wukong_api::api::{
    ApiRequest, ApiResponse, ChangeList, Conversation, ConversationState, ConversationSync, ListChange,
};
use wukong_api::ids::channel::{SYSTEM_UID, compose, person_key};
use wukong_api::ids::channel_type as t;
use wukong_api::store::Record;
use wukong_api::store::lists::ListKind;

pub fn check(h: &History, logs: &Logs) -> Result<u64, Violation> {
    let outbox_lag = OutboxLag::new(h);
    let mut checked = 0;
    for call in &h.calls {
        let (ApiRequest::ConversationSync(q), Some(ApiResponse::Conversations(list))) = (&call.request, &call.response)
        else {
            continue;
        };
        checked += 1;
        let at = call.ended.unwrap_or(call.started);
        for c in list.iter().filter(|c| !is_unresolved_contact(h, at, q, c)) {
            if let Err(message) = check_conversation(h, logs, call, q, c) {
                return violation("INV-32", at, format!("conversation sync of {}: {}: {message}", q.uid, c.stored_id));
            }
        }
        let newest = list.iter().filter_map(|c| Some(newest_message(h, logs, c)?.order_key()));
        if !newest.is_sorted_by(|a, b| a > b) {
            let message = format!("conversation sync of {} is not sorted newest first, or has a duplicate", q.uid);
            return violation("INV-32", at, message);
        }
        for (channel, low, _) in &call.bounds {
            let since = outbox_lag.applied_up_to(h, *channel, &q.uid, call.started);
            let key = &h.channels[*channel as usize].key;
            if must_be_listed(h, logs, call, q, *channel, (since, *low))
                && !list.iter().any(|c| c.stored_id == key.id && c.state != ConversationState::Deleted)
                && !may_exceed_limit(h, logs, call, list, *channel)
            {
                let message =
                    format!("conversation sync of {} omits {}, which is acked up to seq {low}", q.uid, key.id);
                return violation("INV-36", at, message);
            }
        }
    }
    Ok(checked)
}

/// Returns whether `c` is an unresolved chat that no message has used, and whose row an allow list has created by the
/// time `at` (semantics 6.2.4). The server cannot know that such a chat is empty while its slot has no leader.
fn is_unresolved_contact(h: &History, at: u64, q: &ConversationSync, c: &Conversation) -> bool {
    let creates_row = |call: &Call| match &call.request {
        ApiRequest::ChangeList(ChangeList { channel, list: ListKind::Allowed, change: ListChange::Add(uids) }) => {
            call.started <= at && *channel == person_key(&c.channel_id) && uids.contains(&q.uid)
        }
        _ => false,
    };
    c.state == ConversationState::Unresolved
        && c.recents.is_empty()
        && !h.channel_by_id.contains_key(&c.stored_id)
        && c.stored_id == compose(&q.uid, &c.channel_id)
        && h.calls.iter().any(creates_row)
}

/// Returns the stored message that `c` names as its newest one.
fn newest_message<'a>(h: &History, logs: &'a Logs, c: &Conversation) -> Option<&'a Record> {
    logs.get(*h.channel_by_id.get(&c.stored_id)? as usize)?.get((c.recents.first()?.seq as usize).checked_sub(1)?)
}

/// Returns whether the limit on conversations per response can explain why `list` omits `channel`.
///
/// This is the case if `list` is full and every listed conversation may have a newer message than `channel`.
pub(super) fn may_exceed_limit(
    h: &History,
    logs: &Logs,
    call: &Call,
    list: &[Conversation],
    channel: ChannelIx,
) -> bool {
    let log = |c: ChannelIx| logs.get(c as usize).map(Vec::as_slice).unwrap_or_default();
    let ApiRequest::ConversationSync(q) = &call.request else { return false };
    // The server can select a conversation and then omit it, because its messages expired before the
    // server read them. A response that hit the limit can therefore have fewer conversations than the limit.
    let expiring = call.bounds.iter().filter(|(c, ..)| log(*c).iter().any(|r| r.expire > 0)).count();
    if h.conversations_max.is_none_or(|limit| list.len() + expiring < limit) {
        return false;
    }
    // Returns the order keys of the messages that may have been the newest in channel `c` during the call. `shown_seq`
    // is the newest seq that the response shows for `c`. That message is included even if it is older than expected.
    let order_keys = |c: ChannelIx, shown_seq: u64| {
        let (_, low, high) = call.bounds.iter().find(|(b, ..)| *b == c).copied().unwrap_or((c, 0, u64::MAX));
        let visible = log(c).iter().filter(|r| is_visible_to(&q.uid, r));
        // A conversation is ranked by its newest message that has not expired.
        let low = visible.clone().rfind(|r| r.seq <= low && !r.is_expired(call.wall.1)).map_or(low, |r| r.seq);
        visible.filter(move |r| r.seq >= low.min(shown_seq) && r.seq <= high).map(Record::order_key)
    };
    let newest = order_keys(channel, u64::MAX).min();
    let is_older = |c: &Conversation| {
        let listed = h.channel_by_id.get(&c.stored_id).copied();
        let shown_seq = c.recents.first().map_or(0, |r| r.seq);
        listed.is_some_and(|listed| {
            order_keys(listed, shown_seq).max().is_some_and(|id| newest.is_some_and(|newest| id < newest))
        })
    };
    !list.iter().filter(|c| c.state == ConversationState::Listed).any(is_older)
}

/// Returns the possible states of the user's membership row for `channel`, or `None` if the model cannot predict them.
fn row_state(
    h: &History,
    channel: ChannelIx,
    q: &ConversationSync,
    completion: Completion,
    (from, to): (u64, u64),
) -> Option<RowState> {
    let c = &h.channels[channel as usize];
    let is_party = c.users.iter().any(|u| h.users[*u as usize] == q.uid);
    match c.key.kind {
        _ if is_party => Some(h.model().pair_row(&c.key, &q.uid, completion, from, to)),
        t::PERSON | t::AGENT => None,
        _ => Some(h.model().row(&c.key, &q.uid, completion, from, to)),
    }
}

/// Returns the lower and upper bound on the first seq that the response may show for `channel`. The result is a range
/// because the read position and the hidden seqs in `state` may be uncertain.
fn first_shown_seq(h: &History, call: &Call, channel: ChannelIx, q: &ConversationSync, state: &RowState) -> (u64, u64) {
    let user = h.user_ix(&q.uid).unwrap_or_default();
    let name = h.client_channel_id(channel, user);
    let kind = h.channels[channel as usize].key.kind;
    let client_last_seq = q.last_seqs.iter().find(|(id, k, _)| *id == name && *k == kind);
    let without_seq = if q.only_unread { (state.read.low + 1, state.read.high.saturating_add(1)) } else { (0, 0) };
    let (_, last_min, last_max) =
        call.bounds.iter().find(|b| b.0 == channel).copied().unwrap_or((channel, 0, u64::MAX));
    // The server ignores a client's seq that is beyond the end of the channel.
    let (low, high) = match client_last_seq {
        Some((_, _, seq)) if *seq <= last_min => (seq + 1, seq + 1),
        Some((_, _, seq)) if *seq <= last_max => (without_seq.0.min(seq + 1), without_seq.1.max(seq + 1)),
        _ => without_seq,
    };
    (low.max(state.hidden_up_to.low + 1), high.max(state.hidden_up_to.high.saturating_add(1)))
}

/// Returns whether the response must include `channel`, if the limit on conversations per response allows it.
///
/// Changes made up to the time `since` have reached the membership rows. `low` is the last seq that was acknowledged
/// before the call.
fn must_be_listed(
    h: &History,
    logs: &Logs,
    call: &Call,
    q: &ConversationSync,
    channel: ChannelIx,
    (since, low): (u64, u64),
) -> bool {
    let c = &h.channels[channel as usize];
    if q.only_unread
        || q.page > 0
        || q.msg_count <= 0
        || q.uid == *SYSTEM_UID
        || !has_rows(&c.key)
        || !h.model().row_gives_access(&c.key, &q.uid, (call.started, call.ended.unwrap_or(call.started)))
        || q.exclude_types.contains(&c.key.kind)
    {
        return false;
    }
    let Some(state) = row_state(h, channel, q, Completion::Response, (since, call.ended.unwrap_or(call.started)))
    else {
        return false;
    };
    let (_, from) = first_shown_seq(h, call, channel, q, &state);
    let log = logs.get(channel as usize).map(Vec::as_slice).unwrap_or_default();
    // Expired messages do not take the place of an older message that does not expire.
    let is_lasting = |r: &Record| r.expire == 0 && is_visible_to(&q.uid, r);
    state.live.is_certain() && log.iter().any(|r| r.seq <= low && r.seq >= from && is_lasting(r))
}

/// Checks the ids, recent messages and unread count of one conversation in a response.
fn check_conversation(
    h: &History,
    logs: &Logs,
    call: &Call,
    q: &ConversationSync,
    c: &Conversation,
) -> Result<(), String> {
    let channel = h.channel_by_id.get(&c.stored_id).copied().ok_or("unknown channel")?;
    let user = h.user_ix(&q.uid).ok_or("unknown user")?;
    let ch = &h.channels[channel as usize];
    let is_pair = matches!(ch.key.kind, t::PERSON | t::AGENT);
    if ch.origin.is_some() || (is_pair && !ch.users.contains(&user)) {
        return Err("not a conversation of this user".into());
    }
    // An agent conversation is listed under its stored id, because API routes expect that id.
    let expected_id = if ch.key.kind == t::AGENT { ch.key.id.clone() } else { h.client_channel_id(channel, user) };
    if c.channel_id != expected_id || c.channel_type != ch.key.kind {
        return Err(format!("listed with the wrong id or type: {}, type {}", c.channel_id, c.channel_type));
    }
    let (_, low, high) = call.bounds.iter().find(|(b, _, _)| *b == channel).copied().unwrap_or((channel, 0, u64::MAX));
    let log = logs.get(channel as usize).map(Vec::as_slice).unwrap_or_default();
    let listed = q.last_seqs.iter().find(|(id, kind, _)| *id == c.channel_id && *kind == c.channel_type);
    let client_seq = listed.map_or(0, |(.., seq)| *seq);
    if c.state != ConversationState::Listed {
        let is_valid = c.recents.is_empty() && (c.state == ConversationState::Unresolved || client_seq > 0);
        return if is_valid { Ok(()) } else { Err(format!("invalid {:?} entry", c.state)) };
    }
    let last = c.recents.first().ok_or("no recent messages")?.seq;
    // The entry names its newest message even if the client has it.
    let is_known = last <= client_seq && c.recents.len() == 1;
    // A message that can expire may be missing, even if it is newer than the returned messages.
    let missed = log.iter().find(|r| r.seq > last && r.seq <= low && r.expire == 0 && is_visible_to(&q.uid, r));
    if last > high || missed.is_some() {
        return Err(format!("newest message is seq {last}, but the log ended between {low} and {high}"));
    }
    if !(is_known && c.recents[0].is_tombstone()) {
        check_recents(log, &c.recents, q)?;
    }
    if q.only_unread && c.unread == 0 {
        return Err("listed by `only_unread` without unread messages".into());
    }
    let span = (call.started, call.ended.unwrap_or(call.started));
    if ch.key.kind == t::INFO && h.model().has_access(h, channel, &q.uid, span).is_impossible() {
        return Err("listed although the channel is closed to the user".into());
    }
    let Some(state) = row_state(h, channel, q, Completion::RowsUpdated, span) else { return Ok(()) };
    if state.live.is_impossible() {
        return Err("listed although the user's membership row has ended".into());
    }
    let (from, from_max) = first_shown_seq(h, call, channel, q, &state);
    let lowest = c.recents.last().map_or(0, |r| r.seq);
    // `short` means that the response has fewer recent messages than requested. If messages can expire, their number is
    // unpredictable, so it is not checked.
    let short = (c.recents.len() as i64) < q.msg_count && log.iter().all(|r| r.expire == 0);
    if short && log.iter().any(|r| (from_max..lowest).contains(&r.seq) && is_visible_to(&q.uid, r)) {
        return Err(format!("recent messages start at seq {lowest}, but more from seq {from_max} on would fit"));
    }
    let may_repeat = c.recents[0].is_tombstone() || c.recents[0].setting.stream() || last < client_seq;
    // A marked conversation without unread messages shows its newest message.
    let is_only_marked = q.only_unread && c.recents.len() == 1 && (last..state.marked.high).contains(&c.read_to);
    let from = if (is_known && may_repeat) || is_only_marked { state.hidden_up_to.low + 1 } else { from };
    if lowest < from {
        return Err(format!("shows seq {lowest}, but must show nothing below seq {from}"));
    }
    check_unread(log, q, c, &state, (last, high), call.wall)
}

/// Checks that `recents` are stored messages, newest first, and that they skip only hidden or expiring messages.
fn check_recents(log: &[Record], recents: &[Record], q: &ConversationSync) -> Result<(), String> {
    let stored = |r: &Record| (r.seq as usize).checked_sub(1).and_then(|i| log.get(i)) == Some(r);
    if recents.len() as i64 > q.msg_count || !recents.iter().all(stored) {
        return Err("recent messages exceed msg_count or differ from the log".into());
    }
    for pair in recents.windows(2) {
        let between = pair[1].seq + 1..pair[0].seq;
        let lost = between
            .clone()
            .any(|seq| log.get(seq as usize - 1).is_some_and(|r| r.expire == 0 && is_visible_to(&q.uid, r)));
        if pair[1].seq >= pair[0].seq || lost {
            return Err(format!(
                "recent messages have a gap or wrong order: {:?}",
                recents.iter().map(|r| r.seq).collect::<Vec<_>>()
            ));
        }
    }
    Ok(())
}

/// Checks the unread count and read position of `c`.
///
/// `last` is the seq of the newest message in `c`. `high` is the last seq that was written when the call ended.
/// `wall` holds the earliest and the latest wall clock time during the call.
fn check_unread(
    log: &[Record],
    q: &ConversationSync,
    c: &Conversation,
    state: &RowState,
    (last, high): (u64, u64),
    wall: (u64, u64),
) -> Result<(), String> {
    // Counts the unread messages up to the seq `end` that have not expired at `wall_ms`.
    let count_unread = |end: u64, wall_ms: u64| {
        let is_unread = |r: &&Record| r.seq > c.read_to && is_visible_to(&q.uid, r) && !r.is_expired(wall_ms);
        let counted = log.iter().take_while(|r| r.seq <= end).filter(|r| !r.is_silent);
        counted.filter(is_unread).count() as u64
    };
    let count_max = |end: u64| count_unread(end, wall.0).max(u64::from(c.read_to < state.marked.high));
    // The server counts unread messages up to the end of the log. If the last messages may have expired, the response
    // does not show where the log ended, so check only an upper bound.
    if log.iter().any(|r| r.seq > last && r.expire > 0) || log.get(last as usize - 1).is_some_and(|r| r.expire > 0) {
        let unread_max = count_max(high);
        return if c.unread <= unread_max {
            Ok(())
        } else {
            Err(format!("unread count {} exceeds the {unread_max} unexpired messages after {}", c.unread, c.read_to))
        };
    }
    let prefix = log.get(..last as usize).ok_or("newest message is beyond the end of the log")?;
    let own_last_seq = prefix.iter().rev().find(|r| r.from_uid == q.uid).map_or(0, |r| r.seq);
    let replied_to = |marked: u64| if own_last_seq > marked { own_last_seq } else { 0 };
    let low = replied_to(state.marked.high).max(state.read.low).max(state.hidden_up_to.low).min(last);
    // The log may end with messages that are hidden from this user, and the read position may include them.
    let end =
        last + log[prefix.len()..].iter().take_while(|r| r.seq <= high && !is_visible_to(&q.uid, r)).count() as u64;
    let read_max = replied_to(state.marked.low).max(state.read.high).max(state.hidden_up_to.high).min(end);
    let unread = count_unread(last, wall.1)..=count_max(last);
    // A message from this user may have been in flight during the call. Sending a message marks the conversation as
    // read, so the unread count may already be 0.
    let own_in_flight = high > end && c.unread == 0 && (last..=end).contains(&c.read_to);
    if own_in_flight || (unread.contains(&c.unread) && (low..=read_max).contains(&c.read_to)) {
        return Ok(());
    }
    Err(format!(
        "wrong unread count {} or read_to {}; expected read_to in {low}..={read_max}, last seq {last}",
        c.unread, c.read_to
    ))
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::{add_call, add_group, assert_passes, assert_violates, history, log};
    use super::*;
    use wukong_api::api::CursorMove;
    use wukong_api::api::MoveCursor;
    use wukong_proto::Text;

    fn history_with(rows: Vec<Conversation>) -> History {
        let mut h = history(&[]);
        let uid = Text::from("b");
        let query = ConversationSync { uid, msg_count: 2, ..ConversationSync::default() };
        add_call(&mut h, 20, 21, ApiRequest::ConversationSync(query), ApiResponse::Conversations(rows));
        h.calls[0].bounds = vec![(0, 2, 3)];
        h
    }

    fn conversation(stored_id: &str, seqs: std::ops::Range<usize>) -> Conversation {
        let mut recents = log(3).remove(0)[seqs].to_vec();
        recents.reverse();
        let stored_id = Text::from(stored_id);
        let events = Default::default();
        Conversation {
            channel_id: Text::from("a"),
            stored_id,
            channel_type: 1,
            unread: 3,
            read_to: 0,
            recents,
            events,
            ..Conversation::default()
        }
    }

    #[test]
    fn sync_lists_every_conversation_with_correct_unread_count() {
        let id = history(&[]).channels[0].key.id.clone();
        let good = conversation(&id, 1..3);
        assert_passes(check, &history_with(vec![good.clone()]), &log(3));
        assert_violates(check, &history_with(vec![]), &log(3), "INV-36");
        let short = Conversation { recents: vec![good.recents[1].clone()], ..good.clone() };
        assert_violates(check, &history_with(vec![Conversation { unread: 2, ..short }]), &log(3), "INV-32");
        for bad in [Conversation { unread: 2, ..good.clone() }, Conversation { channel_id: Text::from("b"), ..good }] {
            assert_violates(check, &history_with(vec![bad]), &log(3), "INV-32");
        }
    }

    #[test]
    fn unresolved_chat_without_messages_needs_an_allow_list_entry() {
        let listed = conversation(&history(&[]).channels[0].key.id, 1..3);
        let state = ConversationState::Unresolved;
        let unresolved = Conversation { channel_id: "c".into(), state, ..conversation(&compose("b", "c"), 0..0) };
        let mut h = history_with(vec![listed, unresolved]);
        assert_violates(check, &h, &log(3), "INV-32");
        let change = ListChange::Add(vec!["b".into()]);
        let allow = ChangeList { channel: person_key(&"c".into()), list: ListKind::Allowed, change };
        add_call(&mut h, 1, 2, allow.into(), ApiResponse::Done);
        assert_passes(check, &h, &log(3));
    }

    #[test]
    fn only_oldest_conversations_are_omitted_at_limit() {
        let older = log(3).remove(0);
        let later = |r: &Record| Record { message_id: r.message_id + 100, ..r.clone() };
        let newer: Vec<Record> = older.iter().map(later).collect();
        // There are two channels with three messages each, and the response lists only one of them.
        let limited_history = |shown: &str, limit: Option<usize>| {
            let mut h = history_with(Vec::new());
            let (b, c) = (h.intern_user("b"), h.intern_user("c"));
            let with_c = h.intern_person_channel(b, c);
            let (channel, log) = if shown == "c" { (with_c, &newer) } else { (0, &older) };
            let row = conversation(&h.channels[channel as usize].key.id, 1..3);
            let recents = log[1..].iter().rev().cloned().collect();
            let row = Conversation { channel_id: shown.into(), recents, ..row };
            h.calls[0].response = Some(ApiResponse::Conversations(vec![row]));
            h.calls[0].bounds = vec![(0, 3, 3), (with_c, 3, 3)];
            h.conversations_max = limit;
            h
        };
        let logs = vec![older.clone(), newer.clone()];
        assert_passes(check, &limited_history("c", Some(1)), &logs);
        assert_violates(check, &limited_history("a", Some(1)), &logs, "INV-36");
        assert_violates(check, &limited_history("c", Some(2)), &logs, "INV-36");
        assert_violates(check, &limited_history("c", None), &logs, "INV-36");
    }

    #[test]
    fn unread_count_follows_cursors() {
        let id = history(&[]).channels[0].key.id.clone();
        let cleared = |read_to, unread| {
            let mut h = history_with(vec![Conversation { read_to, unread, ..conversation(&id, 1..3) }]);
            let to = CursorMove::Clear;
            let request =
                ApiRequest::MoveCursor(MoveCursor { uid: "b".into(), channel_id: "a".into(), channel_type: 1, to });
            add_call(&mut h, 5, 6, request, ApiResponse::Done);
            h.calls[1].bounds = vec![(0, 2, 2)];
            h
        };
        assert_passes(check, &cleared(2, 1), &log(3));
        assert_violates(check, &cleared(0, 3), &log(3), "INV-32");
        assert_violates(check, &cleared(3, 0), &log(2), "INV-32");
    }

    #[test]
    fn groups_are_listed_only_for_members() {
        let group_history = |rows: Vec<Conversation>, removal: Option<(u64, u64)>| {
            let mut h = history_with(rows);
            h.calls.clear();
            let channel = add_group(&mut h);
            if let Some((started, ended)) = removal {
                let change = wukong_api::api::ListChange::Remove(vec!["b".into()]);
                super::super::synthetic::change_members(&mut h, started, ended, change);
            }
            let sync_call = history_with(Vec::new()).calls.remove(0);
            h.calls.push(Call { bounds: vec![(channel, 3, 3)], ..sync_call });
            h
        };
        let synced_history = |rows: Vec<Conversation>, removal| {
            let mut h = group_history(rows.clone(), removal);
            h.calls.last_mut().unwrap().response = Some(ApiResponse::Conversations(rows));
            h.calls[0].bounds = vec![(1, 0, 0), (1, 0, 0)];
            h
        };
        let logs = vec![Vec::new(), log(3).remove(0)];
        let row = Conversation { channel_id: "g".into(), channel_type: 2, ..conversation("g", 1..3) };
        assert_passes(check, &synced_history(vec![row.clone()], None), &logs);
        assert_violates(check, &synced_history(vec![], None), &logs, "INV-36");
        assert_violates(check, &synced_history(vec![row.clone()], Some((17, 18))), &logs, "INV-32");
        // A slow removal may return before the member's row has ended, because the call waits for the row update only
        // for a limited time.
        assert_passes(check, &synced_history(vec![row.clone()], Some((16, 18))), &logs);
        assert_violates(check, &synced_history(vec![row], Some((12, 14))), &logs, "INV-32");
    }
}
