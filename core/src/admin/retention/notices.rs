//! The part of a deletion that concerns [notices](wukong_proto::notices): an erasure removes its user from them.

use crate::api::retention::{Deletion, Selection};
use crate::call::rows::Scan;
use crate::call::step::Step;
use crate::call::{CallEnv, StepResult};
use crate::channel::hint_channel;
use crate::error::Refusal;
use crate::ids::{ChannelKey, FeedKind, channel_type};
use crate::store::updates::EditId;
use crate::store::{Record, keys};
use crate::tables::messages::updates::UpdateCommand;
use crate::tables::{Command, Outcome};
use alloc::boxed::Box;
use bytes::Bytes;
use wukong_proto::hints::Hint;

/// Returns the new payload of `record` if it is a notice that names the user whom `deletion` erases.
pub(super) fn erased_payload(deletion: &Deletion, record: &Record) -> Option<Bytes> {
    let Selection::User(uid) = &deletion.selection else { return None };
    let notice = record.notice().filter(|notice| notice.users().any(|named| named == uid))?;
    Some(notice.without(uid).to_payload())
}

/// Runs `next` unless `channel` has pending notices. An erasure would miss such a notice, and the deletion of one that
/// is appended already could cause it to be appended again.
pub(super) fn require_none_pending(env: &mut CallEnv<'_>, channel: &ChannelKey, next: impl Step<()>) -> StepResult {
    if channel.kind != channel_type::GROUP {
        return next(env, ());
    }
    let slot = env.led_slot_of(&channel.id)?;
    let range = (keys::pending_notice(slot, channel, 0), keys::pending_notice(slot, channel, u64::MAX));
    let page = env.load(Scan::new(range, 1)).while_leading(slot);
    page.then(move |env, page| if page.rows.is_empty() { next(env, ()) } else { Err(Refusal::Busy) })
}

/// Replaces the payload of the notice `record`, as an edit by the backend.
pub(super) fn edit(
    env: &mut CallEnv<'_>,
    deletion: &Deletion,
    (record, payload): (&Record, Bytes),
    next: impl Step<()>,
) -> StepResult {
    let channel = deletion.channel.clone();
    let Record { seq, message_id, .. } = *record;
    // Concurrent erasures of different users must not look like retries of each other.
    let request_id = alloc::format!("{:x}", crate::store::record::payload_hash(&payload));
    let command = UpdateCommand {
        channel: channel.clone(),
        generation: deletion.progress.generation,
        seq,
        message_id,
        now_ms: env.ctx.now.wall.0,
        edit: Some((EditId::new(&request_id, record.version(), &payload), payload)),
        by_backend: true,
        hooks: env.ctx.config.hooks.update_params(FeedKind::Updated, &channel, env.ctx.steady_ms()),
    };
    env.propose(env.slot_of(&channel.id), Command::Update(Box::new(command)))?.unchecked().then(move |env, outcome| {
        let revision = match outcome {
            Outcome::Updated(Ok(revision)) => revision,
            // The notice has changed since the read.
            Outcome::Updated(Err(_)) => return Err(Refusal::Busy),
            other => return crate::call::check_outcome(&other).and(Err(Refusal::Timeout)),
        };
        let hint = Hint::MessageUpdated { message_id, message_seq: seq, version: revision.version, recalled: false };
        hint_channel(env.ctx, &channel, &[], &hint);
        next(env, ())
    })
}
