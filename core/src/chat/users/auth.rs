//! Authenticates a request of the client API, and renews a session (semantics 3.9).

use super::directory::finish_login;
use crate::api::auth::{Authenticate, Credential, RenewSession, RenewalResult};
use crate::call::rows::RawGet;
use crate::call::{CORRUPT, CallEnv, Execute, StepResult, respond, wait};
use crate::error::{JwtError, LoginError, Refusal};
use crate::ids::channel::person_key;
use crate::ids::kind;
use crate::slot::SlotWaiter;
use crate::store::keys;
use crate::store::rows::{CorruptRow, Device, RowFormat};
use crate::tables::table;
use crate::user::{jwt, known, token_matches, visitors};
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::Text;

impl Execute for Authenticate {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let slot = env.led_slot_of(&self.uid)?;
        let credential_key = match &self.credential {
            Credential::Jwt(claims) => match jwt::time_error(env.ctx, claims) {
                Some(error) => return respond(Some(LoginError::Jwt(error))),
                None => jwt::logouts_key(slot, &self.uid),
            },
            Credential::Stored { device_flag, .. } => keys::device(slot, &self.uid, *device_flag),
        };
        let rows = (RawGet(credential_key), table::record::get(slot, &person_key(&self.uid)));
        let must_reserve = matches!(self.credential, Credential::Jwt(_)) && kind::is_visitor(&self.uid);
        let reservation = must_reserve.then(|| RawGet(visitors::reservation_key(slot, &self.uid)));
        let entry = known::login_key(env.ctx, slot, &self.uid).map(RawGet);
        let loads_entry = entry.is_some();
        let optional_rows = Vec::from_iter(reservation.into_iter().chain(entry));
        env.load((rows, optional_rows)).then(move |env, ((row, record), mut reservation)| {
            let is_first = loads_entry && reservation.pop() == Some(None);
            let error = credential_error(&self.credential, row.as_ref()).map_err(|_| CORRUPT)?;
            let is_banned = record.is_some_and(|record| record.flags.ban);
            // Only a caller with a valid credential learns of a ban.
            match (error.or(is_banned.then_some(LoginError::Banned)), &reservation[..]) {
                (None, [None]) => {
                    visitors::reserve(env.ctx, env.slots, &self.uid, SlotWaiter::Call(env.call));
                    wait::APPLIED.then(move |env, _| kick_anonymous(env, self.uid))
                }
                // The leader that made the reservation may have failed before its kick.
                (None, [Some(_)]) => kick_anonymous(env, self.uid),
                (error, _) => finish_login(env, &self.uid, error, is_first),
            }
        })
    }
}

/// Ends the anonymous sessions of a visitor whose uid is reserved.
fn kick_anonymous(env: &mut CallEnv<'_>, uid: Text) -> StepResult {
    env.users.kick_anonymous(env.ctx, env.slots, SlotWaiter::Call(env.call), uid);
    wait::APPLIED.then_respond(None::<LoginError>)
}

/// Checks a credential against `row`: the user's logouts for a JWT, and the device for a stored token.
fn credential_error(credential: &Credential, row: Option<&Bytes>) -> Result<Option<LoginError>, CorruptRow> {
    Ok(match credential {
        Credential::Jwt(claims) => jwt::is_revoked(row, claims)?.then_some(LoginError::Jwt(JwtError::Revoked)),
        Credential::Stored { token, .. } => {
            let device = row.map(Device::decode).transpose()?;
            device.is_none_or(|device| !token_matches(&device.token, token)).then_some(LoginError::WrongToken)
        }
    })
}

impl Execute for RenewSession {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        if let Some(error) = jwt::time_error(env.ctx, &self.claims) {
            return respond(RenewalResult::Rejected(error));
        }
        let slot = env.slot_of(&self.uid);
        let epoch = env.slots.authority_epoch(slot).filter(|_| env.users.is_rebuilt(slot)).ok_or(Refusal::Busy)?;
        if env.users.renew(env.ctx, epoch, env.call, &self) {
            wait::APPLIED.then_respond(RenewalResult::Renewed)
        } else {
            respond(RenewalResult::NoMatch)
        }
    }
}
