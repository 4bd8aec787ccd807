//! Keeps the ownership of a group from members who cannot use it, because they are banned or muted.

use crate::call::authorize::require_lookup_ok;
use crate::call::list_order::ListHold;
use crate::call::step::Step;
use crate::call::{CallEnv, StepResult, wait};
use crate::error::Refusal;
use crate::ids::ChannelKey;
use crate::store::lists::ListKind;
use crate::tables::table;
use alloc::vec::Vec;
use wukong_proto::Text;

/// Passes to `next` whether `uid` is muted in `group` or on its deny list. This shard leads its slot. Errors go to
/// `next` too, because only the caller knows whether it has already changed something.
pub(super) fn is_denied(
    env: &mut CallEnv<'_>,
    group: ChannelKey,
    uid: Text,
    next: impl Step<Result<bool, Refusal>>,
) -> StepResult {
    let slot = env.slot_of(&group.id);
    let rows = env.load((table::record::get(slot, &group), table::group_user::get(slot, &group, &uid)));
    rows.holding_list(ListHold::UntilDeadline).then_result(move |env, rows| {
        let list = match env.led_slot(slot).and(rows) {
            Ok((_, Some(state))) if state.muted_until_ms > env.ctx.steady_ms() => return next(env, Ok(true)),
            Ok((record, _)) => *record.unwrap_or_default().list(ListKind::Denied),
            Err(refusal) => return next(env, Err(refusal)),
        };
        if list.count == 0 {
            return next(env, Ok(false));
        }
        let entry = table::denied::get(slot, &group, list.generation, &uid);
        let rows = env.load((table::record::get(slot, &group), entry));
        rows.holding_list(ListHold::UntilDeadline).then_result(move |env, rows| {
            let is_listed = env.led_slot(slot).and(rows).and_then(|(record, entry)| {
                // The entries of a replaced list may already be deleted.
                let is_current = record.unwrap_or_default().list(ListKind::Denied).generation == list.generation;
                is_current.then_some(entry.is_some()).ok_or(Refusal::Busy)
            });
            next(env, is_listed)
        })
    })
}

/// Passes the first of `candidates` to `next` who could manage `group`, or `None`.
pub(super) fn find_owner(
    env: &mut CallEnv<'_>,
    group: ChannelKey,
    mut candidates: Vec<Text>,
    next: impl Step<Result<Option<Text>, Refusal>>,
) -> StepResult {
    if candidates.is_empty() {
        return next(env, Ok(None));
    }
    let uid = candidates.remove(0);
    env.check_contact(&uid, &uid, false);
    wait::CONTACT.holding_list(ListHold::UntilDeadline).then(move |env, (_, found)| match require_lookup_ok(&found) {
        Err(refusal) => next(env, Err(refusal)),
        Ok(()) if found.ban_reason().is_some() => find_owner(env, group, candidates, next),
        Ok(()) => is_denied(env, group.clone(), uid.clone(), move |env, is_muted| match is_muted {
            Ok(true) => find_owner(env, group, candidates, next),
            result => next(env, result.map(|_| Some(uid))),
        }),
    })
}
