//! The data of a node that retention reaches without the shards: the files of the database and the search index.

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use wukong_api::error::Refusal;
use wukong_api::ids::ChannelKey;
use wukong_proto::Text;

/// A channel or a user that is being erased.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Subject {
    /// A channel, in stored form.
    Channel(ChannelKey),
    /// A user. This covers the messages that the user sent or that are addressed to the user alone, and all messages of
    /// the channels whose id contains the uid, such as person channels.
    User(Text),
}

/// The data of a [`Subject`] that remains in the indexes after a purge.
#[derive(Clone, Debug, Default)]
pub struct Residue {
    /// The number of index entries, summed over all nodes that were checked. Each node has one entry per message.
    pub entries: u64,
    /// The nodes whose index could not be checked, for example because the node is down. Such a node removes the
    /// entries in its next retention pass.
    pub unchecked_nodes: Vec<u16>,
}

/// The database files and the search index of a node. Without an index, the methods for it succeed at once.
pub trait NodeData: Send + Sync {
    /// Rewrites the database files without their removed rows. Returns their size in bytes before and afterwards.
    fn compact_database(&self) -> BoxFuture<'_, Result<[u64; 2], Refusal>>;

    /// Removes deleted messages from this node's search index. If `compact` is `true`, also rewrites the index file, so
    /// that the file no longer contains the text of those messages.
    fn prune_index(&self, compact: bool) -> BoxFuture<'_, Result<(), Refusal>>;

    /// Removes the deleted messages of `subject` from the search indexes of all nodes.
    fn purge_indexes(&self, subject: Subject) -> BoxFuture<'_, Result<Residue, Refusal>>;
}
