//! What operators ask about hooks (docs/hooks.md).

use super::{DAMAGED, Machines, Next, Step, Task, points, settled};
use crate::api::ApiAnswer;
use crate::api::hooks::{HookReport, HookRequest};
use crate::config::FeedConfig;
use crate::error::Refusal;
use crate::hook::items_of;
use crate::ids::{ChannelKey, Feed, FeedKind, LetterId, SlotId};
use crate::limits;
use crate::mail::{ReadAnswer, Want};
use crate::store::hooks::{DeadLetter, Debt, Subject};
use crate::store::keys::{self, table};
use crate::store::rows::Format;
use crate::store::{Family, Found, Query, Record};
use crate::tables::hooks::{Change, HookCommand};
use crate::tables::{Command, Outcome};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::Text;

const NO_LETTER: Refusal =
    Refusal::invalid("there is no such dead letter: `wukongim hooks list` shows those that there are");

/// What such a call waits for.
#[derive(Clone, Debug)]
pub(super) enum Waiting {
    Letters,
    Channels,
    Letter,
    Retry(LetterId),
    /// The messages of a letter.
    Messages(DeadLetter),
    /// Where the log ends that is owed once more.
    End(Feed, ChannelKey),
    Command,
}

fn wait(waiting: Waiting) -> Step {
    Ok(Next::Wait(Task::Hooks(Box::new(waiting))))
}

fn report(report: HookReport) -> Step {
    Ok(Next::Answer(ApiAnswer::Hooks(Box::new(report))))
}

fn led(m: &Machines<'_>, slot: SlotId) -> Result<(), Refusal> {
    if slot.0 >= m.ctx.config.slots {
        return Err(NO_LETTER);
    }
    if m.slots.leads(slot) { Ok(()) } else { Err(Refusal::Busy) }
}

const fn removal(id: LetterId, retry: bool) -> Change {
    Change::Letter { index: id.index, part: id.part, retry }
}

pub(super) fn begin(m: &mut Machines<'_>, call: u64, request: HookRequest) -> Step {
    match request {
        HookRequest::State { .. } => {
            report(HookReport::State { feeds: m.feeds.states(), checkers: m.checks.states(m.ctx) })
        }
        HookRequest::Letters { slot, after } => {
            page(m, call, slot, table::LETTER, after.map(|id| keys::hook::letter(LetterId { slot, ..id })))?;
            wait(Waiting::Letters)
        }
        HookRequest::Channels { slot, after } => {
            page(m, call, slot, table::ASSIGNMENT, after.map(|channel| keys::assignment(slot, &channel)))?;
            wait(Waiting::Channels)
        }
        HookRequest::Letter(id) | HookRequest::Retry(id) => {
            led(m, id.slot)?;
            m.load(call, [Query::Get { family: Family::Meta, key: keys::hook::letter(id) }]);
            wait(if request == HookRequest::Retry(id) { Waiting::Retry(id) } else { Waiting::Letter })
        }
        HookRequest::Drop(id) => propose(m, call, id.slot, [removal(id, false)]),
        HookRequest::Replay { to, channel } => {
            let config = m.ctx.config.hooks.feeds_of(FeedKind::Stored).find(|config| config.feed.to == to);
            let config = config.ok_or(Refusal::invalid("this receiver is not told of stored messages"))?;
            if !config.takes_channel(&channel) {
                return Ok(Next::Answer(ApiAnswer::Done));
            }
            let feed = config.feed;
            m.read(call, 0, channel.clone(), &Text::EMPTY, Want::END);
            wait(Waiting::End(feed, channel))
        }
    }
}

fn page(m: &mut Machines<'_>, call: u64, slot: SlotId, table: u8, after: Option<Bytes>) -> Result<(), Refusal> {
    led(m, slot)?;
    let (from, to) =
        (after.as_ref().map_or_else(|| keys::single(slot, table), keys::after), keys::table_end(slot, table));
    let (rows_max, bytes_max) = (m.ctx.config.pages.hook_rows, limits::HOOK_ROWS_BYTES as u32);
    m.load(call, [Query::Range { family: Family::Meta, from, to, rows_max, bytes_max, reverse: false }]);
    Ok(())
}

fn propose(m: &mut Machines<'_>, call: u64, slot: SlotId, changes: impl Into<Vec<Change>>) -> Step {
    led(m, slot)?;
    let command = HookCommand { now_ms: m.ctx.steady_ms(), changes: changes.into() };
    m.propose(call, slot, Command::Hooks(command))?;
    wait(Waiting::Command)
}

pub(super) fn applied(outcome: &Outcome) -> Step {
    if *outcome == Outcome::Stale { Err(NO_LETTER) } else { settled(outcome).map(|()| Next::Answer(ApiAnswer::Done)) }
}

fn show(m: &Machines<'_>, letter: DeadLetter, records: Vec<Record>) -> Step {
    let feed = letter.debt.feed;
    let plain = FeedConfig::new(feed.to, feed.kind);
    let config = m.ctx.config.hooks.feeds.iter().find(|config| config.feed == feed).unwrap_or(&plain);
    let items = items_of(m.ctx, config, &letter.debt, records).into_iter().map(|(_, item)| item).collect();
    report(HookReport::Letter(letter, items))
}

impl Waiting {
    pub fn on_rows(&self, m: &mut Machines<'_>, call: u64, found: Option<Vec<Found>>) -> Step {
        if matches!(self, Self::Letter | Self::Retry(_)) {
            let letter = DeadLetter::decode(&points(found)?.pop().flatten().ok_or(NO_LETTER)?).map_err(|_| DAMAGED)?;
            match (self, letter.debt.feed.kind) {
                // An old line that came last would leave its user online for ever.
                (Self::Retry(id), FeedKind::Status) => {
                    return propose(m, call, id.slot, [removal(*id, false), Change::Restate(letter.debt)]);
                }
                (Self::Retry(id), _) => return propose(m, call, id.slot, [removal(*id, true)]),
                _ => {}
            }
            let Debt { told, owed, subject: Subject::Log { channel, generation, .. }, .. } = &letter.debt else {
                return show(m, letter, Vec::new());
            };
            m.read(
                call,
                0,
                channel.clone(),
                &Text::EMPTY,
                Want::Log { generation: *generation, from: told + 1, to: *owed },
            );
            return wait(Self::Messages(letter));
        }
        let (rows, _) = Found::page(found).map_err(Refusal::Store)?;
        if matches!(self, Self::Channels) {
            let channels = rows.iter().map(|(key, _)| keys::parse_channel(key)).collect::<Option<_>>();
            return Ok(Next::Answer(ApiAnswer::Channels(channels.ok_or(DAMAGED)?)));
        }
        let letters = rows.iter().map(|(key, row)| keys::hook::parse_letter(key).zip(DeadLetter::decode(row).ok()));
        report(HookReport::Letters(letters.collect::<Option<_>>().ok_or(DAMAGED)?))
    }

    pub fn on_read(self, m: &mut Machines<'_>, call: u64, answer: ReadAnswer) -> Step {
        match (self, answer.result) {
            (Self::Messages(letter), Ok(()) | Err(DAMAGED)) => show(m, letter, answer.records),
            (Self::End(feed, channel), Ok(())) if answer.last > 0 => {
                let slot = m.slot_of(&channel.id);
                let subject = Subject::Log { channel, generation: 0, absent: Vec::new() };
                propose(
                    m,
                    call,
                    slot,
                    [Change::Replay(Debt { feed, told: 0, owed: answer.last, since_ms: 0, subject })],
                )
            }
            (_, result) => result.map(|()| Next::Answer(ApiAnswer::Done)),
        }
    }
}
