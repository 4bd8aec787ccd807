//! Finds the users whom stored messages notify or mention. The work grows with the product of messages and members, so
//! the receiver of the feed does it instead of a shard.

use super::{NewMessages, QUEUED_MAX, QueueForTargets, QueueNotifications, RecordGroupMentions};
use crate::api::ApiRequest;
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
use wukong_store::tables::notifications::GROUP_MENTIONS_MAX;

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

/// The new messages of one recipient in one channel.
#[derive(Clone, Debug, Default)]
struct Conversation {
    messages: NewMessages,
    /// The newest mention that the group's row lacks, or 0.
    personal_seq: u64,
}

/// The new messages by recipient and channel.
#[derive(Clone, Debug)]
pub struct Recipients {
    conversations: BTreeMap<(Text, ChannelKey), Conversation>,
    /// The seqs that mention all members, by group. `None` below feature level 2, where each member needs a row.
    group_mentions: Option<BTreeMap<ChannelKey, BTreeSet<u64>>>,
}

impl Recipients {
    /// Creates an empty list whose requests need at most `feature_level`.
    #[must_use]
    pub fn new(feature_level: u16) -> Self {
        Self { conversations: BTreeMap::new(), group_mentions: (feature_level >= 2).then(BTreeMap::new) }
    }

    /// Adds the recipients of the messages in `group`.
    pub fn insert(&mut self, group: &ChannelMessages, members: &NotifiedMembers) {
        let channel = &group.request.channel;
        let named = Vec::from_iter(kind::participants(channel).map(Text::from));
        let listed = BTreeSet::from_iter(members.uids.iter().chain(&named));
        let audiences = BTreeSet::from_iter(group.messages.iter().flat_map(|(record, _)| record.audience()));
        let announces =
            |record: &Record, mentions: &Mentions| mentions.all && members.announcers.contains(&announcer(record));
        let mut shared_seqs = BTreeSet::new();
        if let Some(group_mentions) = &mut self.group_mentions {
            let for_all = group.messages.iter().filter(|(record, _)| record.audience().is_empty());
            let for_all = for_all.filter(|(record, mentions)| announces(record, mentions));
            shared_seqs.extend(for_all.map(|(record, _)| record.seq));
            if !shared_seqs.is_empty() && !listed.is_empty() {
                group_mentions.entry(channel.clone()).or_default().extend(&shared_seqs);
            }
        }
        for &uid in listed.union(&audiences).filter(|uid| check_uid(uid).is_ok()) {
            let is_listed = listed.contains(uid);
            let needs_mention = members.is_large && !named.contains(uid);
            let key = (uid.clone(), channel.clone());
            let Conversation { messages: mut new, mut personal_seq } =
                self.conversations.remove(&key).unwrap_or_default();
            for (record, mentions) in group.messages.iter().filter(|(record, _)| record.from_uid != *uid) {
                let is_named = mentions.uids.contains(uid);
                let is_mention = is_named || announces(record, mentions);
                let is_recipient = match record.audience() {
                    [] => is_listed && (is_mention || !needs_mention),
                    _ => record.is_visible_to(uid),
                };
                if is_recipient {
                    new.first_seq = if new.last_seq == 0 { record.seq } else { new.first_seq.min(record.seq) };
                    new.last_seq = new.last_seq.max(record.seq);
                    new.mentioned_seq = new.mentioned_seq.max(if is_mention { record.seq } else { 0 });
                    let is_personal = is_named || (is_mention && !shared_seqs.contains(&record.seq));
                    personal_seq = personal_seq.max(if is_personal { record.seq } else { 0 });
                }
            }
            if new.last_seq > 0 {
                let messages = NewMessages { uid: uid.clone(), channel: channel.clone(), ..new };
                self.conversations.insert(key, Conversation { messages, personal_seq });
            }
        }
    }

    /// Returns the number of conversations.
    #[must_use]
    pub fn count(&self) -> usize {
        self.conversations.len()
    }

    /// Returns the requests for all recipients, which may run concurrently. `slots` is the number of slots.
    #[must_use]
    pub fn into_requests(self, slots: u16, delay_ms: u32) -> Vec<ApiRequest> {
        // The flag is `true` for the entries that concern only users with a target.
        let mut by_slot: BTreeMap<(SlotId, bool), Vec<NewMessages>> = BTreeMap::new();
        for Conversation { messages, personal_seq } in self.conversations.into_values() {
            let slot = slot_of(&messages.uid, slots);
            let needs_target = messages.mentioned_seq > personal_seq;
            if needs_target && personal_seq > 0 {
                let mention = NewMessages { last_seq: 0, mentioned_seq: personal_seq, ..messages.clone() };
                by_slot.entry((slot, false)).or_default().push(mention);
            }
            by_slot.entry((slot, needs_target)).or_default().push(messages);
        }
        let mut requests = Vec::new();
        for ((slot, needs_target), all) in by_slot {
            for chunk in all.chunks(QUEUED_MAX) {
                let queue = QueueNotifications { slot, conversations: chunk.to_vec(), delay_ms };
                requests.push(if needs_target { QueueForTargets { queue }.into() } else { queue.into() });
            }
        }
        for (channel, seqs) in self.group_mentions.unwrap_or_default() {
            let seqs = seqs.into_iter().rev().take(GROUP_MENTIONS_MAX).collect();
            requests.push(RecordGroupMentions { channel, seqs }.into());
        }
        requests
    }
}
