//! Connects retention and erasure to the database and the search index of a node.

pub use wukong_maintenance::retention::{Retention, RetentionOptions, Subject};

use futures_util::future::BoxFuture;
use std::sync::{Arc, Weak};
use wukong_api::error::Refusal;
use wukong_maintenance::retention::{NodeData, Residue};
use wukong_search::Search;
use wukong_storage::Storage;

/// The database and the search index of this node. The default value has neither.
#[derive(Default)]
pub struct StoredData {
    /// The database. The reference is weak, so that a shutdown can close the database.
    pub storage: Weak<Storage>,
    /// The search index, or `None` if search is disabled.
    pub search: Option<Arc<Search>>,
}

impl NodeData for StoredData {
    fn compact_database(&self) -> BoxFuture<'_, Result<[u64; 2], Refusal>> {
        Box::pin(async move {
            let completion = self.storage.upgrade().ok_or(Refusal::Busy)?.compact();
            let summary = completion.await.map_err(|_| Refusal::Busy)?.map_err(to_refusal)?;
            Ok([summary.bytes_before, summary.bytes_after])
        })
    }

    fn prune_index(&self, compact: bool) -> BoxFuture<'_, Result<(), Refusal>> {
        Box::pin(async move {
            let Some(search) = &self.search else { return Ok(()) };
            search.remove_deleted().await.map_err(to_refusal)?;
            if compact { search.compact().await.map_err(to_refusal) } else { Ok(()) }
        })
    }

    fn purge_indexes(&self, subject: Subject) -> BoxFuture<'_, Result<Residue, Refusal>> {
        Box::pin(async move {
            let Some(search) = &self.search else { return Ok(Residue::default()) };
            search.purge(subject).await.map_err(to_refusal)
        })
    }
}

fn to_refusal(error: impl ToString) -> Refusal {
    Refusal::Invalid(error.to_string().into())
}
