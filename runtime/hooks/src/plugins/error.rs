//! The error type of the plugin host.

use super::conn::CallError;
use std::io;
use std::path::PathBuf;
use wukong_api::error::Refusal;
use wukong_net::shards::refusal_text;
use wukong_storage::OpenError;

pub(super) type Result<T, E = PluginError> = std::result::Result<T, E>;

/// The failure of a management operation or of a plugin's request. The message gives the cause and the remedy.
#[derive(Debug, thiserror::Error)]
pub enum PluginError {
    /// An argument is invalid, or the request is not allowed in the current state. Nothing was changed.
    #[error("{0}")]
    Invalid(String),
    /// A size or a count is above its limit. Nothing was changed.
    #[error("{0}")]
    Limit(String),
    /// The plugin is not installed on this node.
    #[error("no plugin with this number has started on this node: GET /plugins lists the installed plugins")]
    UnknownPlugin,
    /// The stream was never opened on this connection, or is closed.
    #[error("no stream with this streamNo is open")]
    StreamNotOpen,
    /// A plugin's request is not valid protobuf.
    #[error(transparent)]
    Decode(#[from] prost::DecodeError),
    /// A shard rejected a plugin's request.
    #[error("{}", refusal_text(.0.clone()))]
    Refused(Refusal),
    /// The slot of the channel with this ID has no leader.
    #[error("channel {0} currently has no leader: try again")]
    NoLeader(String),
    /// A call to a plugin failed.
    #[error(transparent)]
    Call(#[from] CallError),
    /// A configuration was stored, but sending it to the running plugin failed.
    #[error("the config is stored, but {0}")]
    ConfigRejected(CallError),
    /// A call to another node failed. Contains the message, which names the node.
    #[error("{0}")]
    RemoteNode(String),
    /// Too few nodes are connected.
    #[error("no majority of the nodes responded")]
    NoMajority,
    /// The members of the cluster have changed, and these nodes have not responded since then.
    #[error("the members of the cluster have changed, so nodes {0:?} must respond once, or be replaced or removed")]
    MembersChanged(Vec<u16>),
    /// A change was not made, because the state of the other nodes could not be fetched.
    #[error("nothing was changed: {0}. Check `wukongim cluster status` and try again")]
    NotChanged(Box<Self>),
    /// A change was made on this node, but not all connected nodes have confirmed it.
    #[error("the change is stored on this node and will be replicated when the other nodes are reachable: {0}")]
    NotReplicated(Box<Self>),
    /// The file `PLUGINS`, which holds the plugin records, is corrupt or has an unsupported format. Contains the path
    /// and the cause.
    #[error(
        "{0} cannot be used: {1}. Restore it from a backup. Alternatively, remove it, then configure the plugins and \
         bind their bots again; this does not lose any messages."
    )]
    BadRecords(PathBuf, String),
    /// The file `PLUGINS` cannot be read or written.
    #[error(transparent)]
    Storage(#[from] OpenError),
    /// The plugin records cannot be encoded.
    #[error(transparent)]
    Encode(#[from] serde_json::Error),
    /// A plugin's executable cannot be removed. Contains the path and the cause.
    #[error("cannot remove {0}: {1}. Remove the file manually and try again")]
    Remove(PathBuf, io::Error),
    /// The server is shutting down.
    #[error("the server is stopping")]
    Stopping,
}
