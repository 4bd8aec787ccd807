//! Finds the users whom stored messages notify or mention. The work grows with the product of messages and members, so
//! the receiver of the feed does it instead of a shard.

use super::{NewMessages, QUEUED_MAX, QueueNotifications};
use crate::api::hooks::HookItem;
use crate::api::spec::{CheckResult, Validate, check_stored_id, check_uid, invalid};
use crate::config::{ChannelTypes, FeedConfig};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::time::Duration;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{ChannelKey, FeedKind, Receiver, SlotId, channel_type, kind, slot_of};
use wukong_proto::Text;
use wukong_proto::mentions::{MENTIONS_MAX, Mentions};
use wukong_store::Record;

/// Maximum number of users that one [`ReadNotifiedMembers`] looks up.
const LOOKUPS_MAX: usize = 500;

/// Returns the feed that reports the messages for notifications.
#[must_use]
pub fn feed_config() -> FeedConfig {
    FeedConfig {
        batch_size: 500,
        timeout: Duration::from_secs(30),
        max_backoff: Duration::from_secs(1),
        channel_types: ChannelTypes::Except(alloc::vec![channel_type::TEMP, channel_type::LIVE]),
        commands: Some(Vec::new()),
        ..FeedConfig::new(Receiver::NOTIFICATIONS, FeedKind::Stored)
    }
}

/// Reads the members whom some messages of a channel may notify.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadNotifiedMembers {
    /// The channel, in stored form.
    pub channel: ChannelKey,
    /// The mentioned users.
    pub mentioned: BTreeSet<Text>,
    /// The senders who want to mention all members. An empty uid stands for the backend.
    pub announcers: BTreeSet<Text>,
}

impl Validate for ReadNotifiedMembers {
    fn check(&self) -> CheckResult {
        if self.mentioned.len() > LOOKUPS_MAX {
            return invalid("mentioned must have at most 500 uids");
        }
        self.mentioned.iter().try_for_each(check_uid).and(check_stored_id(&self.channel.id))
    }
}

/// The response to [`ReadNotifiedMembers`]. The default is that of a channel without a member list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotifiedMembers {
    /// All members, or only the mentioned ones if the channel is large and `announcers` is empty.
    pub uids: Vec<Text>,
    /// Whether the channel has so many members that only mentions notify them.
    pub is_large: bool,
    /// The senders in the request who may mention all members.
    pub announcers: BTreeSet<Text>,
}

/// Messages of one channel that count as unread, in seq order.
#[derive(Clone, Debug, Default)]
pub struct ChannelMessages {
    request: ReadNotifiedMembers,
    messages: Vec<(Record, Mentions)>,
}

fn announcer(record: &Record) -> Text {
    if record.by_backend { Text::EMPTY } else { record.from_uid.clone() }
}

impl ChannelMessages {
    /// Groups the items of a hook call. A channel can have several groups, which must be queued in their order.
    #[must_use]
    pub fn from_items(items: &[HookItem]) -> Vec<Self> {
        let mut groups: Vec<Self> = Vec::new();
        for item in items {
            let HookItem::Stored { channel, record, .. } = item else { continue };
            if record.is_silent || record.is_recalled() {
                continue;
            }
            let is_direct = kind::is_two_party(channel.kind);
            let mut mentions = if is_direct { Mentions::default() } else { Mentions::parse(&record.payload) };
            mentions.uids.retain(|uid| check_uid(uid).is_ok());
            let fits = |last: &mut Self| {
                last.request.channel == *channel && last.request.mentioned.len() + MENTIONS_MAX <= LOOKUPS_MAX
            };
            let mut group = groups.pop_if(fits).unwrap_or_default();
            group.request.channel = channel.clone();
            group.request.mentioned.extend(mentions.uids.iter().cloned());
            group.request.announcers.extend(mentions.all.then(|| announcer(record)));
            group.messages.push((record.clone(), mentions));
            groups.push(group);
        }
        groups
    }

    /// Returns the request whose response [`Recipients::insert`] needs, or `None` if the channel has no member list.
    #[must_use]
    pub fn members_request(&self) -> Option<ReadNotifiedMembers> {
        (!kind::is_two_party(self.request.channel.kind)).then(|| self.request.clone())
    }
}

/// The new messages by recipient and channel.
#[derive(Clone, Debug, Default)]
pub struct Recipients(BTreeMap<(Text, ChannelKey), NewMessages>);

impl Recipients {
    /// Adds the recipients of the messages in `group`.
    pub fn insert(&mut self, group: &ChannelMessages, members: &NotifiedMembers) {
        let channel = &group.request.channel;
        let named = Vec::from_iter(kind::participants(channel).map(Text::from));
        let listed = BTreeSet::from_iter(members.uids.iter().chain(&named));
        let audiences = BTreeSet::from_iter(group.messages.iter().flat_map(|(record, _)| record.audience()));
        for &uid in listed.union(&audiences).filter(|uid| check_uid(uid).is_ok()) {
            let is_listed = listed.contains(uid);
            let needs_mention = members.is_large && !named.contains(uid);
            let key = (uid.clone(), channel.clone());
            let mut new = self.0.remove(&key).unwrap_or_default();
            for (record, mentions) in group.messages.iter().filter(|(record, _)| record.from_uid != *uid) {
                let mentions_all = mentions.all && members.announcers.contains(&announcer(record));
                let is_mention = mentions_all || mentions.uids.contains(uid);
                let is_recipient = match record.audience() {
                    [] => is_listed && (is_mention || !needs_mention),
                    _ => record.is_visible_to(uid),
                };
                if is_recipient {
                    new.first_seq = if new.last_seq == 0 { record.seq } else { new.first_seq.min(record.seq) };
                    new.last_seq = new.last_seq.max(record.seq);
                    new.mentioned_seq = new.mentioned_seq.max(if is_mention { record.seq } else { 0 });
                }
            }
            if new.last_seq > 0 {
                self.0.insert(key, NewMessages { uid: uid.clone(), channel: channel.clone(), ..new });
            }
        }
    }

    /// Returns the number of conversations.
    #[must_use]
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Returns the requests for all recipients, which may run concurrently. `slots` is the number of slots.
    #[must_use]
    pub fn into_requests(self, slots: u16, delay_ms: u32) -> Vec<QueueNotifications> {
        let mut by_slot: BTreeMap<SlotId, Vec<NewMessages>> = BTreeMap::new();
        for new in self.0.into_values() {
            by_slot.entry(slot_of(&new.uid, slots)).or_default().push(new);
        }
        let chunks = by_slot.iter().flat_map(|(slot, all)| all.chunks(QUEUED_MAX).map(move |chunk| (*slot, chunk)));
        chunks.map(|(slot, chunk)| QueueNotifications { slot, conversations: chunk.to_vec(), delay_ms }).collect()
    }
}
