//! A user's settings of each conversation, which are stored in the user's slot (http-api 7.13).

use crate::keys::{self, table};
use crate::rows::codec::{enumeration, message, row};
use crate::rows::{CorruptRow, Membership, RowFormat};
use crate::tables::attributes::{SetAttribute, decode};
use crate::tables::command::{ApplyResult, ReadRows};
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{ChannelKey, SlotId};
use wukong_proto::Text;

/// The messages about which a user wants to be notified.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum NotifyLevel {
    /// Every message.
    #[default]
    All,
    /// The messages that mention the user.
    Mentions,
    /// No message.
    Nothing,
}

enumeration!(NotifyLevel { 0 All, 1 Mentions, 2 Nothing });

/// A user's settings of one conversation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConversationSettingsRow {
    /// The position of the latest change in the user's feed, or 0 if no settings are stored.
    pub position: u64,
    /// The messages that cause a notification.
    pub notify: NotifyLevel,
    /// The time until which no message causes a notification, in Unix seconds.
    pub mute_until: u64,
    /// Whether apps show the conversation first.
    pub pinned: bool,
}

row!(ConversationSettingsRow { 1 position, 2 notify, 3 mute_until, 4 pinned });

impl ConversationSettingsRow {
    /// Returns whether an ordinary message causes no notification at `now_ms` (Unix milliseconds).
    #[must_use]
    pub fn is_muted(&self, now_ms: u64) -> bool {
        self.notify != NotifyLevel::All || self.mute_until > now_ms / 1_000
    }
}

/// New values for some fields of a [`ConversationSettingsRow`]. `None` keeps the stored value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsPatch {
    /// The new [`ConversationSettingsRow::notify`].
    pub notify: Option<NotifyLevel>,
    /// The new [`ConversationSettingsRow::mute_until`].
    pub mute_until: Option<u64>,
    /// The new [`ConversationSettingsRow::pinned`].
    pub pinned: Option<bool>,
}

message!(SettingsPatch { 1 notify, 2 mute_until, 3 pinned });

/// Changes some settings of a conversation (type 135). The patch is merged when the command is applied, so concurrent
/// changes of different fields all take effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PatchSettings {
    /// The user who owns the settings.
    pub uid: Text,
    /// The channel, in stored form.
    pub channel: ChannelKey,
    /// The fields to change.
    pub patch: SettingsPatch,
}

message!(PatchSettings { 1 uid, 2 channel, 3 patch });

impl SetAttribute for PatchSettings {
    type Table = table::conversation_settings::Rows;
    const TYPE: u16 = 135;
    // A user can invent any number of direct chats.
    const ADDED_MAX: u64 = 10_000;
    const CLEARED_MAX: u64 = 5_000;

    fn key(&self, slot: SlotId) -> Bytes {
        keys::conversation_settings(slot, &self.uid, &self.channel)
    }

    fn other_keys(&self, slot: SlotId) -> Vec<Bytes> {
        alloc::vec![keys::membership(slot, &self.uid, &self.channel)]
    }

    fn change(
        &self,
        (slot, settings_index): (SlotId, u64),
        row: &mut ConversationSettingsRow,
        others: &ReadRows,
    ) -> Result<ApplyResult, CorruptRow> {
        let old = *row;
        row.notify = self.patch.notify.unwrap_or(row.notify);
        row.mute_until = self.patch.mute_until.unwrap_or(row.mute_until);
        row.pinned = self.patch.pinned.unwrap_or(row.pinned);
        // A conversation sync reads only the membership rows to find changes.
        let membership = decode::<Membership>(others.first().unwrap_or(&None))?.filter(|_| *row != old);
        let changed = membership.map(|membership| Some(Membership { settings_index, ..membership }.to_bytes()));
        Ok(ApplyResult::done(self.other_keys(slot).into_iter().zip(changed).collect()))
    }
}
