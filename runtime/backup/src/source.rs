//! The client for the server's `/backup` HTTP routes, used by `wukongim backup`.

use crate::cluster_snapshot::{SnapshotInfo, VERSION};
use crate::retry::{Failure, Retry};
use crate::rows::{self, END_OF_RANGE, KeyRange, Row, UNREADABLE};
use crate::snapshots::ReadRequest;
use crate::{Error, Result, limits};
use bytes::{Buf, Bytes};
use serde::Serialize;
use serde_json::json;
use std::collections::{BTreeMap, VecDeque};
use wukong_api::ids::NodeId;
use wukong_client::ApiError;
use wukong_client::blocking::Api;
use wukong_net::rpc::Base64Bytes;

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

/// The data source of one backup: the snapshots that are open on all reachable nodes. Dropping this value closes them.
pub struct Source<'a> {
    server: &'a ServerClient<'a>,
    pub info: SnapshotInfo,
}

impl<'a> Source<'a> {
    pub fn open(server: &'a ServerClient<'a>) -> Result<Self> {
        let decode = |response: Bytes| {
            serde_json::from_slice(&response)
                .ok()
                .filter(|info: &SnapshotInfo| info.checksum == info.compute_checksum())
        };
        let source = Self { server, info: server.post("/backup/begin", &json!({}), decode)? };
        Some(source).filter(|source| source.info.version == VERSION).ok_or_else(|| {
            Error::Version(format!(
                "the server's version is not {VERSION}. Create the backup with the same binary that the server runs"
            ))
        })
    }

    /// Returns a reader that yields the rows of `ranges` in order. Each range is read from the node that it is paired
    /// with. Several ranges of one node are batched into one request.
    pub fn read(&self, ranges: impl IntoIterator<Item = (NodeId, KeyRange)>) -> RangeReader<'_> {
        let mut reader = RangeReader { source: self, node_order: VecDeque::new(), nodes: BTreeMap::new() };
        for (node, range) in ranges {
            reader.node_order.push_back(node);
            reader.nodes.entry(node).or_default().0.push_back(range);
        }
        reader
    }
}

impl Drop for Source<'_> {
    fn drop(&mut self) {
        // If this request fails, the snapshots are closed after the idle timeout.
        let _ = self.server.api.post("/backup/end", &json!({"snapshot": self.info.snapshot}));
    }
}

/// A lazy, paginated reader over a list of key ranges. Created by [`Source::read`].
pub struct RangeReader<'a> {
    source: &'a Source<'a>,
    /// The node of each unfinished range, in read order.
    node_order: VecDeque<NodeId>,
    /// Each node's unfinished ranges, and the unread part of its last response.
    nodes: BTreeMap<NodeId, (VecDeque<KeyRange>, Bytes)>,
}

impl RangeReader<'_> {
    /// Returns the next row, or `None` at the end of the current range. The call after `None` starts the next range.
    pub fn next_row(&mut self) -> Result<Option<Row>> {
        let Some(&node_id) = self.node_order.front() else { return Ok(None) };
        let (ranges, page) = self.nodes.entry(node_id).or_default();
        if page.is_empty() {
            let batch = Vec::from_iter(ranges.iter().take(limits::RANGES_MAX));
            let ranges = postcard::to_allocvec(&batch)?;
            let Source { server, info } = self.source;
            let request =
                ReadRequest { snapshot: info.snapshot.clone(), node_id, ranges: Base64Bytes::encode(&ranges) };
            *page = server.post("/backup/read", &request, |page| rows::strip_page_checksum(&ranges, page))?;
            if let Some(reason) = page.strip_prefix(&[UNREADABLE]) {
                let reason = String::from_utf8_lossy(reason);
                return Err(Error::Corrupt(format!("node {node_id} {reason}. Run `wukongim check-data` on that node")));
            }
        }
        if page.first() == Some(&END_OF_RANGE) {
            page.advance(1);
            ranges.pop_front();
            self.node_order.pop_front();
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
