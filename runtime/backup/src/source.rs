//! Reads the rows for `wukongim backup`: through the server's `/backup` HTTP routes, or from stopped nodes' stores.

use crate::cluster_snapshot::{StoreLayout, compute_checksum, decode_layout, snapshot_version};
use crate::lossy::{LossySlot, RowOrigin};
use crate::retry::{Failure, Retry};
use crate::rows::{self, END_OF_RANGE, KeyRange, Row, UNREADABLE};
use crate::snapshots::{ReadRequest, read_page};
use crate::{Error, Result, limits};
use bytes::{Buf, Bytes};
use serde::Serialize;
use serde_json::json;
use std::collections::{BTreeMap, VecDeque};
use std::sync::OnceLock;
use wukong_api::ids::SlotId;
use wukong_api::store::Family;
use wukong_api::store::rows::Replica;
use wukong_client::ApiError;
use wukong_client::blocking::Api;
use wukong_net::rpc::Base64Bytes;
use wukong_storage::StoppedStore;
use wukong_types::backup::{DataInfo, SnapshotInfo};
use wukong_types::op;
use wukong_types::operation::Operation;

/// The connection to the node that serves a backup.
pub struct ServerClient<'a> {
    /// The blocking client for the node's HTTP API.
    pub api: Api,
    /// Converts an API error into a message for the operator.
    pub format_error: &'a (dyn Fn(&ApiError) -> String + Sync),
}

impl ServerClient<'_> {
    /// Sends a request with retries, and returns the result of `decode` for the response. `decode` returns `None` if
    /// the checksum of the response is wrong.
    fn post<T>(&self, path: &str, body: &impl Serialize, decode: impl Fn(Bytes) -> Option<T>) -> Result<T> {
        Retry::new(limits::SERVER_RETRY_TIMEOUT).run(|| match self.api.post_for_bytes(path, body) {
            Ok(response) => decode(response).ok_or_else(|| {
                Failure::Transient(format!(
                    "the response to {path} has a wrong or missing checksum. Check the network, and create the backup \
                     with the same binary that the server runs"
                ))
            }),
            Err(e @ (ApiError::Unreachable(_) | ApiError::Status(503, _))) => {
                Err(Failure::Transient((self.format_error)(&e)))
            }
            Err(e) => Err(Failure::Permanent((self.format_error)(&e))),
        })
    }
}

/// A snapshot that is open on all reachable nodes. Dropping this value closes it.
struct ServerSnapshot<'a> {
    server: &'a ServerClient<'a>,
    name: String,
}

impl ServerSnapshot<'_> {
    fn read_page(&self, store: Replica, ranges: &[KeyRange]) -> Result<Bytes> {
        let node_id = store.node;
        let ranges = postcard::to_allocvec(ranges)?;
        let request = ReadRequest { snapshot: self.name.clone(), node_id, ranges: Base64Bytes::encode(&ranges) };
        let page = self.server.post(op::ReadBackup::PATH, &request, |page| rows::strip_page_checksum(&ranges, page))?;
        match page.strip_prefix(&[UNREADABLE]) {
            Some(reason) => Err(unreadable_error(store, &String::from_utf8_lossy(reason))),
            None => Ok(page),
        }
    }
}

impl Drop for ServerSnapshot<'_> {
    fn drop(&mut self) {
        // If this request fails, the snapshots are closed after the idle timeout.
        let _ = self.server.api.post(op::EndBackup::PATH, &json!({"snapshot": self.name}));
    }
}

fn unreadable_error(store: Replica, reason: &str) -> Error {
    Error::Corrupt(format!("node {} {reason}. Run `wukongim check-data` on that node", store.node))
}

/// The way in which a [`Source`] reaches its stores.
enum StoreAccess<'a> {
    Running(ServerSnapshot<'a>),
    Stopped(BTreeMap<Replica, StoppedStore>),
}

/// The data source of one backup. Its rows never change.
pub struct Source<'a> {
    access: StoreAccess<'a>,
    /// The properties of the data.
    pub info: DataInfo,
    /// The stores that can be read.
    pub layout: StoreLayout,
    /// The slots whose corrupt rows are skipped, indexed by slot id. Empty for running nodes.
    lossy_slots: Vec<OnceLock<LossySlot>>,
}

impl<'a> Source<'a> {
    /// Opens a snapshot on all reachable nodes of a running server or cluster.
    pub fn open(server: &'a ServerClient<'a>) -> Result<Self> {
        let decode = |response: Bytes| {
            serde_json::from_slice(&response).ok().filter(|info: &SnapshotInfo| info.checksum == compute_checksum(info))
        };
        let info: SnapshotInfo = server.post(op::BeginBackup::PATH, &json!({}), decode)?;
        let version = snapshot_version();
        let layout = decode_layout(&info).filter(|_| info.version == version);
        let access = StoreAccess::Running(ServerSnapshot { server, name: info.snapshot });
        let layout = layout.ok_or_else(|| {
            Error::Version(format!(
                "the server's version is not {version}. Create the backup with the same binary that the server runs"
            ))
        })?;
        Ok(Self { access, info: info.data, layout, lossy_slots: Vec::new() })
    }

    /// Creates a source that reads the stores of stopped nodes. `layout` must list the keys of `stores`.
    pub fn from_stores(stores: BTreeMap<Replica, StoppedStore>, info: DataInfo, layout: StoreLayout) -> Self {
        let lossy_slots = (0..wukong_util::limits::SLOTS).map(|_| OnceLock::new()).collect();
        Self { access: StoreAccess::Stopped(stores), info, layout, lossy_slots }
    }

    /// Makes all later reads of `slot` skip or replace its corrupt rows. The stores must belong to stopped nodes.
    pub fn skip_corrupt_rows(&self, slot: SlotId, origins: LossySlot) {
        self.lossy_slots[usize::from(slot.0)].get_or_init(|| origins);
    }

    /// Returns the value that [`Self::skip_corrupt_rows`] has set for `slot`, if any.
    pub fn lossy_slot(&self, slot: SlotId) -> Option<&LossySlot> {
        self.lossy_slots.get(usize::from(slot.0))?.get()
    }

    /// Visits the intact rows of `range` in the store of a stopped node, until `visit` returns `false`.
    pub fn scan_readable(&self, store: Replica, range: &KeyRange, mut visit: impl FnMut(Row) -> bool) -> Result<()> {
        if let StoreAccess::Stopped(dirs) = &self.access {
            let family = Family::ALL[usize::from(range.family)];
            LossySlot::default().scan(
                dirs,
                &[RowOrigin::whole(store)],
                family,
                (&range.from, &range.to),
                &mut |key, value| {
                    visit(Row { family, key: Bytes::copy_from_slice(key), value: Bytes::copy_from_slice(value) })
                },
            )?;
        }
        Ok(())
    }

    /// Returns whether the stores belong to running nodes.
    pub const fn is_running(&self) -> bool {
        matches!(self.access, StoreAccess::Running(_))
    }

    /// Returns a reader that yields the rows of `ranges` in order. Each range is read from the store that it is paired
    /// with. Several ranges of one store are batched into one request.
    pub fn read(&self, ranges: impl IntoIterator<Item = (Replica, KeyRange)>) -> RangeReader<'_> {
        let mut reader = RangeReader { source: self, store_order: VecDeque::new(), stores: BTreeMap::new() };
        for (store, range) in ranges {
            reader.store_order.push_back(store);
            reader.stores.entry(store).or_default().0.push_back(range);
        }
        reader
    }

    /// Returns the first rows of `ranges` in `store`, in the encoding of a read response.
    fn read_page(&self, store: Replica, ranges: &[KeyRange]) -> Result<Bytes> {
        if let (StoreAccess::Stopped(stores), Some(slot)) = (&self.access, ranges[0].from.first_chunk())
            && let Some(lossy) = self.lossy_slot(SlotId(u16::from_be_bytes(*slot)))
        {
            // The next range may need other treatment, so it is not part of this page.
            let page = lossy.read_page(stores, store, &ranges[0])?;
            return page.map_or_else(|| self.read_intact_page(store, &ranges[..1]), Ok);
        }
        self.read_intact_page(store, ranges)
    }

    fn read_intact_page(&self, store: Replica, ranges: &[KeyRange]) -> Result<Bytes> {
        match &self.access {
            StoreAccess::Running(snapshot) => snapshot.read_page(store, ranges),
            StoreAccess::Stopped(stores) => match read_page(&stores[&store].snapshot(), ranges) {
                Err(Error::Database(error)) if error.is_corruption() => {
                    Err(unreadable_error(store, &error.to_string()))
                }
                page => page.map(Bytes::from),
            },
        }
    }
}

/// A lazy, paginated reader over a list of key ranges. Created by [`Source::read`].
pub struct RangeReader<'a> {
    source: &'a Source<'a>,
    /// The store of each unfinished range, in read order.
    store_order: VecDeque<Replica>,
    /// Each store's unfinished ranges, and the unread part of its last response.
    stores: BTreeMap<Replica, (VecDeque<KeyRange>, Bytes)>,
}

impl RangeReader<'_> {
    /// Returns the next row, or `None` at the end of the current range. The call after `None` starts the next range.
    pub fn next_row(&mut self) -> Result<Option<Row>> {
        let Some(&store) = self.store_order.front() else { return Ok(None) };
        let (ranges, page) = self.stores.entry(store).or_default();
        if page.is_empty() {
            let count = ranges.len().min(limits::RANGES_MAX);
            *page = self.source.read_page(store, &ranges.make_contiguous()[..count])?;
        }
        if page.first() == Some(&END_OF_RANGE) {
            page.advance(1);
            ranges.pop_front();
            self.store_order.pop_front();
            return Ok(None);
        }
        let row = Row::split_from(page)?;
        if page.is_empty() {
            // The page ended in the middle of the range, so the next request continues after this key.
            ranges[0].from = [&row.key[..], &[0]].concat();
        }
        Ok(Some(row))
    }

    /// Consumes the rest of the current range and returns its last row, if any.
    pub fn last_row(&mut self) -> Result<Option<Row>> {
        let mut last = None;
        while let Some(row) = self.next_row()? {
            last = Some(row);
        }
        Ok(last)
    }
}
