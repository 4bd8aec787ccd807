//! Lists the channels whose messages a user may search (semantics 6.3.2, docs/guide/search.md). For each channel, the
//! result also gives the seq up to which messages are hidden from the user.
//!
//! The list is built from the user's [`Membership`] rows. A user has at most one such row per channel.

use super::grants_access;
use super::limits;
use super::user_scan::{memberships, user_scan};
use crate::api::{Floor, ReadConversationFloor, ReadableChannels};
use crate::call::{CallEnv, Execute, StepResult, respond};
use crate::ids::{ChannelKey, channel, kind};
use crate::store::keys::table;
use crate::store::rows::Membership;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::Text;

impl Execute for ReadableChannels {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let Self { uid, only_channel } = self;
        let Some(channel) = only_channel else { return scan_channels(env, uid, None, Vec::new()) };
        env.load(table::membership::get(env.led_slot_of(&uid)?, &uid, &channel))
            .then(move |_, row| respond(Vec::from_iter(row.and_then(|row| readable(&uid, channel, &row)))))
    }
}

/// Adds the user's readable channels after the key `after` to `found`, and responds with them.
fn scan_channels(
    env: &mut CallEnv<'_>,
    uid: Text,
    after: Option<Bytes>,
    mut found: Vec<(ChannelKey, u64)>,
) -> StepResult {
    env.load(user_scan(env, table::MEMBERSHIP, &uid, after.as_ref())?).then(move |env, page| {
        found.extend(memberships(&page)?.into_iter().filter_map(|(key, row)| readable(&uid, key, &row)));
        if page.next.is_some() && found.len() <= limits::READABLE_CHANNELS_MAX {
            return scan_channels(env, uid, page.next, found);
        }
        found.truncate(limits::READABLE_CHANNELS_MAX);
        respond(found)
    })
}

/// Returns the channel with its [`Membership::deleted_to`], or `None` if the user may not search it.
fn readable(uid: &str, key: ChannelKey, membership: &Membership) -> Option<(ChannelKey, u64)> {
    let is_system_chat = kind::pair(&key).is_some_and(|(a, b)| [a, b].contains(&channel::SYSTEM_UID));
    let is_readable = grants_access(uid, &key, membership) && !kind::is_short_lived(key.kind) && !is_system_chat;
    is_readable.then_some((key, membership.deleted_to))
}

impl Execute for ReadConversationFloor {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let channel = self.locator.resolve()?;
        let uid = self.locator.actor.login_uid();
        let slot = env.led_slot_of(uid)?;
        env.load(table::membership::get(slot, uid, &channel))
            .while_leading(slot)
            .then(|_, row| respond(Floor(row.map_or(0, |row| row.deleted_to))))
    }
}
