//! Reads users, channels and messages from the source server (http-api 16).
//!
//! A listing is a route that returns all users, devices or channels in pages, newest first. The source may return
//! `null` instead of an empty JSON array.

use super::limits;
use super::model::{Channel, Message};
use super::server_api::{Error, Result, ServerApi, url_encode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use wukong_api::ids::{channel, channel_type};
use wukong_api::limits::IMPORT_MESSAGES_MAX;

/// A client for the source server, which runs upstream WuKongIM v2.
pub struct Source(pub ServerApi);

#[derive(Deserialize)]
struct Page<T> {
    data: Option<Vec<T>>,
    #[serde(default)]
    more: u8,
}

/// A row of any of the source's listings, with only the fields that the import needs.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Row {
    uid: String,
    channel_id: String,
    channel_type: u8,
    created_at: i64,
    readed_to_msg_seq: u64,
    pub last_message_seq: u64,
    pub ban: u8,
    pub disband: u8,
}

impl Row {
    /// Returns the uid if the row describes a user, or `None` if it describes a channel.
    pub fn user_uid(&self) -> Option<&str> {
        self.channel_id.is_empty().then_some(&self.uid)
    }

    /// Returns the user or channel that the row describes.
    pub fn subject(&self) -> Channel {
        if self.channel_id.is_empty() {
            return Channel::user(&self.uid);
        }
        Channel { id: self.channel_id.clone(), kind: self.channel_type }
    }
}

/// A device of a user, with its login token.
#[derive(Deserialize, Serialize)]
pub struct Device {
    uid: String,
    pub token: String,
    pub device_flag: u8,
    pub device_level: u8,
}

impl Source {
    fn rows<T: DeserializeOwned>(&self, path: &str) -> Result<Vec<T>> {
        Ok(self.0.get::<Page<T>>(path)?.data.unwrap_or_default())
    }

    /// Returns the paths of the listings of users and channels.
    ///
    /// Fails if a node is offline, because the listings would silently omit that node's data.
    pub fn listing_paths(&self) -> Result<Vec<String>> {
        #[derive(Deserialize)]
        struct Node {
            id: u64,
            #[serde(default)]
            online: u8,
        }
        let nodes: Vec<Node> = self.rows("/cluster/nodes")?;
        if nodes.is_empty() {
            return Err(Error::Unimportable("the source server reports no nodes".to_owned()));
        }
        if let Some(Node { id, .. }) = nodes.iter().find(|node| node.online != 1) {
            return Err(Error::Fatal(format!(
                "node {id} of the source server is offline, so its data would be missed; start the node"
            )));
        }
        let node_paths = nodes.iter().map(|node| format!("/cluster/nodes/{}/channels", node.id));
        Ok(["/cluster/users", "/cluster/devices", "/cluster/channels"]
            .map(String::from)
            .into_iter()
            .chain(node_paths)
            .collect())
    }

    /// Calls `visit` with each page of a listing. Some rows may be visited more than once.
    pub fn scan_listing(&self, path: &str, mut visit: impl FnMut(&[Row]) -> Result<()>) -> Result<()> {
        let mut before = 0;
        let mut limit = limits::PAGE_ROWS;
        while limit <= limits::PAGE_ROWS_MAX {
            let page: Page<Row> = self.0.get(&format!("{path}?limit={limit}&offset_created_at={before}"))?;
            let rows = page.data.unwrap_or_default();
            visit(&rows)?;
            let Some(last) = rows.last().filter(|_| page.more == 1) else { return Ok(()) };
            // `offset_created_at` is an exclusive upper bound on the creation time. Use the last row's creation time
            // plus 1, because the next rows may have the same creation time as the last row.
            let next = last.created_at.saturating_add(1);
            // If the bound would not decrease, all rows of the page have the same creation time, and the next request
            // would return the same page. Request a larger page in that case.
            (before, limit) =
                if before == 0 || next < before { (next.max(1), limits::PAGE_ROWS) } else { (before, 2 * limit) };
        }
        Err(Error::Fatal(format!(
            "cannot paginate {path} on the source server: too many rows have the same creation time"
        )))
    }

    /// Returns the row that holds the flags of a channel or user, or `None` if the source has no such row. The source
    /// indicates a missing row by returning one with an empty ID.
    pub fn record(&self, channel: &Channel) -> Result<Option<Row>> {
        let rows: Vec<Row> = self.rows(&format!("/cluster/channels?{}", channel.query()))?;
        Ok(rows.into_iter().find(|row| row.subject() == *channel))
    }

    /// Returns the uids in a channel's member, deny or allow list. `list` is the source server's name for the list.
    pub fn uids(&self, channel: &Channel, list: &str) -> Result<BTreeSet<String>> {
        // The source decodes the URL path before it selects a route, so it has no route for an ID that contains `/`.
        // Only the allow list has a second route, which takes the ID in the query.
        if channel.id.contains('/') && list == "allowlist" {
            let rows: Option<Vec<Value>> = self.0.get(&format!("/channel/whitelist?{}", channel.query()))?;
            return Ok(rows.iter().flatten().filter_map(|row| row["uid"].as_str()).map(String::from).collect());
        }
        // The HTTP client removes the segments `.` and `..` from a path. An encoded slash hides them from it.
        let slash = if matches!(channel.id.as_str(), "." | "..") { "%2F" } else { "/" };
        self.fetch_uids(&format!("/cluster/channels/{}{slash}{}/{list}", url_encode(&channel.id), channel.kind))
    }

    pub fn system_uids(&self) -> Result<BTreeSet<String>> {
        self.fetch_uids("/user/systemuids")
    }

    fn fetch_uids(&self, path: &str) -> Result<BTreeSet<String>> {
        let uids = self.0.get::<Option<Vec<String>>>(path)?.into_iter().flatten();
        Ok(uids.filter(|uid| !uid.trim().is_empty()).collect())
    }

    /// Returns the devices of a user, ordered by device flag.
    pub fn devices(&self, uid: &str) -> Result<Vec<Device>> {
        let rows: Vec<Device> =
            self.rows(&format!("/cluster/devices?uid={}&limit={}", url_encode(uid), limits::PAGE_ROWS))?;
        let by_flag: BTreeMap<_, _> = rows.into_iter().filter(|d| d.uid == uid).map(|d| (d.device_flag, d)).collect();
        Ok(by_flag.into_values().collect())
    }

    /// Returns, for each conversation of a user, the seq up to which the user has read.
    pub fn positions(&self, uid: &str) -> Result<BTreeMap<Channel, u64>> {
        let mut all = BTreeMap::new();
        for page in 1.. {
            let path = format!(
                "/cluster/conversations?uid={}&limit={}&current_page={page}",
                url_encode(uid),
                limits::PAGE_ROWS
            );
            let rows = self.rows::<Row>(&path)?;
            let prev_len = all.len();
            all.extend(rows.iter().filter(|row| row.uid == uid).map(|row| (row.subject(), row.readed_to_msg_seq)));
            // Upstream v2.2.5 returns all rows of a user on every page, so stop when a page adds nothing new.
            if rows.len() < limits::PAGE_ROWS || all.len() == prev_len {
                break;
            }
        }
        Ok(all)
    }

    /// Returns, for each of the user's `channels`, the lower and upper bound of the seq up to which the user has
    /// deleted the conversation. Both are `u64::MAX` if all messages are deleted. `None` means that the source's sync
    /// does not cover the conversation.
    ///
    /// No route returns this seq. However, `/conversation/sync` omits the messages up to it, and omits a conversation
    /// that has no later messages. Each of `channels` must have messages.
    pub fn deletions(&self, uid: &str, channels: &[&Channel]) -> Result<Vec<Option<(u64, u64)>>> {
        #[derive(Deserialize)]
        struct Conversation {
            #[serde(flatten)]
            channel: Channel,
            recents: Vec<Recent>,
        }
        #[derive(Deserialize)]
        struct Recent {
            message_seq: u64,
        }
        // A cluster with a manager token rejects most of these requests permanently, so a rejection is not retried.
        let body = json!({"uid": uid, "msg_count": limits::DELETION_DEPTH});
        let rows: Vec<Conversation> = self.0.post_once("/conversation/sync", &body)?;
        let bounds = |row: &Conversation| {
            let seqs = || row.recents.iter().map(|message| message.message_seq);
            let first = seqs().min().unwrap_or(0);
            let last = seqs().max().unwrap_or(0);
            let upper = first.saturating_sub(1);
            (if last - first + 1 < limits::DELETION_DEPTH { upper } else { 0 }, upper)
        };
        let shown: BTreeMap<&Channel, _> = rows.iter().map(|row| (&row.channel, bounds(row))).collect();
        // The sync names a person channel by the other user's uid.
        let sync_names = channels.iter().map(|c| match channel::peer(&c.id, uid) {
            Some(peer) if c.kind == channel_type::PERSON => Channel::user(peer),
            _ => (*c).clone(),
        });
        let sync_names: Vec<Channel> = sync_names.collect();
        // The sync also omits the chat with the system uid, and the conversations beyond `conversation.userMaxCount`.
        // `/conversation/channels` has the same limit, but includes deleted conversations.
        let mut covered = BTreeSet::<Channel>::new();
        if sync_names.iter().any(|name| !shown.contains_key(name)) {
            covered = self.0.post_once("/conversation/channels", &json!({"uid": uid}))?;
        }
        let deletion = |(channel, name): (&&Channel, &Channel)| {
            let is_deleted = covered.contains(*channel) && name.id != channel::SYSTEM_UID;
            shown.get(name).copied().or(is_deleted.then_some((u64::MAX, u64::MAX)))
        };
        Ok(channels.iter().zip(&sync_names).map(deletion).collect())
    }

    /// Returns the visibility of each lane of a streamed message that is not public, by `event_key`.
    pub fn private_lanes(&self, channel: &Channel, message: &Message) -> Result<BTreeMap<String, String>> {
        let mut body = message.event_target(channel);
        body["include_private"] = json!(1);
        body["limit"] = json!(limits::PAGE_ROWS);
        let response: Value = self.0.post("/message/eventsync", &body)?;
        let private_lane = |event: &Value| {
            let visibility = event["visibility"].as_str().filter(|v| matches!(*v, "private" | "restricted"))?;
            Some((event["event_key"].as_str()?.to_owned(), visibility.to_owned()))
        };
        Ok(response["data"]["events"].as_array().into_iter().flatten().filter_map(private_lane).collect())
    }

    /// Returns the next page of messages after `after_seq`, in ascending order. The page is empty at the end of the
    /// channel.
    pub fn messages(&self, channel: &Channel, after_seq: u64) -> Result<Vec<Message>> {
        // Upstream v2.2.5 returns the first message of every page with a zeroed header. The request therefore starts
        // one message early, and that message is dropped. No request reveals the header of seq 1.
        let mut limit = IMPORT_MESSAGES_MAX;
        let overlap = usize::from(after_seq > 0);
        let mut page = loop {
            match channel.read_messages(&self.0, after_seq.max(1), limit + overlap) {
                // The response may have been too large: the source does not limit its size, but this client does. Retry
                // with a smaller page.
                Err(Error::Unimportable(_)) if limit > 1 => limit = limit.div_ceil(8),
                page => break page?,
            }
        };
        if page.first().is_some_and(|message| message.message_seq == after_seq) {
            page.remove(0);
        }
        let mut last = after_seq;
        for Message { message_seq, .. } in &page {
            if *message_seq <= last || message_seq - last > limits::SEQ_GAP_MAX {
                return Err(Error::Unimportable(format!(
                    "the source server returned seq {message_seq} after seq {last}: out of order, or the gap is too \
                     large"
                )));
            }
            last = *message_seq;
        }
        Ok(page)
    }
}
