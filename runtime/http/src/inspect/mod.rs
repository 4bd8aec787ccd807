//! What operators ask about the whole store: which channels and people there are, and where a message lies.
//!
//! The answers are read from the database beside the shards, so that a long search keeps no message waiting. The price is that they may
//! be a second old: what a slot has applied is written lazily.

pub mod limits;
mod lists;
mod locate;
mod user;

pub use lists::{EntityKey, ListPage, ListQuery};
pub use locate::{LocateResult, MessageQuery};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::sync::Arc;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;
use wukong_api::error::{Refusal, StoreFault};
use wukong_api::ids::SlotId;
use wukong_api::status::SlotReport;
use wukong_api::store::rows::RowFormat;
use wukong_api::store::{Family, Snapshot};
use wukong_net::inbox::{Control, Inbox};
use wukong_storage::Storage;

/// What a node is asked about some of its slots. No text in it is longer than [`limits::TEXT_MAX`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum InspectRequest {
    /// Answer: [`Page`].
    Channels(ListQuery),
    /// Answer: [`Page`].
    Users(ListQuery),
    /// Answer: [`LocateResult`].
    Message(MessageQuery),
    /// The registered devices of this uid.
    Devices(String),
    /// A user's row for a channel, in the user's slot.
    Position { uid: String, channel: EntityKey },
    /// On which of a channel's lists a user is, in the channel's slot.
    Lists { uid: String, channel: EntityKey },
}

/// Answers inspections at one node.
pub struct Inspector {
    storage: Arc<Storage>,
    inboxes: Vec<Arc<Inbox>>,
    reader_permits: Arc<Semaphore>,
}

impl Inspector {
    #[must_use]
    pub fn new(storage: Arc<Storage>, inboxes: Vec<Arc<Inbox>>) -> Self {
        Self { storage, inboxes, reader_permits: Arc::new(Semaphore::new(limits::READER_THREADS)) }
    }

    /// # Errors
    /// Others keep all readers busy, or the store cannot be read.
    pub async fn handle(&self, slots: Vec<SlotId>, request: InspectRequest) -> Result<Value, Refusal> {
        let permit = timeout(limits::WAIT_TIMEOUT, self.reader_permits.clone().acquire_owned())
            .await
            .map_err(|_| Refusal::Busy)?;
        let storage = self.storage.clone();
        let task = tokio::task::spawn_blocking(move || {
            // Held here, since the reading goes on when the caller has left.
            let _permit = permit;
            storage.inspect(|store| execute(store, &slots, &request))
        });
        task.await.map_err(|_| Refusal::Busy)?.map_err(Refusal::Store)
    }

    /// The slots that this node leads.
    ///
    /// # Errors
    /// A shard does not answer.
    pub async fn slot_reports(&self) -> Result<Vec<SlotReport>, Refusal> {
        let mut all_reports = Vec::new();
        for inbox in &self.inboxes {
            let (reply_to, response) = oneshot::channel();
            inbox.push_control(Control::SlotReports(reply_to));
            all_reports
                .extend(timeout(limits::WAIT_TIMEOUT, response).await.ok().and_then(Result::ok).ok_or(Refusal::Busy)?);
        }
        Ok(all_reports)
    }
}

type ReadResult<T> = Result<T, StoreFault>;

fn execute(store: &dyn Snapshot, slots: &[SlotId], request: &InspectRequest) -> ReadResult<Value> {
    let Some(&slot) = slots.first() else { return Ok(Value::Null) };
    Ok(match request {
        InspectRequest::Channels(query) => json!(lists::list_channels(store, slots, query)?),
        InspectRequest::Users(query) => json!(lists::list_users(store, slots, query)?),
        InspectRequest::Message(query) => json!(locate::locate(store, slots, query)?),
        InspectRequest::Devices(uid) => user::read_devices(store, slot, uid)?,
        InspectRequest::Position { uid, channel } => user::read_position(store, slot, uid, &channel.channel_key())?,
        InspectRequest::Lists { uid, channel } => user::read_list_entries(store, slot, uid, &channel.channel_key())?,
    })
}

fn decode<T: RowFormat>(row: &Bytes) -> ReadResult<T> {
    T::decode(row).map_err(|_| StoreFault::Corrupt)
}

fn get_row<T: RowFormat>(store: &dyn Snapshot, family: Family, key: &[u8]) -> ReadResult<Option<T>> {
    store.get(family, key)?.as_ref().map(decode).transpose()
}

/// The first rows of a range.
fn scan_rows(
    store: &dyn Snapshot,
    family: Family,
    (from, to): (Bytes, Bytes),
    limit: usize,
) -> ReadResult<Vec<(Bytes, Bytes)>> {
    let mut rows = Vec::new();
    store.scan(family, &from, &to, false, &mut |key, value| {
        rows.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
        rows.len() < limit
    })?;
    Ok(rows)
}
