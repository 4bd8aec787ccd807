//! Read positions that a back end moves (http-api 7.5 to 7.7, semantics 6.3).

use super::{Machines, Next, Step, Task, not_served};
use crate::api::CursorMove;
use crate::error::Refusal;
use crate::ids::{ChannelKey, channel};
use crate::mail::{ReadAnswer, Want};
use crate::mutants::Mutant;
use crate::tables::Command;
use crate::tables::user::UserCommand;
use wukong_proto::Text;

/// A read position that is to move, once the channel's end is known.
#[derive(Clone, Debug)]
pub(super) struct Cursor {
    uid: Text,
    channel: ChannelKey,
    to: CursorMove,
}

pub(super) fn move_cursor(
    m: &mut Machines<'_>,
    call: u64,
    uid: Text,
    channel_id: &Text,
    channel_type: u8,
    to: CursorMove,
) -> Step {
    channel::check_uid(&uid).map_err(Refusal::invalid)?;
    let channel = channel::read_form(&uid, channel_id, channel_type).map_err(|_| not_served())?;
    if channel.id.ends_with(channel::CMD_SUFFIX) {
        return Err(not_served());
    }
    let want = if let CursorMove::Unread(count) = to { Want::Unread { count } } else { Want::END };
    let want = m.ctx.plant(Mutant::SetUnreadCountsHidden, want, Want::END);
    m.read(call, 0, channel.clone(), &uid, want);
    Ok(Next::Wait(Task::Cursor(Cursor { uid, channel, to })))
}

impl Cursor {
    pub fn on_read(self, m: &mut Machines<'_>, call: u64, answer: &ReadAnswer) -> Step {
        if m.ctx.mutant(Mutant::ClearUnreadLowers) && self.to == CursorMove::Clear {
            return Self { to: CursorMove::Unread(1), ..self }.on_read(m, call, answer);
        }
        answer.result.clone()?;
        let (last, now_ms) = (answer.last, m.ctx.now.wall.0);
        let Self { uid, channel, to } = self;
        let slot = m.slot_of(&uid);
        let command = match to {
            CursorMove::Clear => UserCommand::Read { uid, channel, to: last, back: false, now_ms },
            CursorMove::Unread(n) => UserCommand::Read {
                uid,
                channel,
                to: last.saturating_sub(n).saturating_sub(answer.hidden),
                back: true,
                now_ms,
            },
            CursorMove::Delete => UserCommand::Hide { uid, channel, to: last, now_ms },
        };
        m.propose(call, slot, Command::User(command))?;
        Ok(Next::Wait(Task::Command))
    }
}
