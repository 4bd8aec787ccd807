//! The API call that changes a user's privacy settings, and the checks that enforce them (http-api 6.14).

use super::contacts::is_contact;
use crate::api::{ChangePrivacy, OnlineVisibility, Privacy, PrivacyPatch};
use crate::call::step::Step;
use crate::call::{CallEnv, Execute, StepResult, respond, wait};
use crate::error::Refusal;
use crate::shard_msg::Invalidation;
use crate::slot::SlotWaiter;
use crate::tables::users::directory::DirectoryCommand;
use crate::tables::{Command, table};
use wukong_proto::Text;

impl Execute for ChangePrivacy {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let Self { uid, patch } = self;
        let slot = env.led_slot_of(&uid)?;
        if patch == PrivacyPatch::default() {
            let row = env.load(table::privacy::get(slot, &uid));
            return row.while_leading(slot).then(|_, row| respond(row.unwrap_or_default()));
        }
        let command = Command::Directory(DirectoryCommand::SetPrivacy { uid: uid.clone(), patch });
        env.propose(slot, command)?.then(move |env, _| {
            env.load_applied(table::privacy::get(slot, &uid), move |env, row: Result<Option<Privacy>, _>| {
                // The change is stored, so a failure must not claim that nothing has changed.
                let privacy = row.map_err(|_| Refusal::Timeout)?.unwrap_or_default();
                env.invalidate(slot, &Invalidation::FormerLeader, privacy)
            })
        })
    }
}

/// Passes to `next` whether `uid` hides read receipts. The call need not have confirmed the leadership of that user's
/// slot: no change is acknowledged while a former leader has a lease.
pub(crate) fn hides_receipts(env: &mut CallEnv<'_>, uid: &Text, next: impl Step<bool>) -> StepResult {
    if env.ctx.feature_level() < 2 {
        return next(env, false);
    }
    let slot = env.slot_of(uid);
    let uid = uid.clone();
    let load = move |env: &mut CallEnv<'_>| {
        env.load_cached(table::privacy::get(slot, &uid), move |env, row: Option<Privacy>| {
            next(env, row.is_some_and(|privacy| privacy.hides_receipts))
        })
    };
    let me = env.ctx.me();
    if env.slots.leads(slot) && env.ctx.check_lease(me) {
        return load(env);
    }
    env.slots.confirm(slot, SlotWaiter::Call(env.call));
    wait::APPLIED.then(move |env, _| load(env))
}

/// Passes to `next` whether the `privacy` settings of `uid` show the online status to `viewer`, whom `uid` has not
/// blocked. This shard leads the slot of `uid`.
pub(crate) fn shows_status(
    env: &mut CallEnv<'_>,
    uid: Text,
    privacy: Privacy,
    viewer: &Text,
    next: impl Step<bool>,
) -> StepResult {
    match privacy.online {
        OnlineVisibility::Contacts => is_contact(env, uid, viewer, next),
        OnlineVisibility::All => next(env, true),
        OnlineVisibility::Hidden => next(env, false),
    }
}
