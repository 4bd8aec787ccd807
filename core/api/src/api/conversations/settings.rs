//! API requests about a user's settings and read state of conversations (http-api 7.13, 7.14, 7.16).

use crate::api::spec::{CheckResult, Validate, check_uid, invalid};
use crate::limits;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use wukong_base::error::Refusal;
use wukong_base::ids::ChannelKey;
use wukong_proto::Text;
use wukong_store::tables::changes::ChangeCursor;
pub use wukong_store::tables::conversations::settings::{ConversationSettingsRow, NotifyLevel, SettingsPatch};

/// The last second of the year 9999. A current time in milliseconds is larger, so that mistake is rejected.
const MUTE_UNTIL_MAX: u64 = 253_402_300_799;

/// Changes some settings of a conversation (`POST /conversations/settings`). Fails with `channel_not_accessible` if the
/// user can have no conversation for the channel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetConversationSettings {
    /// The user who owns the settings.
    pub uid: Text,
    /// The channel, in client form.
    pub channel: ChannelKey,
    /// The fields to change. At least one must be set.
    pub patch: SettingsPatch,
}

impl SetConversationSettings {
    /// The refusal of settings for one more conversation than a user may have.
    pub const TOO_MANY: Refusal =
        Refusal::invalid("this user has settings for 10,000 conversations; reset one to the defaults first");
}

impl Validate for SetConversationSettings {
    fn check(&self) -> CheckResult {
        if self.patch == SettingsPatch::default() {
            return invalid("at least one of notify, mute_until and pinned is required");
        }
        if self.patch.mute_until > Some(MUTE_UNTIL_MAX) {
            return invalid("mute_until must be in Unix seconds, and before the year 10000");
        }
        check_uid(&self.uid)
    }
}

/// Reads the settings of the conversations in a list. The response has one row per channel, which is the default if the
/// settings were never changed or the channel is invalid.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadConversationSettings {
    /// The user who owns the settings.
    pub uid: Text,
    /// The channels, in client form.
    pub channels: Vec<ChannelKey>,
}

impl Validate for ReadConversationSettings {
    fn check(&self) -> CheckResult {
        if self.channels.len() > limits::CONVERSATIONS_MAX as usize {
            return invalid("channels must contain at most 10,000 channels");
        }
        check_uid(&self.uid)
    }
}

/// Reads the settings that have changed since a cursor (`POST /conversations/settings/sync`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncConversationSettings {
    /// The user who owns the settings.
    pub uid: Text,
    /// [`SettingsChanges::next`] of the previous response, or `None` to get a first cursor.
    pub cursor: Option<ChangeCursor>,
    /// The maximum number of conversations. 0 means 100, and values above 200 mean 200.
    pub limit: u32,
}

impl SyncConversationSettings {
    /// Returns the maximum number of conversations in the response.
    #[must_use]
    pub fn page_size(&self) -> u32 {
        if self.limit == 0 { 100 } else { self.limit.min(200) }
    }
}

impl Validate for SyncConversationSettings {
    fn check(&self) -> CheckResult {
        check_uid(&self.uid)
    }
}

/// Reads the read states that have changed since a cursor (`POST /conversations/read/sync`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncReadState {
    /// The user, the cursor and the page size.
    pub page: SyncConversationSettings,
}

impl Validate for SyncReadState {
    fn check(&self) -> CheckResult {
        self.page.check()
    }
}

/// One page of a user's feed of read states.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadStateChanges {
    /// Each entry is (channel in client form, stored read position, highest deleted seq). The oldest change is first.
    pub conversations: Vec<(ChannelKey, u64, u64)>,
    /// The cursor for the next read.
    pub next: ChangeCursor,
    /// Whether further changes follow `next`.
    pub more: bool,
    /// See [`SettingsChanges::reset_required`].
    pub reset_required: bool,
}

/// One page of a user's feed of conversation settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsChanges {
    /// The channels in client form with their current settings, oldest change first.
    pub conversations: Vec<(ChannelKey, ConversationSettingsRow)>,
    /// The cursor for the next read.
    pub next: ChangeCursor,
    /// Whether further changes follow `next`.
    pub more: bool,
    /// Whether the cursor was missing or invalid. The page is then empty, and `next` is the start of the feed.
    pub reset_required: bool,
}
