//! API calls that change channel records, member lists, deny lists, allow lists and system accounts (http-api 6,
//! 8.4, semantics 6.8).
//!
//! A channel's *record* ([`ChannelRecord`]) holds its flags and the current *generation* (version) of each of its
//! lists. A call changes a list by proposing *commands*, which are entries in the slot's Raft log (see [`ListWriter`]).

mod admission;
mod consent;
pub mod groups;
mod invitations;
mod limits;
mod list_writer;
pub mod notices;
mod ownership;
mod profiles;
mod reads;
mod send_ban;
pub mod temp_channel;

use crate::api::{ChangeList, ChangeSystemUids, Disband, ListChange, SetChannel, SystemUids};
use crate::call::list_order::ListHold;
use crate::call::rows::Scan;
use crate::call::step::Pending;
use crate::call::{CallEnv, Execute, StepResult, respond, wait};
use crate::error::Refusal;
use crate::ids::{ChannelKey, SlotId, channel_type, kind};
use crate::shard_msg::Invalidation;
use crate::store::keys;
use crate::store::lists::{ChannelRecord, ListKind};
use crate::tables::members::ListCommand;
use crate::tables::{Command, Outcome, table};
use alloc::vec::Vec;
use groups::hint_group;
use list_writer::{ListWriter, edit_command};
use wukong_proto::Text;
use wukong_proto::hints::Hint;

impl Execute for SetChannel {
    /// With strict rules, clearing the `disband` flag starts a new group. That needs the last seq of the old one.
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        if !env.ctx.config.access.strict || self.flags.disband || kind::is_two_party(self.channel.kind) {
            return set_record(env, self, 0);
        }
        let slot = env.led_slot_of(&self.channel.id)?;
        env.load(table::record::get(slot, &self.channel)).then(move |env, record| {
            if !record.is_some_and(|record| record.flags.disband) {
                return set_record(env, self, 0);
            }
            env.read_end(self.channel.clone()).then(move |env, read| set_record(env, self, read.last))
        })
    }
}

fn set_record(env: &mut CallEnv<'_>, SetChannel { channel, flags }: SetChannel, floor: u64) -> StepResult {
    let command = ListCommand::SetRecord { channel: channel.clone(), flags, floor, now_ms: env.ctx.now.wall.0 };
    let applied = env.propose(env.slot_of(&channel.id), Command::Lists(command))?;
    if flags.ban && channel.kind == channel_type::PERSON {
        return applied.then(move |env, _| invalidate_after(env.await_kicks(channel.id.clone()), channel));
    }
    invalidate_after(applied, channel)
}

impl Execute for Disband {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let command = ListCommand::Disband { channel: self.channel.clone(), now_ms: env.ctx.now.wall.0 };
        let slot = env.slot_of(&self.channel.id);
        env.propose(slot, Command::Lists(command))?.then(move |env, _| {
            // The change is committed, so a failed load only loses the hint.
            env.load(table::record::get(slot, &self.channel)).then_result(move |env, record| {
                let has_owner = record.ok().flatten().is_some_and(|record| record.roles.is_some());
                if has_owner {
                    hint_group(env, &self.channel, &[], &Hint::ChannelUpdated);
                }
                env.invalidate(slot, &record_invalidation(self.channel), ())
            })
        })
    }
}

/// Waits for a change of the channel's record, and ends the call once no shard uses the previous record.
fn invalidate_after(change: Pending<Outcome>, channel: ChannelKey) -> StepResult {
    change.then(move |env, _| env.invalidate(env.slot_of(&channel.id), &record_invalidation(channel), ()))
}

/// Returns the invalidation that must follow a change of the channel's record or lists.
pub(super) fn record_invalidation(channel: ChannelKey) -> Invalidation {
    if channel.kind == channel_type::PERSON { Invalidation::User(channel.id) } else { Invalidation::FormerLeader }
}

impl Execute for ChangeList {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        ListWriter::batched(env, self)?.load(env, |env, (writer, record)| {
            let writer = writer.prepare(env, &record)?;
            if writer.has_roles() && writer.is_replacement() {
                return replace_group_members(env, writer, record);
            }
            writer.write(env, &record, edit_command, |env, writer| finish_list_change(env, writer, Vec::new()))
        })
    }
}

/// Finds the users whom the new list omits in one page of the current members, and then starts the replacement.
fn replace_group_members(env: &mut CallEnv<'_>, writer: ListWriter, record: ChannelRecord) -> StepResult {
    let generation = record.list(ListKind::Members).generation;
    let range = keys::list_range(writer.slot(env), &writer.request.channel, ListKind::Members, generation, "");
    let scan = env.load(Scan::new(range, limits::LIST_PAGE_MAX)).holding_list(ListHold::UntilDeadline);
    scan.then_result(move |env, page| {
        // A replacement must also repair an unreadable list.
        let members = page.and_then(|page| page.keys(|key| keys::parse_list_entry(key, &writer.request.channel)));
        let mut omitted = members.unwrap_or_default();
        omitted.retain(|uid| writer.uids().binary_search(uid).is_err());
        writer.write(env, &record, edit_command, move |env, writer| finish_list_change(env, writer, omitted))
    })
}

/// Ends a [`ChangeList`] whose commands are applied. `omitted` are the members whom a replacement has removed.
fn finish_list_change(env: &mut CallEnv<'_>, writer: ListWriter, omitted: Vec<Text>) -> StepResult {
    writer.await_outbox(env, move |env, writer| {
        // Backends announce the changes of channels without an owner themselves.
        if writer.has_roles() {
            let removed = if let ListChange::Remove(uids) = &writer.request.change { uids } else { &omitted };
            hint_group(env, &writer.request.channel, removed, &Hint::MembersChanged);
        }
        env.invalidate(writer.slot(env), &record_invalidation(writer.request.channel), ())
    })
}

impl Execute for ChangeSystemUids {
    /// Adds `uids` to the system accounts if `add` is `true`, and removes them otherwise. Slot 0 stores the accounts.
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let Self { mut uids, add } = self;
        uids.retain(|u| !u.trim().is_empty());
        uids.sort_unstable();
        uids.dedup();
        let existing_count = env.ctx.system_uids().map_or(0, |list| list.len());
        if uids.len() > limits::COMMAND_UIDS_MAX || (add && existing_count + uids.len() > limits::SYSTEM_UIDS_MAX) {
            return Err(Refusal::invalid(
                "too many uids: the limits are 1000 per call and 10000 system accounts in total",
            ));
        }
        if uids.iter().any(|u| u.len() > limits::UID_MAX) {
            return Err(Refusal::invalid("a uid must be 1 to 120 bytes"));
        }
        if uids.is_empty() {
            return respond(());
        }
        env.propose(SlotId(0), Command::Lists(ListCommand::System { uids, add }))?.then(|env, _| {
            env.system_accounts.read_for_call(env.ctx, env.call)?;
            wait::SYSTEM_UIDS.then(|env, list| env.invalidate(SlotId(0), &list, ()))
        })
    }
}

impl Execute for SystemUids {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        if !env.ctx.has_current_system_uids() {
            env.system_accounts.read_for_call(env.ctx, env.call)?;
            return wait::SYSTEM_UIDS.then(|env, list| match list {
                Invalidation::SystemUids(_, uids) => respond(uids.to_vec()),
                _ => Err(env.unexpected_result()),
            });
        }
        let uids = env.ctx.system_uids().map_or_else(Vec::new, |list| list.to_vec());
        respond(uids)
    }
}
