//! API calls that manage retention rules, report deletions, and find or erase a user's data
//! (docs/operations/retention.md). Message deletion is implemented in `deletion.rs`.

use super::hook_rows::{self, HookRows};
use super::{
    CORRUPT, CallEnv, CallState, NextAction, StepResult, check_outcome, deletion, into_pages, into_rows,
    invalid_channel,
};
use crate::api::ApiResponse;
use crate::api::retention::{
    HookRowPosition, LogState, RetentionRequest as Request, RetentionResponse as Response, Selection,
};
use crate::clock::ClockMsg;
use crate::error::Refusal;
use crate::ids::{ChannelKey, ShardId, SlotId, channel, kind};
use crate::limits;
use crate::store::keys::{self, table};
use crate::store::lists::{ChannelRecord, ListKind};
use crate::store::retention::Deletions;
use crate::store::rows::{Assignment, RowFormat};
use crate::store::{Family, Page, Query, QueryResult};
use crate::tables::hooks::HookCommand;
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
    /// Loading the assignments of channels of this slot, which hold their generations.
    ReadGenerations(SlotId),
    /// Loading the `Deletions` rows, which list the deleted messages. The value has the generation of each channel, and
    /// `true` if the channel has such a row.
    ReadDeletions(Vec<(u64, bool)>),
    /// Loading a page of the slot's channel records, to find the non-empty member lists, deny lists and allow lists.
    /// The next stage looks up this uid in those lists.
    ReadRecords(SlotId, Text),
    /// Loading the user's entry in each of these lists. The second field is the channel after which the next page
    /// starts, or `None` on the last page.
    ReadListEntries(Vec<(ChannelKey, ListKind)>, Option<ChannelKey>),
    /// Loading the device rows and one page of the membership rows of the user who is being erased.
    ReadUserRows { uid: Text, dry_run: bool, is_first_page: bool },
    /// Loading the page of the slot's hook tasks or dead letters after this position.
    ReadHookRows(SlotId, HookRowPosition),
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
        Request::LocalStatus { .. } | Request::Clock { .. } => Ok(()),
        Request::LogStates { channels, .. } if !(1..=limits::LOG_STATES_MAX).contains(&channels.len()) => {
            Err(Refusal::invalid("specify 1 to 256 channels per call"))
        }
        Request::LogStates { channels, .. } => channels.iter().try_for_each(|channel| check_id(&channel.id)),
        Request::EventRows(scan) => scan.channel.iter().try_for_each(|channel| check_id(&channel.id)),
        Request::RemoveStreamText { .. } | Request::AppliedIndex { .. } | Request::TruncateLog { .. } => Ok(()),
        Request::Delete(deletion) => {
            check_id(&deletion.channel.id).and(check_id(&deletion.login_uid)).and(match &deletion.selection {
                Selection::Sender(uid) => check_uid(uid),
                Selection::Explicit { from_uid, .. } if from_uid.len() > limits::UID_MAX => check_uid(from_uid),
                Selection::Explicit { client_msg_nos, from_uid, .. }
                    if !client_msg_nos.is_empty() && from_uid.is_empty() =>
                {
                    Err(Refusal::invalid(
                        "client_msg_nos requires from_uid, because different senders may use the same client_msg_no",
                    ))
                }
                Selection::Explicit { seqs, ids, client_msg_nos, .. }
                    if seqs.len() + ids.len() + client_msg_nos.len() > limits::FIND_MESSAGES_MAX
                        || client_msg_nos
                            .iter()
                            .any(|client_msg_no| client_msg_no.len() > limits::CLIENT_MSG_NO_MAX) =>
                {
                    Err(Refusal::invalid(
                        "specify at most 1000 messages per call; each client_msg_no must be at most 255 bytes",
                    ))
                }
                _ => Ok(()),
            })
        }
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
        Request::TruncateLog { up_to, .. } => {
            return respond(Response::TruncateLog { is_done: env.slots.truncate_log(env.ctx, slot, up_to) });
        }
        Request::Clock { confirm } => {
            if confirm {
                env.ctx.send_clock_msg(env.ctx.me().with_shard(ShardId(0)), ClockMsg::Confirm);
            }
            return respond(Response::Clock(env.ctx.clock.status));
        }
        _ if !is_leader => return Err(Refusal::Busy),
        Request::AppliedIndex { .. } => return respond(Response::AppliedIndex(env.slots.applied_index(slot))),
        Request::RemoveStreamText { after, .. } => {
            let position = after.unwrap_or_default();
            (hook_rows::query(env, slot, &position), RetentionStage::ReadHookRows(slot, position))
        }
        Request::EventRows(scan) => return Ok(super::event_rows::start(env, call, scan)),
        Request::Delete(deletion) => return deletion::start(env, call, slot, deletion),
        Request::SetRule { scope, rule } => {
            env.propose(call, slot, Command::Retention(RetentionCommand::SetRule { scope, rule }))?;
            return Ok(NextAction::Wait(CallState::AwaitResult));
        }
        Request::Rules { id } => {
            let key = |kind| keys::retention_rule(slot, &ChannelKey { id: id.clone(), kind });
            (single_page_query((key(0), keys::after(&key(u8::MAX)))), RetentionStage::ReadRules)
        }
        Request::LogStates { channels, .. } => {
            env.load(
                call,
                channels.iter().map(|c| Query::Get { family: Family::Meta, key: keys::assignment(slot, c) }),
            );
            return wait(RetentionStage::ReadGenerations(slot));
        }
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
            Self::ReadGenerations(slot) => load_deletions(env, call, slot, &into_rows(results)?),
            Self::ReadDeletions(logs) => respond_with_log_states(logs, into_rows(results)?),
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
            Self::ReadHookRows(slot, position) => {
                let rows = HookRows::decode(&position, &QueryResult::page(results).map_err(Refusal::Store)?)?;
                let (changes, response) = (rows.text_removals(), Response::RemoveStreamText { next: rows.next });
                if changes.is_empty() {
                    return respond(response);
                }
                env.propose(call, slot, Command::Hooks(HookCommand { now_ms: env.ctx.steady_ms(), changes }))?;
                wait(Self::AwaitApplied(Box::new(response)))
            }
            Self::AwaitApplied(_) => wait(self),
        }
    }

    pub fn on_applied(self, outcome: &Outcome) -> StepResult {
        check_outcome(outcome)?;
        if let Self::AwaitApplied(response) = self { respond(*response) } else { wait(self) }
    }
}

/// Loads the `Deletions` rows of the first channels of a `LogStates` request. `assignments` has one row per channel.
fn load_deletions(env: &mut CallEnv<'_>, call: u64, slot: SlotId, assignments: &[Option<Bytes>]) -> StepResult {
    let (mut logs, mut queries) = (Vec::new(), Vec::new());
    for row in assignments {
        let assignment = row.as_ref().map(Assignment::decode).transpose().map_err(|_| CORRUPT)?;
        let (generation, has_deletions) =
            assignment.filter(|a| !a.deleted).map_or((0, false), |a| (a.generation, a.has_deletions));
        logs.push((generation, has_deletions));
        if has_deletions {
            queries.push(Query::Get { family: Family::Meta, key: keys::deletions(slot, generation) });
        }
        if queries.len() == limits::LOG_STATES_WITH_DELETIONS_MAX {
            break;
        }
    }
    if queries.is_empty() {
        return respond_with_log_states(logs, Vec::new());
    }
    env.load(call, queries);
    wait(RetentionStage::ReadDeletions(logs))
}

/// Responds to a `LogStates` request. `rows` has the `Deletions` row of each element of `logs` whose flag is `true`.
fn respond_with_log_states(logs: Vec<(u64, bool)>, rows: Vec<Option<Bytes>>) -> StepResult {
    let (mut rows, mut states) = (rows.into_iter(), Vec::new());
    for (generation, has_deletions) in logs {
        let row = if has_deletions { rows.next().flatten() } else { None };
        let deletions = row.as_ref().map(Deletions::decode).transpose().map_err(|_| CORRUPT)?;
        states.push(LogState { generation, deleted: deletions.map(|row| row.seqs).unwrap_or_default() });
    }
    respond(Response::LogStates(states))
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
