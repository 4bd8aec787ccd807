//! Tests the oracle of conversation settings.

use super::*;
use wukong_api::api::{
    ConversationSettingsRow, SetConversationSettings, SettingsChanges, SettingsPatch, SyncConversationSettings,
};

#[test]
fn device_must_get_the_latest_value_of_each_setting() {
    let channel = || ChannelKey { id: "g".into(), kind: GROUP_TYPE };
    let set = |mute_until, pinned| {
        let patch = SettingsPatch { notify: None, mute_until, pinned };
        SetConversationSettings { uid: "chat-a".into(), channel: channel(), patch }
    };
    let s = Script::new(GROUP_TYPE).call("chat-a", set(Some(1), Some(true)), ());
    let s = s.call("chat-a", set(Some(2), None), ApiResponse::Refused(Refusal::Timeout));
    let s = s.call("chat-a", set(Some(3), None), ());
    let synced = |mute_until, pinned| {
        let row = ConversationSettingsRow { position: 1, mute_until, pinned, ..<_>::default() };
        let sync = SyncConversationSettings { uid: "chat-a".into(), cursor: Some(ChangeCursor::default()), limit: 0 };
        s.call("chat-a", sync, SettingsChanges { conversations: vec![(channel(), row)], ..<_>::default() }).h
    };
    for valid in [synced(2, true), synced(3, true)] {
        assert_passes(conversation_settings::check, &valid, &[]);
    }
    for invalid in [synced(1, true), synced(3, false), synced(4, true)] {
        assert_violates(conversation_settings::check, &invalid, &[], "SETTINGS");
    }
}
