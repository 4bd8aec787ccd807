//! Checks INV-33: the cursors of a membership row never decrease during the membership, except when the backend marks
//! messages as unread. A read position never points beyond the last message.
//!
//! A *membership row* links a user to a channel. Its *cursors* are seqs: how far the user
//! has read, and how far the user has deleted the conversation. The *command cursor* is the seq up to which the user
//! has acknowledged the channel's commands (`sync_once` messages).

use super::{Logs, violation};
use crate::history::{Event, History, Violation};
use std::collections::BTreeMap;
use wukong_api::api::{ApiRequest, CursorMove, MoveCursor};

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let mut marked_unread_at: BTreeMap<(u32, u32), u64> = BTreeMap::new();
    for call in &h.calls {
        if let ApiRequest::MoveCursor(MoveCursor { uid, to: CursorMove::Unread(_) | CursorMove::ReadTo(_), .. }) =
            &call.request
            && let (Some(user), Some((channel, ..))) = (h.user_ix(uid), call.bounds.first())
        {
            marked_unread_at.entry((user, *channel)).or_insert(call.started);
        }
    }
    let mut checked = 0;
    for (at, event) in &h.events {
        let (user, channel, message) = match *event {
            Event::CursorsChanged { user, channel, old, new, last } => {
                checked += 1;
                let excused = marked_unread_at.get(&(user, channel)).is_some_and(|started| started <= at);
                // The user may have left and rejoined since the previous write of the row. Rejoining resets the
                // read position, but a deleted conversation stays deleted.
                let ended = h.model().may_have_ended(&h.channels[channel as usize].key, &h.users[user as usize], *at);
                let recreated = (new.live && !old.live) || ended;
                let regressed = new.read < old.read && !excused;
                let message = if (regressed && !recreated) || new.deleted < old.deleted {
                    format!("cursors decreased from {old:?} to {new:?}")
                } else if new.read > last && new.read > old.read {
                    format!("read position {} is beyond the last seq {last}", new.read)
                } else {
                    continue;
                };
                (user, channel, message)
            }
            Event::CommandCursorChanged { user, channel, old, new } => {
                checked += 1;
                // Unlike the other cursors, the command cursor must not decrease even when the user rejoins.
                if new >= old {
                    continue;
                }
                (user, channel, format!("command cursor decreased from {old} to {new}"))
            }
            _ => continue,
        };
        let message = format!("user {} in {}: {message}", h.users[user as usize], h.show_channel(channel));
        return violation("INV-33", *at, message);
    }
    Ok(checked)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use crate::history::Cursors;
    use wukong_api::api::ApiResponse;

    fn moved(old: (bool, u64), new: (bool, u64)) -> Event {
        let cursors = |(live, read)| Cursors { live, read, deleted: 0 };
        Event::CursorsChanged { user: 0, channel: 0, old: cursors(old), new: cursors(new), last: 10 }
    }

    #[test]
    fn deleted_conversation_stays_deleted_after_rejoining() {
        let old = Cursors { live: false, read: 0, deleted: 4 };
        let rejoin = |deleted| {
            [(
                1,
                Event::CursorsChanged {
                    user: 0,
                    channel: 0,
                    old,
                    new: Cursors { live: true, deleted, ..old },
                    last: 10,
                },
            )]
        };
        assert_events_pass(check, &rejoin(4), 0);
        assert_events_violate(check, &rejoin(0), 0, "INV-33");
    }

    #[test]
    fn cursors_only_advance() {
        assert_events_pass(check, &[(1, moved((true, 3), (true, 5)))], 0);
        assert_events_violate(check, &[(1, moved((true, 5), (true, 3)))], 0, "INV-33");
        assert_events_violate(check, &[(1, moved((true, 5), (true, 11)))], 0, "INV-33");
        assert_events_pass(check, &[(1, moved((false, 5), (true, 3)))], 0);
        assert_events_violate(
            check,
            &[(1, Event::CommandCursorChanged { user: 0, channel: 0, old: 4, new: 3 })],
            0,
            "INV-33",
        );
        let mut h = history(&[(3, moved((true, 5), (true, 3)))]);
        let request =
            |to| ApiRequest::MoveCursor(MoveCursor { uid: "a".into(), channel_id: "b".into(), channel_type: 1, to });
        add_call(&mut h, 1, 2, request(CursorMove::Clear), ApiResponse::Done);
        h.calls[0].bounds = vec![(0, 5, 5)];
        assert_violates(check, &h, &[], "INV-33");
        add_call(&mut h, 2, 3, request(CursorMove::Unread(2)), ApiResponse::Done);
        h.calls[1].bounds = vec![(0, 5, 5)];
        assert_passes(check, &h, &[]);
    }
}
