//! API calls that change the profile of a user, and read that of a user or a group (http-api 6.12).

use super::groups::{accepts_messages, require_member, require_no_send_ban};
use crate::api::{Profile, ProfileView, ReadProfile, SetUserProfile};
use crate::call::{CallEnv, Execute, StepResult, respond, wait};
use crate::chat::users::directory::profile_command;
use crate::chat::users::privacy;
use crate::chat::users::profile_hints::ProfileHints;
use crate::error::ErrorCode;
use crate::ids::channel::person_key;
use crate::ids::{ChannelKey, channel_type, kind};
use crate::tables::table;
use wukong_proto::Text;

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
            let is_visible_change = fields[..2].iter().any(|(new, old)| new.iter().any(|new| new != old));
            let store = move |env: &mut CallEnv<'_>, ()| store_profile(env, self, is_visible_change);
            if checks_ban { require_no_send_ban(env, &uid, store) } else { store(env, ()) }
        })
    }
}

/// `is_visible_change` is `true` if the request changes the name or the avatar.
fn store_profile(env: &mut CallEnv<'_>, request: SetUserProfile, is_visible_change: bool) -> StepResult {
    let uid = request.uid.clone();
    env.propose(env.slot_of(&uid), profile_command(env, request))?.then(move |env, _| {
        if is_visible_change {
            ProfileHints::send(env, &uid);
        }
        respond(())
    })
}

impl Execute for ReadProfile {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let Self { viewer, channel } = self;
        if channel.kind != channel_type::PERSON {
            return require_member(env, viewer, channel.clone(), move |env, ()| read_group_profile(env, &channel));
        }
        let uid = channel.id;
        let Some(viewer) = viewer.uid().filter(|viewer| **viewer != uid && !env.ctx.is_system_uid(&uid)).cloned()
        else {
            let slot = env.led_slot_of(&uid)?;
            let row = env.load(table::user_profile::get(slot, &uid));
            return row.while_leading(slot).then(|_, row| respond_with_user(row, true));
        };
        if kind::is_visitor(&viewer) {
            return read_other_user(env, uid, None);
        }
        env.check_contact(&uid, &viewer, false);
        wait::CONTACT.then(move |env, (_, found)| {
            let shows_status = accepts_messages(env, found)?;
            read_other_user(env, uid, shows_status.then_some(viewer))
        })
    }
}

/// Reads a user's profile for another user. `viewer` is that user, or `None` if that user may not write to `uid`.
fn read_other_user(env: &mut CallEnv<'_>, uid: Text, viewer: Option<Text>) -> StepResult {
    let slot = env.led_slot_of(&uid)?;
    let rules = (table::record::get(slot, &person_key(&uid)), table::privacy::get(slot, &uid));
    let rows = env.load((table::user_profile::get(slot, &uid), rules));
    rows.while_leading(slot).then(move |env, (profile, (record, settings))| {
        if record.is_some_and(|record| record.flags.ban) {
            return respond_with_user(None, false);
        }
        let Some(viewer) = viewer else { return respond_with_user(profile, false) };
        let settings = settings.unwrap_or_default();
        privacy::shows_status(env, uid, settings, &viewer, move |_, is_shown| respond_with_user(profile, is_shown))
    })
}

fn respond_with_user(profile: Option<Profile>, shows_status: bool) -> StepResult {
    respond(ProfileView { profile: profile.unwrap_or_default(), record: None, is_reachable: shows_status })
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
