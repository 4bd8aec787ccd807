//! API calls that change the profile of a user, and read that of a user or a group (http-api 6.12).

use super::groups::{accepts_messages, require_member, require_no_send_ban};
use crate::api::{ProfileView, ReadProfile, SetUserProfile};
use crate::call::{CallEnv, Execute, StepResult, respond, wait};
use crate::error::ErrorCode;
use crate::ids::{ChannelKey, channel_type, kind};
use crate::tables::{Command, table};
use alloc::boxed::Box;

impl Execute for SetUserProfile {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let slot = env.led_slot_of(&self.uid)?;
        let uid = self.uid.clone();
        env.load(table::user_profile::get(slot, &uid)).while_leading(slot).then(move |env, old| {
            // Despite a ban, a moderator must be able to clear a field, and an app to repeat the profile at login.
            let old = old.unwrap_or_default();
            let new = &self.patch;
            let fields = [(&new.name, old.name), (&new.avatar, old.avatar), (&new.extra, old.extra)];
            let adds_text = fields.iter().any(|(new, old)| new.iter().any(|new| !new.is_empty() && new != old));
            let checks_ban = adds_text && !self.by_backend;
            let command = Command::Profile(Box::new(self));
            let store = move |env: &mut CallEnv<'_>, ()| env.propose(slot, command)?.then_respond(());
            if checks_ban { require_no_send_ban(env, &uid, store) } else { store(env, ()) }
        })
    }
}

impl Execute for ReadProfile {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let Self { viewer, channel } = self;
        if channel.kind != channel_type::PERSON {
            return require_member(env, viewer, channel.clone(), move |env, ()| read_group_profile(env, &channel));
        }
        let Some(viewer) = viewer.uid() else { return read_user_profile(env, &channel.id, true) };
        if *viewer == channel.id || env.ctx.is_system_uid(&channel.id) {
            return read_user_profile(env, &channel.id, true);
        }
        if kind::is_visitor(viewer) {
            return read_user_profile(env, &channel.id, false);
        }
        env.check_contact(&channel.id, viewer, false);
        wait::CONTACT.then(move |env, (_, found)| {
            let shows_status = accepts_messages(env, found)?;
            read_user_profile(env, &channel.id, shows_status)
        })
    }
}

fn read_user_profile(env: &mut CallEnv<'_>, uid: &str, is_reachable: bool) -> StepResult {
    let slot = env.led_slot_of(uid)?;
    env.load(table::user_profile::get(slot, uid))
        .while_leading(slot)
        .then(move |_, row| respond(ProfileView { profile: row.unwrap_or_default(), record: None, is_reachable }))
}

fn read_group_profile(env: &mut CallEnv<'_>, channel: &ChannelKey) -> StepResult {
    let slot = env.led_slot_of(&channel.id)?;
    let rows = env.load((table::group_profile::get(slot, channel), table::record::get(slot, channel)));
    rows.while_leading(slot).then(|env, (profile, record)| {
        let mut record = record.ok_or(ErrorCode::ChannelNotFound)?;
        record.flags.history = record.flags.history.or(Some(env.ctx.config.access.history));
        respond(ProfileView { profile: profile.unwrap_or_default(), record: Some(record), is_reachable: true })
    })
}
