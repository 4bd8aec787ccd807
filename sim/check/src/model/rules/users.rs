//! Tokens, logouts and system accounts (http-api 8, semantics 3.9).

use super::{Reply, Result, Rule, expect, limit, require};
use crate::history::requests::PREFIX;
use crate::model::execution::Model;
use crate::model::state::{Credentials, SystemAccounts, Targets};
use wukong_api::api::account::{JwtId, LoginToken};
use wukong_api::api::auth::{Authenticate, Credential};
use wukong_api::api::{ChangeSystemUids, QuitDevices, SetToken, SystemUids};
use wukong_api::error::{JwtError, LoginError};
use wukong_api::ids::kind;
use wukong_proto::ReasonCode;

impl Rule for SetToken {
    fn apply(&self, m: &Model<'_>, _: Reply<'_, Self>) -> Result {
        let Self { uid, token, device_flag, device_level } = self.clone();
        limit(token.len(), 16_384)?;
        let flags = m.user(&uid).flags;
        require(!flags.ban, ReasonCode::BAN)?;
        require(!flags.disband, ReasonCode::DISBAND)?;
        // A new master device replaces the previous one, and a visitor's token ends the anonymous sessions.
        if device_level == 1 {
            m.end_registrations(&uid, move |flag| flag == Some(device_flag));
        } else if kind::is_visitor(&uid) {
            m.end_registrations(&uid, |_| true);
        } else if m.get::<Credentials>(&uid).tokens.get(&device_flag).is_some_and(|old| *old != token) {
            m.update(&uid, move |targets: &mut Targets| {
                targets
                    .retain(|(old, token)| old.device_flag != Some(device_flag) || *token != Some(LoginToken::Stored));
            });
        }
        m.update(&uid, move |credentials: &mut Credentials| _ = credentials.tokens.insert(device_flag, token.clone()));
        Ok(())
    }
}

impl Rule for QuitDevices {
    fn apply(&self, m: &Model<'_>, _: Reply<'_, Self>) -> Result {
        let Some(&first) = self.flags.first() else { return Ok(()) };
        let flags = self.flags.clone();
        m.end_registrations(&self.uid, move |flag| flag.is_none_or(|flag| flags.contains(&flag)));
        let flags = self.flags.clone();
        m.update(&self.uid, move |credentials: &mut Credentials| {
            credentials.tokens.retain(|flag, _| !flags.contains(flag));
            credentials.logouts.insert(flags.iter().all(|flag| *flag == first).then_some(first));
        });
        Ok(())
    }
}

/// The times in the generated claims are 0 or in the far future, so the results do not depend on the clocks.
impl Rule for Authenticate {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        let credentials = m.get::<Credentials>(&self.uid);
        let error = match &self.credential {
            Credential::Stored { token, device_flag } => {
                (credentials.tokens.get(device_flag) != Some(token)).then_some(LoginError::WrongToken)
            }
            Credential::Jwt(claims) if claims.expires_ms == 0 => Some(LoginError::Jwt(JwtError::Expired)),
            Credential::Jwt(claims) if claims.not_before_ms > 0 => Some(LoginError::Jwt(JwtError::NotYetValid)),
            Credential::Jwt(claims) => {
                let jwt = JwtId { issued_ms: claims.issued_ms, device_flag: claims.device_flag };
                credentials.revokes(jwt).then_some(LoginError::Jwt(JwtError::Revoked))
            }
        };
        // Only a caller with a valid credential learns of a ban.
        m.log_in(&self.uid, error, &reply)
    }
}

impl Rule for ChangeSystemUids {
    fn apply(&self, m: &Model<'_>, _: Reply<'_, Self>) -> Result {
        let add = self.add;
        let uids = SystemAccounts::from_iter(self.uids.iter().filter(|uid| uid.starts_with(PREFIX)).cloned());
        uids.iter().try_for_each(|uid| limit(uid.len(), 120))?;
        limit(uids.len(), 1_000)?;
        m.update_eventually((), move |accounts: &mut SystemAccounts| {
            *accounts = if add { &*accounts | &uids } else { &*accounts - &uids };
        });
        Ok(())
    }
}

impl Rule for SystemUids {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        let own = SystemAccounts::from_iter(reply.get()?.iter().filter(|uid| uid.starts_with(PREFIX)).cloned());
        // The server loads the list in pages, so the accounts may be from different moments.
        let lists = m.get_all::<SystemAccounts>(());
        let is_possible = |uid| lists.iter().any(|list| list.contains(uid) == own.contains(uid));
        let is_mixture = lists.iter().all(|list| **list != own && list.symmetric_difference(&own).all(is_possible));
        let is_exempt = m.h.exempts("MODEL: pages of system accounts", is_mixture);
        if is_exempt { Ok(()) } else { expect("the accounts", &own, &*m.get::<SystemAccounts>(())) }
    }
}
