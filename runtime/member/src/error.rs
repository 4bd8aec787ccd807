//! The errors of becoming a member.

use wukong_api::bootstrap::ClusterJoinError;
use wukong_api::store::defaults::DefaultsChoice;
use wukong_dir::OpenError;

/// The reason why a node cannot start as a member of its cluster. The `Display` text gives the cause and the remedy.
#[derive(Debug, thiserror::Error)]
pub enum MemberError {
    /// The data directory could not be read or written.
    #[error(transparent)]
    Storage(#[from] OpenError),
    /// The node could not bootstrap or join its cluster.
    #[error("{0}")]
    Cluster(String),
    /// A running member has shown that this node must start again with these defaults.
    #[error("the cluster keeps other defaults than this node.")]
    OtherDefaults(Box<DefaultsChoice>),
}

impl MemberError {
    /// Creates the error for a port that cannot be served during the bootstrap.
    #[must_use]
    pub fn listen(error: std::io::Error) -> Self {
        Self::Cluster(format!("failed to listen during cluster bootstrap: {error}."))
    }
}

impl From<ClusterJoinError> for MemberError {
    fn from(error: ClusterJoinError) -> Self {
        Self::Cluster(error.to_string())
    }
}
