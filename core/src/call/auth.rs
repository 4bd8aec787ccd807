//! Authenticates a request of the client API (semantics 3.9).

use super::{CORRUPT, CallEnv, CallState, Execute, StepResult, into_rows, respond, wait};
use crate::api::auth::{Authenticate, Credential};
use crate::error::{JwtError, LoginError};
use crate::ids::channel::person_key;
use crate::store::lists::ChannelRecord;
use crate::store::rows::{CorruptRow, Device, RowFormat};
use crate::store::{Family, Query, QueryResult, keys};
use crate::user::{jwt, token_matches};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;

impl Execute for Authenticate {
    fn start(self, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        let slot = env.led_slot(env.slot_of(&self.uid))?;
        let credential_key = match &self.credential {
            Credential::Jwt(claims) => match jwt::time_error(env.ctx, claims) {
                Some(error) => return respond(Some(LoginError::Jwt(error))),
                None => jwt::logouts_key(slot, &self.uid),
            },
            Credential::Stored { device_flag, .. } => keys::device(slot, &self.uid, *device_flag),
        };
        let keys = [credential_key, keys::record(slot, &person_key(&self.uid))];
        env.load(call, keys.map(|key| Query::Get { family: Family::Meta, key }));
        wait(self)
    }
}

impl CallState for Authenticate {
    fn on_rows(self: Box<Self>, _: &mut CallEnv<'_>, _: u64, results: Option<Vec<QueryResult>>) -> StepResult {
        let [row, record] = &into_rows(results)?[..] else { return Err(CORRUPT) };
        let error = credential_error(&self.credential, row.as_ref()).map_err(|_| CORRUPT)?;
        let record = record.as_ref().map(ChannelRecord::decode).transpose().map_err(|_| CORRUPT)?;
        let is_banned = record.is_some_and(|record| record.flags.ban);
        // Only a caller with a valid credential learns of a ban.
        respond(error.or(is_banned.then_some(LoginError::Banned)))
    }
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
