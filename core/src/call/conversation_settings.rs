//! API calls that change, read and sync a user's settings of conversations (http-api 7.13, 7.14).

use super::conversations::listed_channel_id;
use super::cursor::read_conversation;
use super::user_scan::user_scan;
use super::{CORRUPT, CallEnv, Execute, StepResult, check_outcome, resolve_channel, respond};
use crate::api::{
    ConversationSettingsRow, ReadConversationSettings, SetConversationSettings, SettingsChanges,
    SyncConversationSettings,
};
use crate::channel::hint_users;
use crate::error::ErrorCode;
use crate::ids::ChannelKey;
use crate::map::BTreeMap;
use crate::shard_msg::ReadKind;
use crate::store::keys::table::{CONVERSATION_SETTINGS, conversation_settings};
use crate::store::tables::changes::{ChangePage, FeedRead};
use crate::tables::conversation_settings::PatchSettings;
use crate::tables::{Command, Outcome};
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::hints::Hint;

impl Execute for SetConversationSettings {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let Self { uid, channel, patch } = self;
        let channel = resolve_channel(&uid, &channel.id, channel.kind)?;
        read_conversation(env, &uid, &channel, ReadKind::END)?.then(move |env, read| {
            if read.is_outsider() || listed_channel_id(&uid, &channel).is_none() {
                return Err(ErrorCode::ChannelNotAccessible.into());
            }
            let command = PatchSettings { uid: uid.clone(), channel: channel.clone(), patch };
            let applied = env.propose(env.slot_of(&uid), Command::ConversationSettings(command))?;
            applied.unchecked().then(move |env, outcome| {
                if matches!(outcome, Outcome::Refused(_)) {
                    return Err(Self::TOO_MANY);
                }
                check_outcome(&outcome)?;
                // A retry changes nothing, but its first attempt may have ended before the hint.
                hint_users(env.ctx, &channel, &[uid], &Hint::ConversationSettingsChanged);
                respond(())
            })
        })
    }
}

impl Execute for ReadConversationSettings {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let found = vec![ConversationSettingsRow::default(); self.channels.len()];
        scan_settings(env, self, None, found)
    }
}

/// Copies the requested rows after the key `after` to `found`. Few conversations have settings, so a scan costs less
/// than one query per channel.
fn scan_settings(
    env: &mut CallEnv<'_>,
    request: ReadConversationSettings,
    after: Option<Bytes>,
    mut found: Vec<ConversationSettingsRow>,
) -> StepResult {
    env.load(user_scan(env, CONVERSATION_SETTINGS, &request.uid, after.as_ref())?).then(move |env, page| {
        if page.rows.is_empty() {
            return respond(found);
        }
        let rows = page.parse(conversation_settings::Rows)?;
        let rows = BTreeMap::from_iter(rows.into_iter().map(|((_, channel), row)| (channel, row)));
        for (ChannelKey { id, kind }, settings) in request.channels.iter().zip(&mut found) {
            if let Some(row) = resolve_channel(&request.uid, id, *kind).ok().and_then(|channel| rows.get(&channel)) {
                *settings = *row;
            }
        }
        if page.next.is_some() { scan_settings(env, request, page.next, found) } else { respond(found) }
    })
}

impl Execute for SyncConversationSettings {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let slot = env.led_slot_of(&self.uid)?;
        let feed = FeedRead::of_user(slot, &self.uid, CONVERSATION_SETTINGS, self.cursor, self.page_size());
        env.load(&feed).while_leading(slot).then(move |env, rows| {
            let ChangePage { entries, next, more, is_reset } = feed.page(env.ctx.config.content_epoch, rows);
            let page = SettingsChanges { conversations: Vec::new(), next, more, reset_required: is_reset };
            if entries.is_empty() {
                return respond(page);
            }
            let keys = entries.iter().map(|(_, key)| conversation_settings::parse(key).ok_or(CORRUPT));
            let keys = keys.collect::<Result<Vec<_>, _>>()?;
            let queries = keys.iter().map(|(uid, channel)| conversation_settings::get(slot, uid, channel));
            env.load(Vec::from_iter(queries)).while_leading(slot).then(move |_, rows| {
                let listed = keys.iter().zip(rows).filter_map(|((uid, channel), row)| {
                    Some((ChannelKey { id: listed_channel_id(uid, channel)?, kind: channel.kind }, row?))
                });
                respond(SettingsChanges { conversations: listed.collect(), ..page })
            })
        })
    }
}
