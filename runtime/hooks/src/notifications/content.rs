//! Builds the content of a notification: the message's position, the badge and the preview.

use super::Notifier;
use super::limits::{BODY_BYTES_MAX, PAGE_LOOKUPS_MAX, PREVIEW_CHARS_MAX, TIMEOUT};
use super::lookups::PendingLookups;
use serde::Serialize;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::watch;
use wukong_api::api::notifications::{
    CountBadges, DeviceNotification, DueNotification, NotificationTarget, PreparedNotification,
};
use wukong_api::api::{CountUnread, ReadProfile};
use wukong_api::error::Refusal;
use wukong_api::ids::channel::{SYSTEM_UID, person_key};
use wukong_api::ids::{ChannelKey, channel_type, kind};
use wukong_net::concurrent;
use wukong_net::shards::ShardApi;
use wukong_proto::{Actor, Text};
use wukong_util::sync::lock;

/// The JSON that a device receives (docs/guide/notifications.md).
#[derive(Clone, Debug, Serialize)]
pub(super) struct Content {
    pub uid: Text,
    pub channel_id: Text,
    pub channel_type: u8,
    pub message_seq: u64,
    pub message_idstr: String,
    pub mentioned: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub badge: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from_uid: Option<Text>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub title: Option<Text>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body: Option<String>,
}

impl Content {
    /// Returns 32 characters by which a newer notification of the conversation replaces this one. With Web Push, they
    /// do not reveal the conversation to the service.
    pub fn collapse_id(&self, target: &NotificationTarget) -> String {
        let hash = Sha256::new_with_prefix(&target.keys).chain_update([self.channel_type]);
        base16ct::lower::encode_string(&hash.chain_update(self.channel_id.as_bytes()).finalize()[..16])
    }
}

/// The data that the notifications of a page share. A failed lookup leaves its part out.
#[derive(Default)]
pub(super) struct Details {
    badges: BTreeMap<Text, u64>,
    /// The names of the senders and of the groups.
    names: BTreeMap<ChannelKey, Text>,
}

impl Notifier {
    pub(super) async fn load_details(&self, page: &[&PreparedNotification]) -> Details {
        let mut named = BTreeSet::new();
        for PreparedNotification { devices, attempt } in page {
            let channel = &attempt.entry.channel;
            for device in devices.iter().filter(|device| device.registration.target.preview) {
                named.insert(person_key(&device.message.from_uid));
                named.extend((!kind::is_two_party(channel.kind)).then(|| channel.clone()));
            }
        }
        let uids = page.iter().map(|prepared| prepared.attempt.entry.uid.clone()).collect();
        let badges = lock(&self.badges).get(uids, |missing| count_badges(self.core.clone(), missing));
        let names = lock(&self.names).get(named, |missing| read_names(self.core.clone(), missing));
        Details { badges: badges.await, names: names.await }
    }
}

/// Counts the unread messages of users of one slot.
async fn count_badges(core: Arc<dyn ShardApi>, missing: PendingLookups<Text, u64>) {
    let uids = missing.iter().map(|(uid, _)| uid.clone()).collect();
    let page = core.request(CountBadges { uids }, TIMEOUT).await;
    if !matches!(page, Err(Refusal::FeatureLevelTooLow { .. })) {
        for ((_, badge), total) in missing.iter().zip(page.unwrap_or_default()) {
            badge.send_replace(total.map(|total| total.unread));
        }
        return;
    }
    let core = &core;
    let count = |(uid, badge): (Text, watch::Sender<_>)| async move {
        let total = core.request(CountUnread { uid, include_muted: false }, TIMEOUT).await;
        badge.send_replace(total.ok().map(|total| total.unread));
    };
    concurrent::map(missing, PAGE_LOOKUPS_MAX, count).await;
}

async fn read_names(core: Arc<dyn ShardApi>, missing: PendingLookups<ChannelKey, Text>) {
    let core = &core;
    let read = |(channel, name): (ChannelKey, watch::Sender<_>)| async move {
        let view = core.request(ReadProfile { viewer: Actor::Backend, channel }, TIMEOUT).await;
        name.send_replace(view.ok().map(|view| view.profile.name));
    };
    concurrent::map(missing, PAGE_LOOKUPS_MAX, read).await;
}

impl Details {
    fn name(&self, key: &ChannelKey) -> Text {
        self.names.get(key).filter(|name| !name.is_empty()).unwrap_or(&key.id).clone()
    }

    pub fn content(&self, entry: &DueNotification, device: &DeviceNotification) -> Content {
        let DueNotification { uid, channel, .. } = entry;
        let message = &device.message;
        let peer = kind::counterpart(channel, uid).filter(|_| channel.kind == channel_type::PERSON);
        let plain = Content {
            uid: uid.clone(),
            channel_id: peer.map_or_else(|| channel.id.clone(), Text::from),
            channel_type: channel.kind,
            message_seq: message.seq,
            message_idstr: message.message_id.to_string(),
            mentioned: device.is_mention,
            badge: self.badges.get(uid).copied(),
            from_uid: None,
            title: None,
            body: None,
        };
        if !device.registration.target.preview {
            return plain;
        }
        let is_user = !message.from_uid.is_empty() && message.from_uid != SYSTEM_UID;
        let (title, body) =
            match (is_user.then(|| self.name(&person_key(&message.from_uid))), preview(&message.payload)) {
                (sender, text) if kind::is_two_party(channel.kind) => (sender, text),
                (Some(sender), Some(text)) => (Some(self.name(channel)), Some(format!("{sender}: {text}"))),
                (_, text) => (Some(self.name(channel)), text),
            };
        let full = Content { from_uid: Some(message.from_uid.clone()), title, body, ..plain.clone() };
        if json!(full).to_string().len() <= BODY_BYTES_MAX { full } else { plain }
    }
}

/// Returns the start of a text, or a symbol for the other content types of the SDKs. Symbols need no translation.
fn preview(payload: &[u8]) -> Option<String> {
    let payload: Value = serde_json::from_slice(payload).ok()?;
    let text = match payload["type"].as_u64()? {
        1 => payload["content"].as_str()?,
        2 | 3 => "📷",
        4 => "🎤",
        5 => "🎬",
        6 => "📍",
        8 => "📎",
        _ => return None,
    };
    Some(text.chars().take(PREVIEW_CHARS_MAX).collect())
}
