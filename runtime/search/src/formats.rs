//! The formats of the search index, for the golden files.

use super::entry::Document;
use super::index::IndexState;
use super::{Backlog, PurgeProgress, SearchRpc};
use wukong_net::formats::FormatVisitor;

/// Lists the types that are stored or sent to other nodes.
pub fn visit_formats(visitor: &mut impl FormatVisitor) {
    visitor.requests::<SearchRpc>("SearchRpc");
    visitor.response::<()>("Index");
    visitor.response::<PurgeProgress>("IndexPurge");
    visitor.response::<Backlog>("IndexBacklog");
    visitor.postcard::<Vec<Document>>("search/documents");
    visitor.json::<IndexState>("search/state");
}
