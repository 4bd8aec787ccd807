//! The errors of starting a node.

use super::file_budget::FileLimitError;
use std::io;
use std::net::SocketAddr;
use wukong_api::error::BootError;
use wukong_api::ids::NodeId;
use wukong_api::store::defaults::DefaultsChoice;
use wukong_http::auth::SessionError;
use wukong_member::MemberError;
use wukong_net::tls::TlsError;
use wukong_services::monitor::MonitorError;
use wukong_storage::OpenError;

/// The reason why a node failed to start. The `Display` text gives the cause and the remedy.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The open file limit is too low.
    #[error(transparent)]
    Files(FileLimitError),
    /// The clients for webhooks and other backend calls could not be set up.
    #[error(transparent)]
    Webhooks(wukong_hooks::webhook::SetupError),
    /// A setting or a key file of JWT login is invalid.
    #[error(transparent)]
    Jwt(wukong_http::jwt::JwtSetupError),
    /// A certificate, key or CA file could not be loaded.
    #[error(transparent)]
    Tls(TlsError),
    /// The data directory or the database could not be opened.
    #[error(transparent)]
    Storage(#[from] OpenError),
    /// The data directory or the database of a cluster node could not be opened, and may be lost.
    #[error(
        "{error} If this node is a member of a cluster and its data cannot be recovered, start it with an empty data \
         directory and run `wukongim cluster replace {node}` against another node."
    )]
    MemberStorage {
        /// The cause.
        error: Box<OpenError>,
        /// The ID of this node.
        node: NodeId,
    },
    /// The node could not bootstrap or join its cluster.
    #[error("{0}")]
    Cluster(String),
    /// A running member has shown that this node must start again with these defaults.
    #[error("the cluster keeps other defaults than this node.")]
    OtherDefaults(Box<DefaultsChoice>),
    /// JWT login is enabled, and the HTTP API would listen on this address without a secret.
    #[error(
        "httpAddr is {0}, but managerToken is not set, so anyone who can reach the HTTP API could bypass JWT login. \
         Set managerToken, or use a loopback address. If only your backend can reach this address, set \
         allowUnauthenticatedApi: true."
    )]
    UnauthenticatedApi(SocketAddr),
    /// A listen address could not be bound.
    #[error("cannot listen on {addr} for {purpose}: {error}. {}", listen_remedy(error, option))]
    Listen {
        /// The purpose of the port, such as "the HTTP API".
        purpose: &'static str,
        /// The flag that sets the address, such as `--http-addr`.
        option: &'static str,
        /// The configured address.
        addr: SocketAddr,
        /// The error from the operating system.
        error: io::Error,
    },
    /// A shard's state machine rejected its configuration.
    #[error("{0}.")]
    Boot(BootError),
    /// The plugin host could not be set up.
    #[error(transparent)]
    Plugins(wukong_hooks::plugins::PluginError),
    /// A data directory that was restored from a backup cannot be used.
    #[error(transparent)]
    Restore(wukong_backup::Error),
    /// Monitoring could not be set up.
    #[error(transparent)]
    Monitor(MonitorError),
    /// The web console could not load its state.
    #[error(transparent)]
    Console(SessionError),
    /// The flight recording could not be created.
    #[error("failed to write the flight recording: {0}. Set --record to a writable directory, or omit it.")]
    Recorder(io::Error),
    /// A thread or its runtime could not be started.
    #[error("failed to start a thread: {0}. Raise this user's thread limit (`ulimit -u`).")]
    Threads(io::Error),
    /// The operating system's random number generator failed.
    #[error("failed to get random numbers from the operating system: {0}.")]
    Entropy(getrandom::Error),
}

impl StartError {
    /// Adds the procedure for a lost disk if the data of the cluster node `member` is unreadable. `member` is `None`
    /// for a standalone node.
    pub(super) fn with_replace_remedy(self, member: Option<NodeId>) -> Self {
        use OpenError::{BadFile, Corrupt, Io, Rocks};
        match (self, member) {
            (Self::Storage(error @ (Io { .. } | BadFile { .. } | Corrupt { .. } | Rocks { .. })), Some(node)) => {
                Self::MemberStorage { error: Box::new(error), node }
            }
            (error, _) => error,
        }
    }
}

impl From<MemberError> for StartError {
    fn from(error: MemberError) -> Self {
        match error {
            MemberError::Storage(error) => Self::Storage(error),
            MemberError::Cluster(message) => Self::Cluster(message),
            MemberError::OtherDefaults(defaults) => Self::OtherDefaults(defaults),
        }
    }
}

fn listen_remedy(error: &io::Error, option: &str) -> String {
    match error.kind() {
        io::ErrorKind::AddrInUse => {
            format!(
                "Another program uses this port (see `ss -ltnp`). Stop it, or choose another address with {option}."
            )
        }
        io::ErrorKind::PermissionDenied => {
            format!("Ports below 1024 require privileges. Choose a higher port with {option}.")
        }
        io::ErrorKind::AddrNotAvailable => {
            format!("This host has no such address. Choose another with {option}; 0.0.0.0 means all interfaces.")
        }
        _ => format!("Choose another address with {option}."),
    }
}
