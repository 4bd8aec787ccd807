//! Stores the members of a *temporary channel*, which is created for a message that is addressed to a list of uids.

use super::limits;
use super::list_writer::{ListWriter, edit_command, refuse_for_outbox};
use crate::api::{ChangeList, ListChange};
use crate::call::step::Step;
use crate::call::{CallEnv, StepResult, wait};
use crate::ids::{ChannelKey, channel, channel_type};
use crate::store::lists::ListKind;
use crate::time::Instant;
use alloc::vec::Vec;
use wukong_proto::Text;

/// Makes `uids` the members of their temporary channel, and passes the channel to `next`.
pub(crate) fn create_temp_channel(env: &mut CallEnv<'_>, uids: Vec<Text>, next: impl Step<ChannelKey>) -> StepResult {
    let channel = ChannelKey { id: channel::temp_channel_id(&uids), kind: channel_type::TEMP };
    let request = ChangeList { channel, list: ListKind::Members, change: ListChange::Set(uids) };
    let finish = move |env: &mut CallEnv<'_>, writer| {
        await_rows(env, writer, env.ctx.now.mono + limits::COMMAND_ROWS_TIMEOUT, next)
    };
    ListWriter::batched(env, request)?.load(env, move |env, (writer, record)| {
        // The id of a temporary channel is the hash of its members, so every call for this channel stores the same
        // list. If the stored list has the expected size, an earlier call has already stored it.
        if record.list(ListKind::Members).count == writer.uids().len() as u64 {
            return finish(env, writer);
        }
        writer.prepare(env, &record)?.write(env, &record, edit_command, finish)
    })
}

/// Runs `next` once the members have their membership rows, because a command sync finds a message only through these
/// rows. The rows may stem from an earlier call for the same users.
///
/// Does not wait for a slot without a leader. The users of that slot cannot sync until it has a leader again, and the
/// outbox then writes their rows.
fn await_rows(env: &mut CallEnv<'_>, writer: ListWriter, deadline: Instant, next: impl Step<ChannelKey>) -> StepResult {
    // Only the slot's leader knows the pending entries.
    env.led_slot(writer.slot(env))?;
    if !env.outbox.wait_for_rows(env.ctx, &writer.request.channel, writer.uids(), env.call) {
        return next(env, writer.request.channel);
    }
    if env.ctx.now.mono >= deadline {
        return Err(refuse_for_outbox(env));
    }
    wait::OUTBOX.then(move |env, ()| await_rows(env, writer, deadline, next))
}
