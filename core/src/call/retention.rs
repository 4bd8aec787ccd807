//! Calls about rules of retention, and about what is left of a user (docs/retention.md). Messages are deleted in `deletion.rs`.

use super::{DAMAGED, Machines, Next, Step, Task, deletion, not_served, pages, points, settled};
use crate::api::ApiAnswer;
use crate::api::retention::{RetentionAnswer as Answer, RetentionRequest as Request, Selection};
use crate::error::Refusal;
use crate::ids::{ChannelKey, SlotId, channel, kind};
use crate::limits;
use crate::store::keys::{self, table};
use crate::store::lists::{ChannelRecord, List};
use crate::store::rows::Format;
use crate::store::{Family, Found, Page, Query};
use crate::tables::retention::RetentionCommand;
use crate::tables::{Command, Outcome};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::Text;

/// What such a call waits for.
#[derive(Clone, Debug)]
pub(super) enum Waiting {
    Rules,
    Deletions,
    Records(SlotId, Text),
    /// Whether the user is on these lists.
    Listed(Vec<(ChannelKey, List)>, Option<ChannelKey>),
    User {
        uid: Text,
        dry_run: bool,
        first: bool,
    },
    Command(Box<Answer>),
}

fn wait(waiting: Waiting) -> Step {
    Ok(Next::Wait(Task::Retention(waiting)))
}

pub(super) fn report(answer: Answer) -> Step {
    Ok(Next::Answer(ApiAnswer::Retention(Box::new(answer))))
}

pub(super) fn page(m: &Machines<'_>, from: Bytes, to: Bytes) -> Query {
    let (rows_max, bytes_max) = (m.ctx.config.pages.delete, limits::LOOK_BYTES);
    Query::Range { family: Family::Meta, from, to, rows_max, bytes_max, reverse: false }
}

/// All rows of a range whose keys differ in one byte.
fn all((from, to): (Bytes, Bytes)) -> Query {
    Query::Range { family: Family::Meta, from, to, rows_max: 256, bytes_max: limits::SYNC_BYTES_MAX, reverse: false }
}

fn check(request: &Request) -> Result<(), Refusal> {
    let id = |id: &Text| if id.len() > limits::LINK_CHANNEL_ID_MAX { Err(not_served()) } else { Ok(()) };
    let user = |uid: &Text| channel::check_uid(uid).map_err(Refusal::invalid);
    match request {
        Request::SetRule { scope: ChannelKey { id: name, .. }, .. } | Request::Rules { id: name } => id(name),
        Request::Lists { uid, after, .. } | Request::Forget { uid, after, .. } => {
            user(uid).and(after.iter().try_for_each(|after| id(&after.id)))
        }
        Request::Local { .. } | Request::Deletions { .. } => Ok(()),
        Request::Delete(deletion) => id(&deletion.channel.id).and(match &deletion.selection {
            Selection::Sender(uid) => user(uid),
            Selection::Named { seqs, ids, client_msg_nos: numbers }
                if seqs.len() + ids.len() + numbers.len() > limits::FIND_MAX
                    || numbers.iter().any(|number| number.len() > limits::CLIENT_MSG_NO_MAX) =>
            {
                Err(Refusal::invalid("name at most 1000 messages at once, and no client_msg_no of more than 255 bytes"))
            }
            _ => Ok(()),
        }),
    }
}

pub(super) fn begin(m: &mut Machines<'_>, call: u64, request: Request) -> Step {
    check(&request)?;
    let slot = request.slot(m.ctx.config.slots);
    let leads = m.slots.leads(slot);
    let (rows, waiting) = match request {
        Request::Local { .. } => return report(Answer::Local { leads, unpruned: m.unpruned as u64 }),
        _ if !leads => return Err(Refusal::Busy),
        Request::Delete(deletion) => return deletion::begin(m, call, slot, deletion),
        Request::SetRule { scope, rule } => {
            m.propose(call, slot, Command::Retention(RetentionCommand::SetRule { scope, rule }))?;
            return Ok(Next::Wait(Task::Command));
        }
        Request::Rules { id } => {
            let key = |kind| keys::rule(slot, &ChannelKey { id: id.clone(), kind });
            (all((key(0), keys::after(&key(u8::MAX)))), Waiting::Rules)
        }
        Request::Deletions { from, .. } => {
            (page(m, keys::deletions(slot, from), keys::table_end(slot, table::DELETIONS)), Waiting::Deletions)
        }
        Request::Lists { uid, after, .. } => {
            let from = after.map_or(keys::single(slot, table::RECORD), |key| keys::after(&keys::record(slot, &key)));
            (page(m, from, keys::table_end(slot, table::RECORD)), Waiting::Records(slot, uid))
        }
        Request::Forget { uid, after, dry_run } => {
            let (first, to) = keys::rows_of_user(slot, table::MEMBERSHIP, &uid);
            let from = after.as_ref().map_or(first, |key| keys::after(&keys::membership(slot, &uid, key)));
            let rows = [all(keys::devices_range(slot, &uid)), page(m, from, to)];
            m.load(call, rows);
            return wait(Waiting::User { uid, dry_run, first: after.is_none() });
        }
    };
    m.load(call, [rows]);
    wait(waiting)
}

/// The rows of a load of one page, each with what its key says, and whether more follow.
fn rows<K, R: Format>(found: Option<Vec<Found>>, key: fn(&Bytes) -> Option<K>) -> Result<(Vec<(K, R)>, bool), Refusal> {
    let (rows, more) = Found::page(found).map_err(Refusal::Store)?;
    let rows: Option<_> = rows.iter().map(|(k, row)| key(k).zip(R::decode(row).ok())).collect();
    Ok((rows.ok_or(DAMAGED)?, more))
}

impl Waiting {
    pub fn on_rows(self, m: &mut Machines<'_>, call: u64, found: Option<Vec<Found>>) -> Step {
        match self {
            Self::Rules => report(Answer::Rules(rows(found, |key| key.last().copied())?.0)),
            Self::Deletions => {
                let (rows, more) = rows(found, keys::parse_owed)?;
                let next = rows.last().filter(|_| more).map(|(generation, _)| generation + 1);
                report(Answer::Deletions { page: rows.into_iter().map(|(_, row)| row).collect(), next })
            }
            Self::Records(slot, uid) => {
                let (records, more) = rows::<_, ChannelRecord>(found, keys::parse_channel)?;
                let next = records.last().filter(|_| more).map(|(channel, _)| channel.clone());
                let (mut on, mut queries) = (Vec::new(), Vec::new());
                for (channel, record) in &records {
                    for list in List::ALL.into_iter().filter(|list| record.list(*list).count > 0) {
                        let key = keys::listed(slot, channel, list, record.list(list).generation, &uid);
                        queries.push(Query::Get { family: Family::Meta, key });
                        on.push((channel.clone(), list));
                    }
                }
                if on.is_empty() {
                    return report(Answer::Lists { on, next });
                }
                m.load(call, queries);
                wait(Self::Listed(on, next))
            }
            Self::Listed(lists, next) => {
                let on = lists.into_iter().zip(points(found)?).filter_map(|(list, row)| row.and(Some(list))).collect();
                report(Answer::Lists { on, next })
            }
            Self::User { uid, dry_run, first } => forget(m, call, uid, (dry_run, first), &pages(found)?),
            Self::Command(_) => wait(self),
        }
    }

    pub fn applied(self, outcome: &Outcome) -> Step {
        settled(outcome)?;
        if let Self::Command(answer) = self { report(*answer) } else { wait(self) }
    }
}

fn forget(m: &mut Machines<'_>, call: u64, uid: Text, (dry_run, first): (bool, bool), pages: &[Page]) -> Step {
    let [(devices, _), (rows, more)] = pages else { return Err(DAMAGED) };
    let flags: Vec<u8> = devices.iter().filter(|_| first).filter_map(|(key, _)| key.last().copied()).collect();
    let channels: Option<Vec<_>> = rows.iter().map(|(key, _)| keys::parse_membership(key, &uid)).collect();
    let mut channels = channels.ok_or(DAMAGED)?;
    let next = channels.last().filter(|_| *more).cloned();
    // Such a channel makes its rows once: if the uid were used again, the chat would be in no list of conversations.
    channels.retain(|channel| !kind::participants(channel, false).any(|named| named == &*uid));
    let answer = Answer::Forget { devices: flags.len() as u64, conversations: channels.len() as u64, next };
    if dry_run {
        return report(answer);
    }
    m.propose(call, m.slot_of(&uid), Command::Retention(RetentionCommand::Forget { uid, flags, channels }))?;
    wait(Waiting::Command(Box::new(answer)))
}
