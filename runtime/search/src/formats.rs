//! The formats of the search index, for the golden files.

use crate::entry::Document;
use crate::index::IndexState;
use crate::{Backlog, PurgeProgress, SearchRpc};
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
