//! What operators ask about the whole store: which channels and people there are, and where a message lies.
//!
//! The answers are read from the database beside the shards, so that a long search keeps no message waiting. The price is that they may
//! be a second old: what a slot has applied is written lazily.

pub mod limits;
mod lists;
mod locate;
mod person;

pub use lists::{Listing, Name, Page};
pub use locate::{Located, Wanted};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::sync::Arc;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;
use wukong_api::error::{Refusal, StoreFault};
use wukong_api::ids::SlotId;
use wukong_api::status::SlotReport;
use wukong_api::store::rows::Format;
use wukong_api::store::{Family, Snapshot};
use wukong_net::inbox::{Control, Inbox};
use wukong_storage::Storage;

/// What a node is asked about some of its slots. No text in it is longer than [`limits::TEXT_MAX`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Inspection {
    /// Answer: [`Page`].
    Channels(Listing),
    /// Answer: [`Page`].
    Users(Listing),
    /// Answer: [`Located`].
    Message(Wanted),
    /// The registered devices of this uid.
    Devices(String),
    /// A user's row for a channel, in the user's slot.
    Position { uid: String, channel: Name },
    /// On which of a channel's lists a user is, in the channel's slot.
    Lists { uid: String, channel: Name },
}

/// Answers inspections at one node.
pub struct Inspector {
    storage: Arc<Storage>,
    inboxes: Vec<Arc<Inbox>>,
    readers: Arc<Semaphore>,
}

impl Inspector {
    #[must_use]
    pub fn new(storage: Arc<Storage>, inboxes: Vec<Arc<Inbox>>) -> Self {
        Self { storage, inboxes, readers: Arc::new(Semaphore::new(limits::READERS)) }
    }

    /// # Errors
    /// Others keep all readers busy, or the store cannot be read.
    pub async fn answer(&self, slots: Vec<SlotId>, inspection: Inspection) -> Result<Value, Refusal> {
        let turn = timeout(limits::WAIT, self.readers.clone().acquire_owned()).await.map_err(|_| Refusal::Busy)?;
        let storage = self.storage.clone();
        let reading = tokio::task::spawn_blocking(move || {
            // Held here, since the reading goes on when the caller has left.
            let _turn = turn;
            storage.inspect(|store| read(store, &slots, &inspection))
        });
        reading.await.map_err(|_| Refusal::Busy)?.map_err(Refusal::Store)
    }

    /// The slots that this node leads.
    ///
    /// # Errors
    /// A shard does not answer.
    pub async fn slots(&self) -> Result<Vec<SlotReport>, Refusal> {
        let mut all = Vec::new();
        for inbox in &self.inboxes {
            let (to, reports) = oneshot::channel();
            inbox.control(Control::Slots(to));
            all.extend(timeout(limits::WAIT, reports).await.ok().and_then(Result::ok).ok_or(Refusal::Busy)?);
        }
        Ok(all)
    }
}

type Read<T> = Result<T, StoreFault>;

fn read(store: &dyn Snapshot, slots: &[SlotId], inspection: &Inspection) -> Read<Value> {
    let Some(&slot) = slots.first() else { return Ok(Value::Null) };
    Ok(match inspection {
        Inspection::Channels(listing) => json!(lists::channels(store, slots, listing)?),
        Inspection::Users(listing) => json!(lists::users(store, slots, listing)?),
        Inspection::Message(wanted) => json!(locate::locate(store, slots, wanted)?),
        Inspection::Devices(uid) => person::devices(store, slot, uid)?,
        Inspection::Position { uid, channel } => person::position(store, slot, uid, &channel.key())?,
        Inspection::Lists { uid, channel } => person::lists(store, slot, uid, &channel.key())?,
    })
}

fn decode<T: Format>(row: &Bytes) -> Read<T> {
    T::decode(row).map_err(|_| StoreFault::Corrupt)
}

fn row<T: Format>(store: &dyn Snapshot, family: Family, key: &[u8]) -> Read<Option<T>> {
    store.get(family, key)?.as_ref().map(decode).transpose()
}

/// The first rows of a range.
fn rows(store: &dyn Snapshot, family: Family, (from, to): (Bytes, Bytes), most: usize) -> Read<Vec<(Bytes, Bytes)>> {
    let mut rows = Vec::new();
    store.scan(family, &from, &to, false, &mut |key, value| {
        rows.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
        rows.len() < most
    })?;
    Ok(rows)
}
