//! API calls for a user's settings of conversations, and the user's change feeds (http-api 7.13, 7.14, 7.16).

use super::cursor::read_conversation;
use super::listed_channel_id;
use super::user_scan::user_scan;
use crate::api::{
    ChangeCursor, ConversationSettingsRow, ReadConversationSettings, ReadStateChanges, SetConversationSettings,
    SettingsChanges, SyncConversationSettings, SyncReadState,
};
use crate::call::rows::{Page, RawGet};
use crate::call::{CORRUPT, CallEnv, Execute, StepResult, check_outcome, resolve_channel, respond};
use crate::channel::hint_users;
use crate::error::{ErrorCode, Refusal};
use crate::ids::ChannelKey;
use crate::map::BTreeMap;
use crate::shard_msg::ReadKind;
use crate::store::keys::table::{CONVERSATION_SETTINGS, MEMBERSHIP, conversation_settings, membership};
use crate::store::rows::{Membership, RowFormat};
use crate::store::tables::changes::{ChangePage, FeedRead};
use crate::tables::conversations::settings::PatchSettings;
use crate::tables::owners::Typed;
use crate::tables::{Command, Outcome};
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::Text;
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

/// The settings in a page of a user's rows, by channel in stored form.
#[derive(Clone, Debug)]
pub(super) struct AllSettings(BTreeMap<ChannelKey, ConversationSettingsRow>);

impl AllSettings {
    pub fn decode(page: &Page) -> Result<Self, Refusal> {
        let rows = page.parse(conversation_settings::Rows)?;
        Ok(Self(rows.into_iter().map(|((_, channel), row)| (channel, row)).collect()))
    }

    /// Returns the defaults if the page has no row for `channel`.
    pub fn get(&self, channel: &ChannelKey) -> ConversationSettingsRow {
        self.0.get(channel).copied().unwrap_or_default()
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
        let AllSettings(rows) = AllSettings::decode(&page)?;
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
        read_feed::<conversation_settings::Rows, ConversationSettingsRow>(
            env,
            &self,
            CONVERSATION_SETTINGS,
            |conversations, next, more, reset_required| {
                respond(SettingsChanges { conversations, next, more, reset_required })
            },
        )
    }
}

impl Execute for SyncReadState {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        read_feed::<membership::Rows, Membership>(env, &self.page, MEMBERSHIP, |rows, next, more, reset_required| {
            let states = rows.into_iter().map(|(channel, row)| (channel, row.read_seq, row.deleted_to));
            respond(ReadStateChanges { conversations: states.collect(), next, more, reset_required })
        })
    }
}

/// Responds with the changed rows by channel in client form, the next cursor, `more` and `reset_required`.
type RespondWithPage<R> = fn(Vec<(ChannelKey, R)>, ChangeCursor, bool, bool) -> StepResult;

/// Reads a page of the user's feed of the table `T`, whose id is `table`.
fn read_feed<T: Typed<Key = (Text, ChannelKey), Row = R>, R: RowFormat + 'static>(
    env: &mut CallEnv<'_>,
    request: &SyncConversationSettings,
    table: u8,
    finish: RespondWithPage<R>,
) -> StepResult {
    let slot = env.led_slot_of(&request.uid)?;
    let feed = FeedRead::of_user(slot, &request.uid, table, request.cursor, request.page_size());
    env.load(&feed).while_leading(slot).then(move |env, rows| {
        let ChangePage { entries, next, more, is_reset } = feed.page(env.ctx.config.content_epoch, rows);
        if entries.is_empty() {
            return finish(Vec::new(), next, more, is_reset);
        }
        let queries = Vec::from_iter(entries.iter().map(|(_, key)| RawGet(key.clone())));
        env.load(queries).while_leading(slot).then(move |_, rows| {
            let mut listed = Vec::new();
            for ((_, key), row) in entries.iter().zip(rows) {
                let (uid, channel) = T::parse(key).ok_or(CORRUPT)?;
                if let Some((id, row)) = listed_channel_id(&uid, &channel).zip(row) {
                    listed.push((ChannelKey { id, kind: channel.kind }, R::decode(&row).map_err(|_| CORRUPT)?));
                }
            }
            finish(listed, next, more, is_reset)
        })
    })
}
