//! The devices of a user, and the deletion of an account (docs/guide/account.md).
//!
//! The generator ends and deletes only users without connections, and does not erase them. The `kick` oracle checks the
//! end of a connected device, and `sim/src/world/requests/account_deletion.rs` checks the erasure.

use super::{INVALID, Reply, Result, Rule, ensure, expect, limit, require};
use crate::generator::{CONNECTED_USERS, USERS};
use crate::history::requests::ERASED_UID;
use crate::model::execution::Model;
use crate::model::state::{Channel, Credentials, Deletion, Targets};
use std::collections::BTreeSet;
use wukong_api::api::Profile;
use wukong_api::api::account::{
    DeleteAccount, DeviceLogin, EndDevice, FinishAccountDeletion, ListAccountDeletions, ListLogins, LoginToken,
    ReadAccountDeletion,
};
use wukong_api::api::notifications::NotificationTarget;
use wukong_api::error::ErrorCode;
use wukong_api::ids::channel::person_key;
use wukong_api::ids::slot_of;
use wukong_proto::Text;

impl Rule for ListLogins {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        let (mut registrations, connections): (Vec<_>, Vec<_>) =
            reply.get()?.iter().cloned().partition(|login| login.platform.is_some());
        let may_be_connected = USERS[..CONNECTED_USERS].contains(&self.uid.as_str());
        ensure(may_be_connected || connections.is_empty(), format_args!("no connection"))?;
        let targets = m.get::<Targets>(&self.uid);
        let mut expected = Vec::from_iter(targets.iter().cloned().map(|(target, token)| {
            let NotificationTarget { device_id, device_flag, platform, .. } = target;
            DeviceLogin { device_id, device_flag, token, platform: Some(platform) }
        }));
        for logins in [&mut registrations, &mut expected] {
            logins.sort_by(|a, b| a.device_id.cmp(&b.device_id));
        }
        expect("the registrations", registrations, expected)
    }
}

impl Rule for EndDevice {
    fn apply(&self, m: &Model<'_>, _: Reply<'_, Self>) -> Result {
        limit(self.device_id.len(), 1_024)?;
        let targets = m.get::<Targets>(&self.uid);
        let device = targets.iter().find(|(target, _)| target.device_id == self.device_id);
        let (target, token) = device.cloned().ok_or(ErrorCode::DeviceNotFound)?;
        let jwt = token.and_then(LoginToken::jwt);
        require(self.issued_ms.is_none() || self.issued_ms == jwt.map(|jwt| jwt.issued_ms), ErrorCode::DeviceNotFound)?;
        // Any other token is shared by its device type, which is logged out.
        let flags = Vec::from_iter(target.device_flag.map_or(0..=2, |flag| flag..=flag).filter(|_| jwt.is_none()));
        let ended_flags = flags.clone();
        m.update(&self.uid, move |targets: &mut Targets| {
            targets.retain(|(other, other_token)| {
                let is_logged_out = ended_flags.iter().any(|flag| other.device_flag.is_none_or(|other| other == *flag));
                other.address != target.address && !is_logged_out && (jwt.is_none() || *other_token != token)
            });
        });
        m.update(&self.uid, move |credentials: &mut Credentials| {
            credentials.revoked_jwts.extend(jwt);
            credentials.tokens.retain(|other, _| !flags.contains(other));
            credentials.logouts.extend(flags.iter().copied().map(Some));
        });
        Ok(())
    }
}

impl Rule for DeleteAccount {
    fn apply(&self, m: &Model<'_>, _: Reply<'_, Self>) -> Result {
        m.end_registrations(&self.uid, |_| true);
        m.update(&person_key(&self.uid), |user: &mut Channel| {
            user.exists = true;
            user.flags.ban = true;
            user.profile = Profile::default();
        });
        m.update(&self.uid, |deletion: &mut Deletion| deletion.is_pending = true);
        Ok(())
    }
}

impl Rule for ReadAccountDeletion {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        let expected = Vec::from_iter(m.get::<Deletion>(&self.uid).is_pending.then_some(&self.uid));
        expect("the accounts", Vec::from_iter(reply.get()?.iter().map(|(uid, _)| uid)), expected)
    }
}

/// A deposed leader may omit a deletion, but no leader invents one.
impl Rule for ListAccountDeletions {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        require(self.slot.0 < m.h.slots, INVALID)?;
        let mut listed = BTreeSet::from_iter(reply.get()?.iter().map(|(uid, _)| uid.clone()));
        listed.retain(|uid| *uid != *ERASED_UID);
        let users = USERS.map(Text::from).into_iter().filter(|uid| slot_of(uid, m.h.slots) == self.slot);
        m.for_each(&Vec::from_iter(users.chain(listed.clone())), |uid| {
            let is_pending = m.get::<Deletion>(uid).is_pending;
            let may_be_omitted = is_pending && !m.call().is_quiet;
            ensure(listed.contains(uid) == is_pending || may_be_omitted, format_args!("{uid} pending: {is_pending}"))
        })
    }
}

/// The generated index is never that of a deletion, so the deletion must stay pending.
impl Rule for FinishAccountDeletion {
    fn apply(&self, _: &Model<'_>, _: Reply<'_, Self>) -> Result {
        Ok(())
    }
}
