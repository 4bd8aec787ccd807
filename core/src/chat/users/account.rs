//! API calls that list and end a user's devices, and that delete an account (docs/guide/account.md).

use super::finish_revocation;
use crate::api::account::{
    DeleteAccount, DeviceLogin, EndDevice, FinishAccountDeletion, JwtId, ListAccountDeletions, ListLogins, LoginToken,
    ReadAccountDeletion,
};
use crate::call::rows::Scan;
use crate::call::step::Step;
use crate::call::{CallEnv, Execute, StepResult, respond};
use crate::error::{ErrorCode, Refusal};
use crate::shard_msg::SessionCredential;
use crate::store::keys::{self, table};
use crate::tables::Command;
use crate::tables::notifications::{NotificationTarget, TargetId};
use crate::tables::users::account::{DeletionCommand, RevokeLogins};
use crate::tables::users::logouts::hash;
use crate::user::presence::PresenceEntry;
use alloc::boxed::Box;
use alloc::vec::Vec;
use wukong_proto::Text;

/// The highest device type of the SDKs: 0 is an app, 1 a browser and 2 a desktop.
const DEVICE_FLAG_MAX: u8 = 2;

/// The logins of a user. A push registration comes with the ID of its target.
type Logins = Vec<(DeviceLogin, Option<TargetId>)>;

fn connection_login(entry: &PresenceEntry) -> DeviceLogin {
    let token = match entry.credential.as_deref() {
        Some(&SessionCredential::Jwt { issued_ms, device_flag, .. }) => {
            LoginToken::Jwt(JwtId { issued_ms, device_flag })
        }
        Some(SessionCredential::Anonymous) | None => LoginToken::Stored,
    };
    let device_id = entry.device_id.detached();
    DeviceLogin { device_id, device_flag: Some(entry.device_flag), token: Some(token), platform: None }
}

/// Passes the user's connections and active registrations to `next`.
fn load_logins(env: &mut CallEnv<'_>, uid: Text, next: impl Step<Logins>) -> StepResult {
    let slot = env.led_slot_of(&uid)?;
    let user = hash(&uid);
    let rows = env.load((table::user_targets::get(slot, user), table::revocations::get(slot, user)));
    rows.while_leading(slot).then(move |env, (targets, revocations)| {
        if !env.users.is_rebuilt(slot) {
            return Err(Refusal::Busy);
        }
        let mut logins = Vec::from_iter(env.users.online_conns(&uid).map(|entry| (connection_login(entry), None)));
        let revocations = revocations.unwrap_or_default();
        for (registration, token) in targets.unwrap_or_default().with_tokens() {
            if registration.is_active(token, &revocations, env.ctx.steady_ms()) {
                let id = registration.target.id();
                let NotificationTarget { device_id, device_flag, platform, .. } = registration.target;
                logins.push((DeviceLogin { device_id, device_flag, token, platform: Some(platform) }, Some(id)));
            }
        }
        next(env, logins)
    })
}

impl Execute for ListLogins {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        load_logins(env, self.uid, |_, logins: Logins| {
            respond(Vec::from_iter(logins.into_iter().map(|(login, _)| login)))
        })
    }
}

impl Execute for EndDevice {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let Self { uid, device_id, issued_ms } = self;
        load_logins(env, uid.clone(), move |env, mut logins: Logins| {
            logins.retain(|(login, _)| login.device_id == device_id);
            logins.retain(|(login, _)| issued_ms.is_none() || login.jwt().map(|jwt| jwt.issued_ms) == issued_ms);
            if logins.is_empty() {
                return Err(ErrorCode::DeviceNotFound.into());
            }
            let mut command = RevokeLogins { uid: uid.clone(), now_ms: env.ctx.now.wall.0, ..RevokeLogins::default() };
            for (login, target) in logins {
                command.jwts.extend(login.jwt());
                if login.jwt().is_none() {
                    // A registration of feature level 1 or of the backend may name neither a token nor a type.
                    command.flags.extend(login.device_flag.map_or(0..=DEVICE_FLAG_MAX, |flag| flag..=flag));
                }
                command.targets.extend(target);
            }
            command.flags.sort_unstable();
            command.flags.dedup();
            let applied = env.propose(env.slot_of(&uid), Command::RevokeLogins(Box::new(command)))?;
            applied.then(move |env, _| finish_revocation(env, uid))
        })
    }
}

impl Execute for DeleteAccount {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let command = DeletionCommand::Start { uid: self.uid.clone(), now_ms: env.ctx.now.wall.0 };
        let applied = env.propose(env.slot_of(&self.uid), Command::AccountDeletion(command))?;
        applied.then(move |env, _| finish_revocation(env, self.uid))
    }
}

impl Execute for ListAccountDeletions {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let slot = env.led_slot(self.slot)?;
        let scan = Scan::new(keys::table_range(slot, table::PENDING_DELETION), Self::ACCOUNTS_MAX);
        env.load(scan).while_leading(slot).then(|_, page| respond(page.parse(table::pending_deletion::Rows)?))
    }
}

impl Execute for ReadAccountDeletion {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let slot = env.led_slot_of(&self.uid)?;
        let row = env.load(table::pending_deletion::get(slot, &self.uid)).while_leading(slot);
        row.then(move |_, row| respond(Vec::from_iter(row.map(|row| (self.uid, row)))))
    }
}

impl Execute for FinishAccountDeletion {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let slot = env.slot_of(&self.uid);
        let command = DeletionCommand::Finish { uid: self.uid, index: self.index };
        env.propose(slot, Command::AccountDeletion(command))?.then_respond(())
    }
}
