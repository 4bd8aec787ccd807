//! Models of how the iOS SDK (October 2024) and the Android SDK (July 2026) fill their local message database.
//!
//! Both SDKs show a page from their database, and request each gap between two displayed messages unless deleted
//! messages fill that gap. The models were written from the SDKs' source code, and do not run the SDKs.

use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::ops::Range;
use wukong_tests::support::Api;
use wukong_tests::support::backup::post;

/// The number of messages in a page and in a sync request. This is the default of the iOS SDK.
const PAGE: usize = 30;
/// The number of requests after which both SDKs stop repairing a page.
const ROUNDS_MAX: usize = 5;

/// A channel id in client form, and a channel type.
pub type Channel = (&'static str, u8);

/// A row of the local database.
struct LocalMessage {
    channel: (String, u8),
    seq: u64,
    is_deleted: bool,
}

/// Bob's phone.
#[derive(Default)]
pub struct Phone {
    /// The messages of all channels, by `client_msg_no`. A second message with the same value is not stored.
    messages: BTreeMap<String, LocalMessage>,
    /// The number of `/channel/messagesync` requests so far.
    pub requests: usize,
}

impl Phone {
    /// Stores a message from a sync response.
    pub fn store(&mut self, message: &Value) {
        let text = |name: &str| message[name].as_str().unwrap().to_owned();
        let number = |name: &str| message[name].as_u64().unwrap();
        // The SDKs store a message under its own channel id, or under its sender if that id is the user's own uid.
        let is_incoming = text("channel_id") == "bob" && !text("from_uid").is_empty();
        let id = text(if is_incoming { "from_uid" } else { "channel_id" });
        // The TangSengDaoDao backend replaces `is_deleted` with whether the message has expired.
        let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
        let is_deleted = number("expire") > 0 && number("timestamp") + number("expire") <= now;
        assert_eq!(is_deleted, message["is_deleted"] == 1, "{message}");
        let (channel, seq) = ((id, number("channel_type") as u8), number("message_seq"));
        self.messages.entry(text("client_msg_no")).or_insert(LocalMessage { channel, seq, is_deleted });
    }

    /// Stores the messages with these seqs, as if they had been pushed to the phone.
    pub fn receive(&mut self, api: &Api, (id, kind): Channel, seqs: &[u64]) {
        let body = json!({"login_uid": "bob", "channel_id": id, "channel_type": kind, "message_seqs": seqs});
        let found = post(api, "/messages", &body)["messages"].take();
        assert_eq!(found.as_array().unwrap().len(), seqs.len());
        found.as_array().unwrap().iter().for_each(|message| self.store(message));
    }

    fn seqs(&self, (id, kind): Channel, is_deleted: bool) -> Vec<u64> {
        let rows = self.messages.values().filter(|m| m.channel.0 == id && m.channel.1 == kind);
        let mut seqs = Vec::from_iter(rows.filter(|m| m.is_deleted == is_deleted).map(|m| m.seq));
        seqs.sort_unstable();
        seqs
    }

    /// Returns the seqs of the messages that the phone displays, in ascending order.
    pub fn displayed(&self, channel: Channel) -> Vec<u64> {
        self.seqs(channel, false)
    }

    /// Requests a range, stores the response, and returns its seqs.
    fn sync(&mut self, api: &Api, (id, kind): Channel, start: u64, end: u64, pull_mode: u8) -> Vec<u64> {
        self.requests += 1;
        let body = json!({"login_uid": "bob", "channel_id": id, "channel_type": kind, "limit": PAGE,
            "start_message_seq": start, "end_message_seq": end, "pull_mode": pull_mode});
        let page = post(api, "/channel/messagesync", &body);
        let messages = page["messages"].as_array().unwrap();
        messages.iter().for_each(|message| self.store(message));
        messages.iter().map(|message| message["message_seq"].as_u64().unwrap()).collect()
    }

    /// Syncs the conversation list with the highest local seq of each of `channels`, and returns the response.
    pub fn sync_conversations(&mut self, api: &Api, channels: &[Channel], msg_count: u64) -> Vec<Value> {
        let last_seq = |c: &Channel| Some(format!("{}:{}:{}", c.0, c.1, self.displayed(*c).last()?));
        let last_seqs = Vec::from_iter(channels.iter().filter_map(last_seq)).join("|");
        let body = json!({"uid": "bob", "version": 1, "msg_count": msg_count, "last_msg_seqs": last_seqs});
        let list = post(api, "/conversation/sync", &body).as_array().unwrap().clone();
        list.iter().flat_map(|c| c["recents"].as_array().unwrap()).for_each(|message| self.store(message));
        list
    }

    /// Returns the newest page, and its gaps that deleted messages do not fill. A gap starts at its first unknown seq.
    fn newest_page(&self, channel: Channel) -> (Vec<u64>, Vec<Range<u64>>) {
        let (displayed, deleted) = (self.displayed(channel), self.seqs(channel, true));
        let page = displayed[displayed.len().saturating_sub(PAGE)..].to_vec();
        let unknown = |pair: &[u64]| Some((pair[0] + 1..pair[1]).find(|s| deleted.binary_search(s).is_err())?..pair[1]);
        let gaps = page.windows(2).filter_map(unknown).collect();
        (page, gaps)
    }

    /// Opens a chat on iOS, which repairs one gap at a time and stops if a response has nothing new.
    pub fn open_on_ios(&mut self, api: &Api, channel: Channel) {
        for _ in 0..ROUNDS_MAX {
            let (page, gaps) = self.newest_page(channel);
            let Some(gap) = gaps.first() else { return };
            if self.sync(api, channel, gap.start, gap.end + 1, 1).iter().all(|seq| page.contains(seq)) {
                return;
            }
        }
    }

    /// Opens a chat on Android, which requests the span of all gaps downward and stops after a short response.
    pub fn open_on_android(&mut self, api: &Api, channel: Channel) {
        for _ in 0..ROUNDS_MAX {
            let (page, gaps) = self.newest_page(channel);
            let (Some(first), Some(last)) = (gaps.first(), gaps.last()) else { return };
            let end = *page.iter().rfind(|seq| **seq < first.start).unwrap();
            if self.sync(api, channel, last.end, end, 0).len() < PAGE {
                return;
            }
        }
    }

    /// Scrolls up from the oldest displayed message until a response is empty, as both SDKs do.
    pub fn scroll_to_start(&mut self, api: &Api, channel: Channel) {
        while let Some(oldest @ 2..) = self.displayed(channel).first().copied() {
            if self.sync(api, channel, oldest - 1, 0, 0).is_empty() {
                return;
            }
        }
    }
}

/// The function with which each SDK opens a chat.
pub const OPEN_CHAT: [fn(&mut Phone, &Api, Channel); 2] = [Phone::open_on_ios, Phone::open_on_android];
