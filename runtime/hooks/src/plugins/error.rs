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
    /// A change was not made, because the slot with the shared state is unavailable. Contains the cause.
    #[error("nothing was changed: {0}. Check `wukongim cluster status` and try again")]
    NotChanged(String),
    /// A change is committed, but a node has not confirmed that it uses it. Contains the cause.
    #[error("the change is stored, but a node will apply it only later: {0}")]
    NotApplied(String),
    /// The row of the shared state with this key has an unsupported format.
    #[error("the stored plugin setting {0} is unreadable. Use the version of the other nodes")]
    BadRow(String),
    /// The file `PLUGINS`, which holds the plugin records, is corrupt or has an unsupported format. Contains the path
    /// and the cause.
    #[error(
        "{0} cannot be used: {1}. Restore it from a backup. Alternatively, remove it. The server then reads the \
         configurations and bots from its database; this does not lose any messages."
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
