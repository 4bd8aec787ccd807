//! What the old server tells (http-api 16). Where a list is empty it may say `null`.

use super::limits;
use super::model::{Channel, Message};
use super::server_api::{Error, Result, ServerApi, url_encode};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet};
use wukong_api::limits::IMPORT_MESSAGES_MAX;

/// The old server.
pub struct Source(pub ServerApi);

#[derive(Deserialize)]
struct Page<T> {
    data: Option<Vec<T>>,
    #[serde(default)]
    more: u8,
}

/// What is needed of a row of any listing.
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
    /// The uid, if it is about no channel.
    pub fn user_uid(&self) -> Option<&str> {
        self.channel_id.is_empty().then_some(&self.uid)
    }

    /// Whom or what it is about.
    pub fn subject(&self) -> Channel {
        if self.channel_id.is_empty() {
            return Channel::user(&self.uid);
        }
        Channel { id: self.channel_id.clone(), kind: self.channel_type }
    }
}

#[derive(Deserialize)]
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

    /// The paths that list people and channels. Listings leave out what a node has that is offline, and do not say so.
    pub fn listing_paths(&self) -> Result<Vec<String>> {
        #[derive(Deserialize)]
        struct Node {
            id: u64,
            #[serde(default)]
            online: u8,
        }
        let nodes: Vec<Node> = self.rows("/cluster/nodes")?;
        if nodes.is_empty() {
            return Err(Error::Unimportable("the old server names no nodes".to_owned()));
        }
        if let Some(Node { id, .. }) = nodes.iter().find(|node| node.online != 1) {
            return Err(Error::Fatal(format!(
                "node {id} of the old server is offline, so data would be missed: start it"
            )));
        }
        let node_paths = nodes.iter().map(|node| format!("/cluster/nodes/{}/channels", node.id));
        Ok(["/cluster/users", "/cluster/devices", "/cluster/channels"]
            .map(String::from)
            .into_iter()
            .chain(node_paths)
            .collect())
    }

    /// Hands over all rows of a listing, some of them twice.
    pub fn scan_listing(&self, path: &str, mut visit: impl FnMut(&[Row]) -> Result<()>) -> Result<()> {
        let (mut before, mut limit) = (0, limits::PAGE_ROWS);
        while limit <= limits::PAGE_ROWS_MAX {
            let page: Page<Row> = self.0.get(&format!("{path}?limit={limit}&offset_created_at={before}"))?;
            let rows = page.data.unwrap_or_default();
            visit(&rows)?;
            let Some(last) = rows.last().filter(|_| page.more == 1) else { return Ok(()) };
            // The bound is exclusive, and the next rows may be as old as the last one.
            let next = last.created_at.saturating_add(1);
            (before, limit) =
                if before == 0 || next < before { (next.max(1), limits::PAGE_ROWS) } else { (before, 2 * limit) };
        }
        Err(Error::Fatal(format!("{path} of the old server has too many rows of the same time to be read in pages")))
    }

    /// Its flags, if it has a record. Of one that has none the old server shows a row without a name.
    pub fn record(&self, channel: &Channel) -> Result<Option<Row>> {
        let rows: Vec<Row> = self.rows(&format!("/cluster/channels?{}", channel.query()))?;
        Ok(rows.into_iter().find(|row| row.subject() == *channel))
    }

    /// Who is on a list, by the name that it has there.
    pub fn uids(&self, channel: &Channel, list: &str) -> Result<BTreeSet<String>> {
        self.fetch_uids(&format!("/cluster/channels/{}/{}/{list}", url_encode(&channel.id), channel.kind))
    }

    pub fn system_uids(&self) -> Result<BTreeSet<String>> {
        self.fetch_uids("/user/systemuids")
    }

    fn fetch_uids(&self, path: &str) -> Result<BTreeSet<String>> {
        let fetch_uids = self.0.get::<Option<Vec<String>>>(path)?.into_iter().flatten();
        Ok(fetch_uids.filter(|uid| !uid.trim().is_empty()).collect())
    }

    pub fn devices(&self, uid: &str) -> Result<Vec<Device>> {
        let rows: Vec<Device> =
            self.rows(&format!("/cluster/devices?uid={}&limit={}", url_encode(uid), limits::PAGE_ROWS))?;
        Ok(rows.into_iter().filter(|device| device.uid == uid).collect())
    }

    /// How far somebody has read each conversation.
    pub fn positions(&self, uid: &str) -> Result<BTreeMap<Channel, u64>> {
        let mut all = BTreeMap::new();
        for page in 1.. {
            let path = format!(
                "/cluster/conversations?uid={}&limit={}&current_page={page}",
                url_encode(uid),
                limits::PAGE_ROWS
            );
            let (rows, prev_len) = (self.rows::<Row>(&path)?, all.len());
            all.extend(rows.iter().filter(|row| row.uid == uid).map(|row| (row.subject(), row.readed_to_msg_seq)));
            // v2.2.5 gives all rows of a user as every page.
            if rows.len() < limits::PAGE_ROWS || all.len() == prev_len {
                break;
            }
        }
        Ok(all)
    }

    /// The next messages behind a seq, ascending; none at the end.
    pub fn messages(&self, channel: &Channel, after_seq: u64) -> Result<Vec<Message>> {
        let mut limit = IMPORT_MESSAGES_MAX;
        let page = loop {
            match channel.read_messages(&self.0, after_seq.saturating_add(1), limit) {
                // Its answers have no limit in bytes, and we have one.
                Err(Error::Unimportable(_)) if limit > 1 => limit = limit.div_ceil(8),
                page => break page?,
            }
        };
        let mut last = after_seq;
        for Message { message_seq, .. } in &page {
            if *message_seq <= last || message_seq - last > limits::SEQ_GAP_MAX {
                return Err(Error::Unimportable(format!(
                    "the old server gives message {message_seq} behind message {last}"
                )));
            }
            last = *message_seq;
        }
        Ok(page)
    }
}
