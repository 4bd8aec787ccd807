//! The list of console sessions that were signed out.
//!
//! Each node stores its own list, and each session names its *voters*: the stores that the cluster had at the login. A
//! sign-out succeeds when a majority of the voters has stored it, and a session is valid only if a majority confirms
//! that it is not revoked. These two majorities have a store in common, however the members change. A sign-out
//! therefore also applies at a node that was down or has joined later. A node that has lost its list confirms no
//! session that is older than its new list.

use super::limits::REVOKED_SESSIONS_MAX;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use tokio::task::{JoinError, JoinSet};
use wukong_api::ids::NodeId;
use wukong_api::store::topology::Topology;
use wukong_net::cluster::Cluster;
use wukong_net::rpc::Rpc;
use wukong_storage::{OpenError, file};
use wukong_util::clock::wall_ms;
use wukong_util::sync::lock;

/// The name of the state file in the data directory.
const FILE: &str = "CONSOLE";

/// The reason why a console session could not be started or signed out.
#[derive(Debug, thiserror::Error)]
pub enum SessionError {
    /// The operating system's random number generator failed.
    #[error("failed to get random bytes from the operating system: {0}")]
    Entropy(getrandom::Error),
    /// The session token could not be signed.
    #[error("failed to sign the session token: {0}")]
    Signing(#[from] jsonwebtoken::errors::Error),
    /// The list of sign-outs could not be read or written.
    #[error(transparent)]
    File(#[from] OpenError),
    /// The list of sign-outs is not valid JSON.
    #[error(transparent)]
    Malformed(#[from] serde_json::Error),
    /// The task that writes the list was canceled.
    #[error(transparent)]
    Canceled(#[from] JoinError),
    /// Too few nodes stored a sign-out.
    #[error(
        "the sign-out is stored on {stored} of the required {majority} nodes, so other nodes may still accept the \
         session; sign out again when they are reachable, or change the password"
    )]
    NoMajority {
        /// The number of nodes that stored the sign-out.
        stored: usize,
        /// The number of nodes that must store it.
        majority: usize,
    },
}

/// The claims of a session token (RFC 7519) that identify the session.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SessionId {
    /// The name of the account.
    pub username: String,
    /// The time of the login in Unix seconds.
    pub iat: u64,
    /// The time of the login in Unix milliseconds. 0 in the tokens of older versions.
    #[serde(default)]
    pub iat_ms: u64,
    /// A unique random string.
    pub jti: String,
    /// The worker ids of the session's voters. Empty means the stores of the bootstrap, as in the tokens of standalone
    /// nodes and of older versions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub voters: Vec<u16>,
}

impl SessionId {
    /// Creates the ID of a session that starts now. `cluster` is `None` on a standalone node.
    ///
    /// # Errors
    /// Fails if the operating system provides no random numbers.
    pub fn new(username: &str, cluster: Option<&Arc<Cluster>>) -> Result<Self, SessionError> {
        let (iat_ms, topology) = (wall_ms(), cluster.map(|cluster| cluster.topology()));
        let voters = topology.iter().flat_map(|topology| topology.counted_nodes()).map(|r| r.worker_id).collect();
        Ok(Self { username: username.to_owned(), iat: iat_ms / 1_000, iat_ms, jti: random_token()?, voters })
    }
}

/// The nodes that decide on one session.
#[derive(Debug, PartialEq, Eq)]
struct Quorum {
    /// The nodes of the session's voters, without those whose store is retired.
    nodes: Vec<NodeId>,
    /// The size of a majority of all voters.
    majority: usize,
}

impl Quorum {
    fn new(topology: &Topology, voters: &[u16]) -> Self {
        // The worker id of a bootstrap store is its node id.
        let bootstrap = Vec::from_iter(topology.bootstrap_members.iter().map(|member| member.node.0));
        let voters = if voters.is_empty() { &bootstrap[..] } else { voters };
        let admitted = topology.admitted_nodes().filter(|record| voters.contains(&record.worker_id));
        Self { nodes: admitted.map(|record| record.replica.node).collect(), majority: voters.len() / 2 + 1 }
    }

    /// Returns `true` if too few voters are left to ever confirm the session.
    const fn is_lost(&self) -> bool {
        self.nodes.len() < self.majority
    }

    /// Returns the number of voters whose response satisfies `filter`.
    fn count(&self, responses: &Responses, filter: impl Fn(SessionState) -> bool) -> usize {
        self.nodes.iter().filter(|node| responses.get(*node).copied().is_some_and(&filter)).count()
    }
}

/// The state of a session at each node that has responded.
type Responses = BTreeMap<NodeId, SessionState>;

/// The node RPCs about console sessions. The response to each is a [`SessionState`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum SessionRpc {
    /// Requests the state of a session.
    CheckSession(SessionId),
    /// Revokes a session durably.
    RevokeSession(SessionId),
}

impl Rpc for SessionRpc {}

/// The state of a session, according to one node or to a majority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionState {
    /// The session was not signed out.
    Active,
    /// The session was signed out.
    Revoked,
    /// The session is older than the list, so its sign-out may have been lost.
    Unknown,
}

/// The content of [`FILE`].
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct StoredState {
    /// The generated signing secret, which a standalone node uses unless `jwt.secret` is set.
    secret: String,
    /// The revoked sessions by account name, each as `(iat, jti)`. The sets are limited in size. Each account has its
    /// own set, so that one account cannot evict the entries of another.
    ended: BTreeMap<String, BTreeSet<(u64, String)>>,
    /// The time at which the list was created, in Unix milliseconds. 0 in the files of older versions.
    #[serde(default)]
    since_ms: u64,
}

/// The revoked sessions that one node knows.
pub struct Revocations {
    dir: PathBuf,
    stored: Mutex<StoredState>,
    /// Serializes writes to the file. This is a separate lock, so that a check never waits for the disk.
    write_lock: Mutex<()>,
}

fn random_token() -> Result<String, SessionError> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).map_err(SessionError::Entropy)?;
    Ok(BASE64.encode(bytes))
}

fn read_state(dir: &Path) -> Result<Option<StoredState>, SessionError> {
    let text = file::read_checksummed(&dir.join(FILE))?;
    Ok(text.map(|text| serde_json::from_str(&text)).transpose()?)
}

fn write_state(dir: &Path, stored: &StoredState) -> Result<(), SessionError> {
    let text = file::append_checksum(&format!("{}\n", serde_json::json!(stored)));
    Ok(file::write_atomic(dir, FILE, text.as_bytes())?)
}

impl Revocations {
    /// Loads the list from `dir`. If the file is missing or unreadable, creates a new list.
    ///
    /// # Errors
    /// Fails if the new list cannot be stored.
    pub fn open(dir: &Path) -> Result<Arc<Self>, SessionError> {
        let loaded = read_state(dir).unwrap_or_else(|error| {
            tracing::warn!(%error, "replacing the unreadable list of console sign-outs; sessions may end");
            None
        });
        let stored = match loaded {
            Some(stored) => stored,
            None => {
                let new = StoredState { secret: random_token()?, ended: BTreeMap::new(), since_ms: wall_ms() };
                write_state(dir, &new)?;
                new
            }
        };
        Ok(Arc::new(Self { dir: dir.to_owned(), stored: Mutex::new(stored), write_lock: Mutex::default() }))
    }

    /// Returns the random secret that was generated with the list.
    #[must_use]
    pub fn generated_secret(&self) -> String {
        lock(&self.stored).secret.clone()
    }

    /// Returns the state of a session according to this node alone.
    #[must_use]
    pub fn local_state(&self, session: &SessionId) -> SessionState {
        let (id, mut stored) = ((session.iat, session.jti.clone()), lock(&self.stored));
        // If the list was created while the clock was ahead, new sessions must work after the clock is corrected.
        stored.since_ms = stored.since_ms.min(wall_ms());
        // A full set may have dropped older entries, so all sessions older than its first entry count as revoked.
        let is_revoked = stored.ended.get(&session.username).is_some_and(|revoked| {
            revoked.contains(&id) || (revoked.len() >= REVOKED_SESSIONS_MAX && Some(&id) < revoked.first())
        });
        match is_revoked {
            true => SessionState::Revoked,
            false if session.iat_ms < stored.since_ms => SessionState::Unknown,
            false => SessionState::Active,
        }
    }

    /// Adds a session to the list and writes the file. Blocks on disk I/O.
    fn store(&self, session: SessionId) -> Result<SessionState, SessionError> {
        let _write_guard = lock(&self.write_lock);
        let mut stored = lock(&self.stored);
        let revoked = stored.ended.entry(session.username).or_default();
        revoked.insert((session.iat, session.jti));
        if revoked.len() > REVOKED_SESSIONS_MAX {
            revoked.pop_first();
        }
        let copy = stored.clone();
        drop(stored);
        write_state(&self.dir, &copy).map(|()| SessionState::Revoked)
    }

    /// Executes a request on this node.
    ///
    /// # Errors
    /// Fails if a revocation cannot be stored.
    pub async fn handle(self: Arc<Self>, request: SessionRpc) -> Result<SessionState, SessionError> {
        match request {
            SessionRpc::CheckSession(session) => Ok(self.local_state(&session)),
            SessionRpc::RevokeSession(session) => tokio::task::spawn_blocking(move || self.store(session)).await?,
        }
    }

    /// Sends `request` to all linked nodes. Returns their pending responses.
    fn call_others(cluster: &Arc<Cluster>, request: &SessionRpc) -> JoinSet<Option<(NodeId, SessionState)>> {
        let mut calls = JoinSet::new();
        for link in cluster.links() {
            let (cluster, request) = (cluster.clone(), request.clone());
            calls.spawn(async move { cluster.call(link.node, &request).await.ok().map(|state| (link.node, state)) });
        }
        calls
    }

    /// Returns the state of a session according to a majority of its voters, or `None` if no majority responds. Does
    /// not wait for the other nodes once a majority has confirmed the session.
    pub async fn check(&self, cluster: Option<&Arc<Cluster>>, session: &SessionId) -> Option<SessionState> {
        let Some(cluster) = cluster else { return Some(self.local_state(session)) };
        let quorum = Quorum::new(&cluster.topology(), &session.voters);
        if quorum.is_lost() {
            return Some(SessionState::Unknown);
        }
        let mut calls = Self::call_others(cluster, &SessionRpc::CheckSession(session.clone()));
        let mut responses = Responses::from([(cluster.node(), self.local_state(session))]);
        loop {
            if responses.values().any(|state| *state == SessionState::Revoked) {
                return Some(SessionState::Revoked);
            }
            if quorum.count(&responses, |state| state == SessionState::Active) >= quorum.majority {
                return Some(SessionState::Active);
            }
            match calls.join_next().await {
                Some(response) => responses.extend(response.ok().flatten()),
                None => {
                    return (quorum.count(&responses, |_| true) >= quorum.majority).then_some(SessionState::Unknown);
                }
            }
        }
    }

    /// Revokes a session on all nodes that respond.
    ///
    /// # Errors
    /// Fails unless a majority of the session's voters has stored the revocation.
    pub async fn revoke(
        self: Arc<Self>,
        cluster: Option<&Arc<Cluster>>,
        session: SessionId,
    ) -> Result<(), SessionError> {
        let request = SessionRpc::RevokeSession(session.clone());
        let Some(cluster) = cluster else { return self.handle(request).await.map(drop) };
        let calls = Self::call_others(cluster, &request);
        let local = self.handle(request).await;
        let mut responses = Responses::from_iter(calls.join_all().await.into_iter().flatten());
        responses.extend(local.as_ref().ok().map(|state| (cluster.node(), *state)));
        // The topology is read last, so that the response of a store that has just replaced a voter does not count.
        let quorum = Quorum::new(&cluster.topology(), &session.voters);
        let (stored, majority) = (quorum.count(&responses, |_| true), quorum.majority);
        if stored >= majority {
            return Ok(());
        }
        Err(local.err().unwrap_or(SessionError::NoMajority { stored, majority }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wukong_api::ids::StoreId;
    use wukong_api::store::rows::Replica;
    use wukong_api::store::topology::NodeState;

    fn five_nodes() -> Topology {
        let member = |node: u16| (Replica { node: NodeId(node), store: StoreId(node.into()) }, String::new());
        Topology::bootstrap(&[1, 2, 3, 4, 5].map(member), 1, 3)
    }

    #[test]
    fn majority_of_a_session_does_not_shrink_with_the_cluster() {
        // Nodes 3, 4 and 5 may have stored a sign-out, so nodes 1 and 2 must not confirm the session alone.
        let mut topology = five_nodes();
        topology.nodes.truncate(3);
        let quorum = Quorum::new(&topology, &[]);
        assert_eq!(quorum, Quorum { nodes: [1, 2, 3].map(NodeId).to_vec(), majority: 3 });
        assert!(!quorum.is_lost());
        topology.nodes[2].state = NodeState::AwaitingStore;
        assert!(Quorum::new(&topology, &[]).is_lost());
    }

    #[test]
    fn stores_that_joined_after_the_login_do_not_count() {
        let mut topology = five_nodes();
        topology.nodes[2].worker_id = 1_023;
        let responses = Responses::from_iter([1, 3, 4, 5].map(|node| (NodeId(node), SessionState::Active)));
        assert_eq!(Quorum::new(&topology, &[1, 2, 3]).count(&responses, |_| true), 1);
    }
}
