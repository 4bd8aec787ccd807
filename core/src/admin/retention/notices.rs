//! The part of a deletion that concerns [notices](wukong_proto::notices): an erasure removes its user from them.

use crate::call::rows::Scan;
use crate::call::step::Step;
use crate::call::{CallEnv, StepResult, wait};
use crate::channel::hint_channel;
use crate::error::Refusal;
use crate::ids::{ChannelKey, FeedKind};
use crate::store::record::payload_hash;
use crate::store::updates::EditId;
use crate::store::{Record, keys};
use crate::tables::members::notices::Notice;
use crate::tables::messages::updates::UpdateCommand;
use crate::tables::{Command, Outcome, table};
use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;
use wukong_proto::Text;
use wukong_proto::hints::Hint;

/// Maximum number of notices that one step of an erasure edits.
pub(super) const EDITS_MAX: usize = 64;
/// Maximum number of pending notices that a step checks. With more of them, it must be repeated later.
const PENDING_MAX: u32 = 256;

/// Returns whether `record` is a notice that names `uid`.
pub(super) fn names(record: &Record, uid: &Text) -> bool {
    record.notice().is_some_and(|notice| notice.users().any(|named| named == uid))
}

/// Runs `next` unless `is_obstacle` holds for the log index and the content of a pending notice of `channel`.
pub(super) fn require_appended(
    env: &mut CallEnv<'_>,
    channel: &ChannelKey,
    is_obstacle: impl Fn(u64, &Notice) -> bool + Clone + Send + 'static,
    next: impl Step<()>,
) -> StepResult {
    let slot = env.led_slot_of(&channel.id)?;
    let range = (keys::pending_notice(slot, channel, 0), keys::pending_notice(slot, channel, u64::MAX));
    env.load(Scan::new(range, PENDING_MAX)).while_leading(slot).then(move |env, page| {
        let pending = page.parse(table::pending_notice::Rows)?;
        let must_wait = page.next.is_some() || pending.iter().any(|((_, index), notice)| is_obstacle(*index, notice));
        if must_wait { Err(Refusal::Busy) } else { next(env, ()) }
    })
}

/// Removes `uid` from the notices `records` in the log with this generation, as edits by the backend.
pub(super) fn edit(
    env: &mut CallEnv<'_>,
    (channel, generation): (ChannelKey, u64),
    uid: &Text,
    records: &[&Record],
    next: impl Step<()>,
) -> StepResult {
    let mut hints = Vec::new();
    for record in records {
        let Record { seq, message_id, .. } = **record;
        let payload = record.notice().unwrap_or_default().without(uid).to_payload();
        // Concurrent erasures of different users must not look like retries of each other.
        let request_id = format!("{:x}", payload_hash(&payload));
        let command = UpdateCommand {
            channel: channel.clone(),
            generation,
            seq,
            message_id,
            now_ms: env.ctx.now.wall.0,
            edit: Some((EditId::new(&request_id, record.version(), &payload), payload)),
            by_backend: true,
            hooks: env.ctx.config.hooks.update_params(FeedKind::Updated, &channel, env.ctx.steady_ms()),
        };
        let proposed = env.propose(env.slot_of(&channel.id), Command::Update(Box::new(command))).map(drop);
        proposed.map_err(|refusal| if hints.is_empty() { refusal } else { Refusal::Timeout })?;
        let version = record.version().saturating_add(1);
        hints.push(Hint::MessageUpdated { message_id, message_seq: seq, version, recalled: false });
    }
    hints.reverse();
    await_edits(env, channel, hints, next)
}

/// Waits for one outcome per hint, and sends the hints from the last to the first.
fn await_edits(env: &mut CallEnv<'_>, channel: ChannelKey, mut hints: Vec<Hint>, next: impl Step<()>) -> StepResult {
    let Some(hint) = hints.pop() else { return next(env, ()) };
    wait::APPLIED.unchecked().then(move |env, outcome| {
        // If a notice has changed since the read, the caller repeats the step. Other edits may have been applied.
        if !matches!(outcome, Outcome::Updated(Ok(_))) {
            return Err(Refusal::Timeout);
        }
        hint_channel(env.ctx, &channel, &[], &hint);
        await_edits(env, channel, hints, next)
    })
}
