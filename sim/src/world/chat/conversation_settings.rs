//! Changes, reads and syncs conversation settings in the group and the direct chat.

use super::{ChatWorkload, GROUP, JOBS_MAX};
use std::collections::BTreeMap;
use wukong_check::history::chat::members;
use wukong_check::rng::Rng;
use wukong_core::api::{
    ChangeCursor, NotifyLevel, ReadConversationSettings, SetConversationSettings, SettingsChanges, SettingsPatch,
    SyncConversationSettings,
};
use wukong_core::ids::{ChannelKey, channel_type::PERSON};
use wukong_proto::Text;

#[derive(Debug)]
pub struct SettingsDevices {
    rng: Rng,
    /// The latest feed cursor of each user.
    cursors: BTreeMap<Text, ChangeCursor>,
}

impl SettingsDevices {
    pub fn new(seed: u64) -> Self {
        Self { rng: Rng::fork(seed, "conversation settings", 0), cursors: BTreeMap::new() }
    }
}

impl ChatWorkload {
    /// Sometimes queues a read, or concurrent changes from two devices of one user.
    pub(super) fn run_settings_action(&mut self) {
        let count = self.shared_channels() - GROUP;
        let is_busy = self.jobs() >= JOBS_MAX;
        let rng = &mut self.settings.rng;
        let index = GROUP + rng.index(count);
        let uid = *rng.pick(members(PERSON));
        if is_busy || !self.channels[index].is_created || !rng.chance(120) {
            return;
        }
        let locator = self.channels[index].locator(uid);
        let channel = ChannelKey { id: locator.channel_id, kind: locator.channel_type };
        match rng.below(3) {
            0 => self.sync_settings(uid),
            1 => self.queue(index, uid, ReadConversationSettings { uid: uid.into(), channels: vec![channel] }),
            _ => {
                for patch in [random_patch(rng), random_patch(rng)] {
                    self.queue(
                        index,
                        uid,
                        SetConversationSettings { uid: uid.into(), channel: channel.clone(), patch },
                    );
                }
            }
        }
    }

    pub(super) fn sync_settings(&mut self, uid: &str) {
        let cursor = self.settings.cursors.get(&Text::from(uid)).copied();
        let limit = self.settings.rng.below(2) as u32;
        self.queue(GROUP, uid, SyncConversationSettings { uid: uid.into(), cursor, limit });
    }

    pub(super) fn on_settings_changes(&mut self, uid: &Text, page: &SettingsChanges) {
        self.settings.cursors.insert(uid.clone(), page.next);
        if page.more {
            self.sync_settings(uid);
        }
    }
}

fn random_patch(rng: &mut Rng) -> SettingsPatch {
    let mut patch = SettingsPatch::default();
    match rng.below(3) {
        0 => patch.notify = Some(*rng.pick(&[NotifyLevel::All, NotifyLevel::Mentions, NotifyLevel::Nothing])),
        1 => patch.mute_until = Some(rng.below(1_000)),
        _ => patch.pinned = Some(rng.chance(500)),
    }
    patch
}
