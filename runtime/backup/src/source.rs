//! The command's end of the routes below /backup.

use crate::cut::{Cut, VERSION};
use crate::rows::{END, Range, Row};
use crate::views::Read;
use crate::workers::patiently;
use crate::{Result, limits};
use bytes::{Buf, Bytes};
use serde::Serialize;
use serde_json::json;
use std::collections::{BTreeMap, VecDeque};
use wukong_api::ids::NodeId;
use wukong_client::ApiError;
use wukong_client::blocking::Api;
use wukong_net::rpc::Packed;

/// The node that is asked for a backup.
pub struct Server<'a> {
    pub api: Api,
    /// An error of a call, in words.
    pub explain: &'a (dyn Fn(&ApiError) -> String + Sync),
}

impl Server<'_> {
    fn post(&self, path: &str, body: &impl Serialize) -> Result<Bytes> {
        let attempt = || self.api.post_for_bytes(path, body);
        patiently(attempt, |outcome| !matches!(outcome, Err(ApiError::Unreachable(_) | ApiError::Status(503, _))))
            .map_err(|e| (self.explain)(&e))
    }
}

/// The views of one backup. They are closed with this.
pub struct Source<'a> {
    server: &'a Server<'a>,
    pub cut: Cut,
}

impl<'a> Source<'a> {
    pub fn open(server: &'a Server<'a>) -> Result<Self> {
        let cut = serde_json::from_slice(&server.post("/backup/begin", &json!({}))?).ok();
        let source = cut.map(|cut| Self { server, cut }).filter(|source| source.cut.version == VERSION);
        source.ok_or_else(|| {
            format!("the server is not of version {VERSION}. Take the backup with the server's own binary")
        })
    }

    /// Reads ranges in this order, each at its node. One request carries many of them.
    pub fn read(&self, ranges: impl IntoIterator<Item = (NodeId, Range)>) -> Reader<'_> {
        let mut reader = Reader { source: self, order: VecDeque::new(), nodes: BTreeMap::new() };
        for (node, range) in ranges {
            reader.order.push_back(node);
            reader.nodes.entry(node).or_default().0.push_back(range);
        }
        reader
    }
}

impl Drop for Source<'_> {
    fn drop(&mut self) {
        // Else they are closed when they are idle.
        let _ = self.server.api.post("/backup/end", &json!({"view": self.cut.view}));
    }
}

/// See [`Source::read`].
pub struct Reader<'a> {
    source: &'a Source<'a>,
    order: VecDeque<NodeId>,
    /// What is left of each node's ranges, and of its last answer.
    nodes: BTreeMap<NodeId, (VecDeque<Range>, Bytes)>,
}

impl Reader<'_> {
    /// `None` ends a range; the next call begins the next one.
    pub fn row(&mut self) -> Result<Option<Row>> {
        let Some(&node_id) = self.order.front() else { return Ok(None) };
        let (ranges, page) = self.nodes.entry(node_id).or_default();
        if page.is_empty() {
            let asked = Vec::from_iter(ranges.iter().take(limits::RANGES_MAX));
            let ranges = Packed::of(&postcard::to_allocvec(&asked).map_err(|e| e.to_string())?);
            let Source { server, cut } = self.source;
            *page = server.post("/backup/read", &Read { view: cut.view.clone(), node_id, ranges })?;
        }
        if page.first() == Some(&END) {
            page.advance(1);
            ranges.pop_front();
            self.order.pop_front();
            return Ok(None);
        }
        let row = Row::take(page)?;
        if page.is_empty() {
            ranges[0].from = [&row.key[..], &[0]].concat();
        }
        Ok(Some(row))
    }

    /// The last row of the next range.
    pub fn last(&mut self) -> Result<Option<Row>> {
        let mut last = None;
        while let Some(row) = self.row()? {
            last = Some(row);
        }
        Ok(last)
    }
}
