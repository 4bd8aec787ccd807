//! Reads of a channel's messages (http-api 4.5 to 4.10).

use super::{Machines, Next, Step, Task, not_served};
use crate::api::{ApiAnswer, MessagePage, MessageSync, Place};
use crate::error::Refusal;
use crate::ids::{ChannelKey, channel};
use crate::limits;
use crate::mail::{ReadAnswer, Want};
use crate::mutants::Mutant;
use wukong_proto::Text;

/// What the answer is made of.
#[derive(Clone, Debug)]
enum Shape {
    Window(MessageSync),
    Found,
    Last,
}

#[derive(Clone, Debug)]
pub(super) struct Messages {
    channel: ChannelKey,
    shape: Shape,
}

pub(super) fn sync(m: &mut Machines<'_>, call: u64, query: MessageSync) -> Step {
    // A back end may read what the system wrote to somebody.
    if *query.login_uid != *channel::SYSTEM_UID {
        channel::check_uid(&query.login_uid).map_err(Refusal::invalid)?;
    }
    let channel =
        channel::read_form(&query.login_uid, &query.channel_id, query.channel_type).map_err(|_| not_served())?;
    let limit = match query.limit {
        n if n <= 0 => limits::SYNC_MESSAGES_DEFAULT,
        n => n.min(limits::SYNC_MESSAGES_MAX),
    } as u64;
    let want = Want::Window { start: query.start, end: query.end, limit, up: query.up, bytes: limits::SYNC_BYTES_MAX };
    m.read_with_events(call, 0, channel.clone(), &query.login_uid, want);
    Ok(Next::Wait(Task::Messages(Messages { channel, shape: Shape::Window(query) })))
}

pub(super) fn find(m: &mut Machines<'_>, call: u64, at: &Place, want: Want) -> Step {
    if let Want::Find { seqs, ids, client_msg_nos } = &want
        && seqs.len() + ids.len() + client_msg_nos.len() > limits::FIND_MAX
    {
        return Err(Refusal::invalid("at most 1000 messages may be named at once"));
    }
    let channel = channel::read_form(&at.login_uid, &at.channel_id, at.channel_type).map_err(|_| not_served())?;
    let viewer = at.login_uid.clone();
    let viewer = m.ctx.plant(Mutant::HiddenFound, viewer, Text::EMPTY);
    read(m, call, channel, &viewer, Shape::Found, want)
}

pub(super) fn last(m: &mut Machines<'_>, call: u64, at: &Place) -> Step {
    let channel = channel::read_form(&at.login_uid, &at.channel_id, at.channel_type).map_err(|_| not_served())?;
    let want = Want::Newest { from: 0, count: 1, read_to: u64::MAX, bytes: 0 };
    read(m, call, channel, &at.login_uid, Shape::Last, want)
}

fn read(m: &mut Machines<'_>, call: u64, channel: ChannelKey, viewer: &Text, shape: Shape, want: Want) -> Step {
    m.read(call, 0, channel.clone(), viewer, want);
    Ok(Next::Wait(Task::Messages(Messages { channel, shape })))
}

impl Messages {
    pub fn on_read(self, answer: ReadAnswer) -> Step {
        answer.result.clone()?;
        let (start, end, more) = match &self.shape {
            Shape::Window(query) => (query.start, query.end, more(query, &answer)),
            Shape::Found => (0, 0, answer.full),
            Shape::Last => (0, answer.last, false),
        };
        let (channel_id, channel_type) = (self.channel.id, self.channel.kind);
        let page = MessagePage {
            start,
            end,
            more,
            deleted_to: answer.deleted_to,
            channel_id,
            channel_type,
            messages: answer.records,
            events: answer.events,
        };
        Ok(Next::Answer(ApiAnswer::Messages(page)))
    }
}

fn more(query: &MessageSync, answer: &ReadAnswer) -> bool {
    let (first, last) = answer.scanned;
    let bound = if query.up { last + 1 } else { first.saturating_sub(1) };
    // The window ended at the bound that the caller gave: there is nothing more inside it.
    let at_bound = query.end != 0 && bound == query.end;
    let at_first = !query.up && bound <= answer.deleted_to;
    answer.full && !at_bound && !at_first
}
