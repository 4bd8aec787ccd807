//! API calls that manage retention rules, report deletions, and find or erase a user's data
//! (docs/operations/retention.md). Message deletion is implemented in `deletion.rs`.

use super::{
    CORRUPT, CallEnv, CallState, NextAction, StepResult, check_outcome, deletion, into_pages, into_rows,
    invalid_channel,
};
use crate::api::ApiResponse;
use crate::api::retention::{RetentionRequest as Request, RetentionResponse as Response, Selection};
use crate::error::Refusal;
use crate::ids::{ChannelKey, SlotId, channel, kind};
use crate::limits;
use crate::store::keys::{self, table};
use crate::store::lists::{ChannelRecord, ListKind};
use crate::store::rows::RowFormat;
use crate::store::{Family, Page, Query, QueryResult};
use crate::tables::retention::RetentionCommand;
use crate::tables::{Command, Outcome};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::Text;

/// The operation that a retention call is waiting for.
#[derive(Clone, Debug)]
pub(super) enum RetentionStage {
    /// Loading the retention rules of one channel id, for all channel types.
    ReadRules,
    /// Loading a page of the slot's `Deletions` rows, which list the deleted messages of each channel.
    ReadDeletions,
    /// Loading a page of the slot's channel records, to find the non-empty member lists, deny lists and allow lists.
    /// The next stage looks up this uid in those lists.
    ReadRecords(SlotId, Text),
    /// Loading the user's entry in each of these lists. The second field is the channel after which the next page
    /// starts, or `None` on the last page.
    ReadListEntries(Vec<(ChannelKey, ListKind)>, Option<ChannelKey>),
    /// Loading the device rows and one page of the membership rows of the user who is being erased.
    ReadUserRows { uid: Text, dry_run: bool, is_first_page: bool },
    /// Waiting for the proposed command to be applied. The value is the response to send afterward.
    AwaitApplied(Box<Response>),
}

fn wait(stage: RetentionStage) -> StepResult {
    Ok(NextAction::Wait(CallState::Retention(stage)))
}

pub(super) fn respond(response: Response) -> StepResult {
    Ok(NextAction::Respond(ApiResponse::Retention(Box::new(response))))
}

/// Returns a query for the first page of the key range from `from` (inclusive) to `to` (exclusive).
pub(super) fn page_query(env: &CallEnv<'_>, from: Bytes, to: Bytes) -> Query {
    let (rows_max, bytes_max) = (env.ctx.config.page_sizes.delete, limits::SCAN_PAGE_BYTES);
    Query::Range { family: Family::Meta, from, to, rows_max, bytes_max, reverse: false }
}

/// Returns a query that reads the whole range as one page. The keys in the range must differ in only one byte, so that
/// there are at most 256 rows.
fn single_page_query((from, to): (Bytes, Bytes)) -> Query {
    Query::Range { family: Family::Meta, from, to, rows_max: 256, bytes_max: limits::SYNC_BYTES_MAX, reverse: false }
}

fn check_request(request: &Request) -> Result<(), Refusal> {
    let check_id = |id: &Text| if id.len() > limits::LINK_CHANNEL_ID_MAX { Err(invalid_channel()) } else { Ok(()) };
    let check_uid = |uid: &Text| channel::check_uid(uid).map_err(Refusal::invalid);
    match request {
        Request::SetRule { scope: ChannelKey { id: name, .. }, .. } | Request::Rules { id: name } => check_id(name),
        Request::Lists { uid, after, .. } | Request::EraseUser { uid, after, .. } => {
            check_uid(uid).and(after.iter().try_for_each(|after| check_id(&after.id)))
        }
        Request::LocalStatus { .. } | Request::Deletions { .. } => Ok(()),
        Request::Delete(deletion) => check_id(&deletion.channel.id).and(match &deletion.selection {
            Selection::Sender(uid) => check_uid(uid),
            Selection::Explicit { seqs, ids, client_msg_nos }
                if seqs.len() + ids.len() + client_msg_nos.len() > limits::FIND_MESSAGES_MAX
                    || client_msg_nos.iter().any(|client_msg_no| client_msg_no.len() > limits::CLIENT_MSG_NO_MAX) =>
            {
                Err(Refusal::invalid(
                    "specify at most 1000 messages per call; each client_msg_no must be at most 255 bytes",
                ))
            }
            _ => Ok(()),
        }),
    }
}

pub(super) fn start(env: &mut CallEnv<'_>, call: u64, request: Request) -> StepResult {
    check_request(&request)?;
    let slot = request.slot(env.ctx.config.slots);
    let is_leader = env.slots.leads(slot);
    let (query, stage) = match request {
        Request::LocalStatus { .. } => {
            return respond(Response::LocalStatus { is_leader, unpruned: env.unpruned_logs as u64 });
        }
        _ if !is_leader => return Err(Refusal::Busy),
        Request::Delete(deletion) => return deletion::start(env, call, slot, deletion),
        Request::SetRule { scope, rule } => {
            env.propose(call, slot, Command::Retention(RetentionCommand::SetRule { scope, rule }))?;
            return Ok(NextAction::Wait(CallState::AwaitResult));
        }
        Request::Rules { id } => {
            let key = |kind| keys::retention_rule(slot, &ChannelKey { id: id.clone(), kind });
            (single_page_query((key(0), keys::after(&key(u8::MAX)))), RetentionStage::ReadRules)
        }
        Request::Deletions { from, .. } => (
            page_query(env, keys::deletions(slot, from), keys::table_end(slot, table::DELETIONS)),
            RetentionStage::ReadDeletions,
        ),
        Request::Lists { uid, after, .. } => {
            let from = after.map_or(keys::singleton(slot, table::RECORD), |key| keys::after(&keys::record(slot, &key)));
            (page_query(env, from, keys::table_end(slot, table::RECORD)), RetentionStage::ReadRecords(slot, uid))
        }
        Request::EraseUser { uid, after, dry_run } => {
            let (range_start, to) = keys::user_rows_range(slot, table::MEMBERSHIP, &uid);
            let from = after.as_ref().map_or(range_start, |key| keys::after(&keys::membership(slot, &uid, key)));
            let queries = [single_page_query(keys::devices_range(slot, &uid)), page_query(env, from, to)];
            env.load(call, queries);
            return wait(RetentionStage::ReadUserRows { uid, dry_run, is_first_page: after.is_none() });
        }
    };
    env.load(call, [query]);
    wait(stage)
}

/// Decodes a loaded page into pairs of parsed key and row. The returned flag is `true` if more rows follow.
fn decode_page<K, R: RowFormat>(
    results: Option<Vec<QueryResult>>,
    parse_key: fn(&Bytes) -> Option<K>,
) -> Result<(Vec<(K, R)>, bool), Refusal> {
    let (rows, more) = QueryResult::page(results).map_err(Refusal::Store)?;
    let rows: Option<_> = rows.iter().map(|(k, row)| parse_key(k).zip(R::decode(row).ok())).collect();
    Ok((rows.ok_or(CORRUPT)?, more))
}

impl RetentionStage {
    pub fn on_rows(self, env: &mut CallEnv<'_>, call: u64, results: Option<Vec<QueryResult>>) -> StepResult {
        match self {
            Self::ReadRules => respond(Response::Rules(decode_page(results, |key| key.last().copied())?.0)),
            Self::ReadDeletions => {
                let (rows, more) = decode_page(results, keys::parse_numbered)?;
                let next = rows.last().filter(|_| more).map(|(generation, _)| generation + 1);
                respond(Response::Deletions { page: rows.into_iter().map(|(_, row)| row).collect(), next })
            }
            Self::ReadRecords(slot, uid) => {
                let (records, more) = decode_page::<_, ChannelRecord>(results, keys::parse_channel)?;
                let next = records.last().filter(|_| more).map(|(channel, _)| channel.clone());
                let (mut lists, mut queries) = (Vec::new(), Vec::new());
                for (channel, record) in &records {
                    for list in ListKind::ALL.into_iter().filter(|list| record.list(*list).count > 0) {
                        let key = keys::list_entry(slot, channel, list, record.list(list).generation, &uid);
                        queries.push(Query::Get { family: Family::Meta, key });
                        lists.push((channel.clone(), list));
                    }
                }
                if lists.is_empty() {
                    return respond(Response::Lists { lists, next });
                }
                env.load(call, queries);
                wait(Self::ReadListEntries(lists, next))
            }
            Self::ReadListEntries(lists, next) => {
                let lists =
                    lists.into_iter().zip(into_rows(results)?).filter_map(|(list, row)| row.and(Some(list))).collect();
                respond(Response::Lists { lists, next })
            }
            Self::ReadUserRows { uid, dry_run, is_first_page } => {
                erase_user(env, call, uid, (dry_run, is_first_page), &into_pages(results)?)
            }
            Self::AwaitApplied(_) => wait(self),
        }
    }

    pub fn on_applied(self, outcome: &Outcome) -> StepResult {
        check_outcome(outcome)?;
        if let Self::AwaitApplied(response) = self { respond(*response) } else { wait(self) }
    }
}

/// Proposes the removal of one page of the user's membership rows. For the first page, the proposal also removes the
/// user's devices. A dry run only counts the rows and devices.
///
/// `pages` holds the loaded device rows, followed by the page of membership rows.
fn erase_user(
    env: &mut CallEnv<'_>,
    call: u64,
    uid: Text,
    (dry_run, is_first_page): (bool, bool),
    pages: &[Page],
) -> StepResult {
    let [(devices, _), (rows, more)] = pages else { return Err(CORRUPT) };
    // The last byte of a device row's key is the device flag.
    let flags: Vec<u8> = devices.iter().filter(|_| is_first_page).filter_map(|(key, _)| key.last().copied()).collect();
    let channels: Option<Vec<_>> = rows.iter().map(|(key, _)| keys::parse_membership(key, &uid)).collect();
    let mut channels = channels.ok_or(CORRUPT)?;
    let next = channels.last().filter(|_| *more).cloned();
    // Do not erase the membership row of a channel in which the user is a fixed participant, such as a person channel.
    // Such a row is created only once, with the channel's first message. If the row were erased and the uid were used
    // again, the chat would be missing from the user's conversation list.
    channels.retain(|channel| !kind::participants(channel, false).any(|participant| participant == &*uid));
    let response = Response::EraseUser { devices: flags.len() as u64, conversations: channels.len() as u64, next };
    if dry_run {
        return respond(response);
    }
    env.propose(call, env.slot_of(&uid), Command::Retention(RetentionCommand::EraseUser { uid, flags, channels }))?;
    wait(RetentionStage::AwaitApplied(Box::new(response)))
}
