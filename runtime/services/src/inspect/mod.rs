//! Read-only queries for operators. They list channels and users, find the channel that contains a message, and read a
//! user's devices and memberships.
//!
//! The queries read the database directly instead of going through the shards, so a long search does not delay
//! messages. Results may be up to about a second old, because slots write their applied state to the database with a
//! delay.

pub mod limits;
mod lists;
mod locate;
mod user;

pub use lists::{EntityKey, ListPage, ListQuery};
pub use locate::MessageQuery;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::sync::Arc;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use wukong_api::error::{Refusal, StoreFault};
use wukong_api::ids::SlotId;
use wukong_api::status::SlotReport;
use wukong_api::store::rows::RowFormat;
use wukong_api::store::{Family, Snapshot};
use wukong_net::concurrent;
use wukong_net::inbox::{Control, Inbox};
use wukong_storage::Storage;

/// A query about some of a node's slots. No string in it is longer than [`limits::PARAM_BYTES_MAX`] bytes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum InspectRequest {
    /// Lists channels. The response is a [`ListPage`].
    Channels(ListQuery),
    /// Lists users. The response is a [`ListPage`].
    Users(ListQuery),
    /// Finds the channel that contains a message. The response is a [`wukong_types::inspect::LocateResult`].
    Message(MessageQuery),
    /// Lists the registered devices of the user with this uid.
    Devices(String),
    /// Reads a user's membership row for a channel, which holds the read position. The row is in the user's slot.
    Position {
        /// The user.
        uid: String,
        /// The channel.
        channel: EntityKey,
    },
    /// Checks whether a user is on a channel's member, deny and allow lists. The lists are in the channel's slot.
    Lists {
        /// The user to look for.
        uid: String,
        /// The channel that has the lists.
        channel: EntityKey,
    },
}

/// Executes [`InspectRequest`]s on one node.
pub struct Inspector {
    storage: Arc<Storage>,
    inboxes: Vec<Arc<Inbox>>,
    reader_permits: Arc<Semaphore>,
}

impl Inspector {
    /// Creates an inspector for a node. `inboxes` holds the inbox of each local shard.
    #[must_use]
    pub fn new(storage: Arc<Storage>, inboxes: Vec<Arc<Inbox>>) -> Self {
        Self { storage, inboxes, reader_permits: Arc::new(Semaphore::new(limits::READER_THREADS)) }
    }

    /// Executes `request` for `slots` on a blocking thread and returns the result as JSON.
    ///
    /// # Errors
    /// Returns [`Refusal::Busy`] if no reader thread becomes free in time, and [`Refusal::Store`] if the read fails.
    pub async fn handle(&self, slots: Vec<SlotId>, request: InspectRequest) -> Result<Value, Refusal> {
        let permit = timeout(limits::WAIT_TIMEOUT, self.reader_permits.clone().acquire_owned())
            .await
            .map_err(|_| Refusal::Busy)?;
        let storage = self.storage.clone();
        let task = tokio::task::spawn_blocking(move || {
            // The task holds the permit, because the read continues even if the caller is cancelled.
            let _permit = permit;
            storage.inspect(|store| execute(store, &slots, &request))
        });
        task.await.map_err(|_| Refusal::Busy)?.map_err(Refusal::Store)
    }

    /// Returns a report for each slot that this node leads.
    ///
    /// # Errors
    /// Returns [`Refusal::Busy`] if a shard does not respond in time.
    pub async fn slot_reports(&self) -> Result<Vec<SlotReport>, Refusal> {
        let query = |inbox: &Arc<Inbox>| timeout(limits::WAIT_TIMEOUT, inbox.query(Control::SlotReports));
        let mut all_reports = Vec::new();
        for response in concurrent::map(&self.inboxes, concurrent::ALL, query).await {
            all_reports.extend(response.ok().and_then(Result::ok).ok_or(Refusal::Busy)?);
        }
        Ok(all_reports)
    }
}

type ReadResult<T> = Result<T, StoreFault>;

fn execute(store: &dyn Snapshot, slots: &[SlotId], request: &InspectRequest) -> ReadResult<Value> {
    // `Devices`, `Position` and `Lists` read a single slot, so their callers pass only that slot. Without any slot,
    // there is nothing to read.
    let Some(&slot) = slots.first() else { return Ok(Value::Null) };
    Ok(match request {
        InspectRequest::Channels(query) => json!(lists::list_channels(store, slots, query)?),
        InspectRequest::Users(query) => json!(lists::list_users(store, slots, query)?),
        InspectRequest::Message(query) => json!(locate::locate(store, slots, query)?),
        InspectRequest::Devices(uid) => json!(user::read_devices(store, slot, uid)?),
        InspectRequest::Position { uid, channel } => {
            json!(user::read_position(store, slot, uid, &channel.channel_key())?)
        }
        InspectRequest::Lists { uid, channel } => {
            json!(user::read_list_entries(store, slot, uid, &channel.channel_key())?)
        }
    })
}

fn decode<T: RowFormat>(row: &Bytes) -> ReadResult<T> {
    T::decode(row).map_err(|_| StoreFault::Corrupt)
}

fn get_row<T: RowFormat>(store: &dyn Snapshot, family: Family, key: &[u8]) -> ReadResult<Option<T>> {
    store.get(family, key)?.as_ref().map(decode).transpose()
}

/// Returns up to `limit` rows from the start of a key range.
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
