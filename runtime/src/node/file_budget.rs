//! Divides the process's file descriptor limit among client connections, the HTTP API, peers (other nodes), hooks and
//! the database.
//!
//! The sum of the shares never exceeds the limit, so a connection flood on one port cannot starve another port or the
//! database. For example, with a limit of 1,024 and one shard, the database gets 288 descriptors, the HTTP API gets
//! 117, and clients get 579. The remaining 40 are fixed overhead.

use wukong_api::limits;
use wukong_net::io_threads::FILES_PER_THREAD;

/// Descriptors for standard streams, locks, logs, the event queues of the main thread and the first HTTP thread, and
/// short-lived files.
const PROCESS_OVERHEAD: u64 = 32;
/// Descriptors per shard: two listeners, one extra connection per listener (accepted while the shard is at its limit),
/// event queues and the flight recording (the file that `--record` writes).
const SHARD_OVERHEAD: u64 = 8;
/// Descriptors for database files other than open SST files: log files, the manifest, and SST files that are being
/// written.
const DATABASE_OVERHEAD: u64 = 32;
/// Minimum and maximum number of open SST files. Within this range, SST files get up to a quarter of the descriptor
/// limit.
const SST_FILES_RANGE: (u64, u64) = (64, 2_048);
/// Minimum and maximum number of HTTP API connections. Within this range, the API gets up to an eighth of the
/// descriptor limit.
const API_CONNS_RANGE: (u64, u64) = (8, 1_024);
/// Minimum and maximum number of unauthenticated connections on the peer port. Within this range, these connections get
/// up to a sixteenth of the descriptor limit.
const UNAUTHENTICATED_RANGE: (u64, u64) = (8, 128);
/// Descriptors per peer. The link to a peer has five connections, and an old link may still be closing when the new one
/// opens, which makes 10. Node RPCs in both directions need the rest.
const FILES_PER_LINK: u64 = 10 + 2 * wukong_net::cluster::RPCS_PER_NODE_MAX as u64;
/// Minimum number of client connections for a shard to be useful.
const CLIENTS_PER_SHARD_MIN: u64 = 8;

/// The number of file descriptors that a node may use for each purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileBudget {
    /// Client connections on all shards, including connections that are closing.
    pub clients: usize,
    /// HTTP API connections, including connections that are closing.
    pub api: usize,
    /// Connections on the peer port that have not authenticated yet.
    pub unauthenticated: usize,
    /// Connections to and from peers, for links and node RPCs. This share is proportional to the number of peers.
    pub links: usize,
    /// Connections for hook calls to backends.
    pub hooks: usize,
    /// Open SST files of the database.
    pub sst_files: u64,
}

/// The open file limit is too low to run a node. The `Display` text includes the remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the open file limit is {limit}, but a node with this number of shards and peers needs at least {required}, plus \
     one per client. Raise the limit: `ulimit -n` in a shell, LimitNOFILE= in systemd, or --ulimit nofile= in Docker."
)]
pub struct FileLimitError {
    /// The number of file descriptors that are available to the node.
    pub limit: u64,
    /// The minimum number that the configured shards and peers need.
    pub required: u64,
}

impl FileBudget {
    /// Divides `limit` descriptors for a node with `shards` shards and `peers` other nodes.
    ///
    /// # Errors
    /// Fails if `limit` is below the sum of the minimum shares.
    pub fn new(limit: u64, shards: u8, peers: usize) -> Result<Self, FileLimitError> {
        let shards = u64::from(shards);
        let peers = peers as u64;
        let overhead = PROCESS_OVERHEAD + SHARD_OVERHEAD * shards + DATABASE_OVERHEAD + FILES_PER_LINK * peers;
        let unauthenticated = if peers > 0 { UNAUTHENTICATED_RANGE } else { (0, 0) };
        let required =
            overhead + SST_FILES_RANGE.0 + API_CONNS_RANGE.0 + unauthenticated.0 + CLIENTS_PER_SHARD_MIN * shards;
        if limit < required {
            return Err(FileLimitError { limit, required });
        }
        // The HTTP API, the SST files and the unauthenticated connections each get their minimum, plus at most a fixed
        // fraction of the spare descriptors. Clients get the rest.
        let spare = limit - required;
        let allocate =
            |(min, max): (u64, u64), divisor: u64| (limit / divisor).clamp(min, max).min(min + spare / divisor);
        let sst_files = allocate(SST_FILES_RANGE, 4);
        let api = allocate(API_CONNS_RANGE, 8);
        let unauthenticated = allocate(unauthenticated, 16);
        let clients = limit - overhead - sst_files - api - unauthenticated;
        let to_usize = |n: u64| usize::try_from(n).unwrap_or(usize::MAX);
        Ok(Self {
            clients: to_usize(clients).min(limits::CONNS_MAX),
            api: to_usize(api),
            unauthenticated: to_usize(unauthenticated),
            links: to_usize(FILES_PER_LINK * peers),
            hooks: 0,
            sst_files,
        })
    }

    /// Takes the descriptors for `count` additional listeners from the clients' share, but at most half of that share.
    ///
    /// Each listener needs two descriptors: its own, and one for a connection that is accepted while the shard is at
    /// its limit.
    #[must_use]
    pub fn with_listeners(self, count: usize) -> Self {
        Self { clients: self.clients - (2 * count).min(self.clients / 2), ..self }
    }

    /// Takes the descriptors for `count` additional HTTP, peer and webhook threads from the clients' share, but at
    /// most half of that share.
    #[must_use]
    pub fn with_io_threads(self, count: usize) -> Self {
        Self { clients: self.clients - (FILES_PER_THREAD * count).min(self.clients / 2), ..self }
    }

    /// Takes descriptors for the storage threads beyond two readers and two background jobs from the clients' share,
    /// but at most half of that share. A reader can keep an SST file open after RocksDB has evicted it from its cache,
    /// and a job needs an input and an output.
    #[must_use]
    pub fn with_storage_threads(self, readers: u8, background_jobs: u8) -> Self {
        let files = usize::from(readers.saturating_sub(2)) + 2 * usize::from(background_jobs.saturating_sub(2));
        Self { clients: self.clients - files.min(self.clients / 2), ..self }
    }

    /// Takes `requested` descriptors for plugins from the clients' share, but at most a quarter of that share.
    #[must_use]
    pub fn with_plugins(self, requested: usize) -> Self {
        Self { clients: self.clients - requested.min(self.clients / 4), ..self }
    }

    /// Takes `requested` descriptors for hook calls from the clients' share, but at most a quarter of that share.
    #[must_use]
    pub fn with_hooks(self, requested: usize) -> Self {
        let hooks = requested.min(self.clients / 4);
        Self { hooks, clients: self.clients - hooks, ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn budget_never_exceeds_file_limit() {
        for (shards, peers) in [(1, 0), (1, 2), (4, 2), (16, 0), (16, 6)] {
            let mut previous: Option<FileBudget> = None;
            for limit in 64..=1_000_000 {
                let budget = match FileBudget::new(limit, shards, peers) {
                    Ok(budget) => budget,
                    Err(error) => {
                        assert!(
                            previous.is_none() && error == FileLimitError { limit, ..error } && limit < error.required
                        );
                        continue;
                    }
                };
                let overhead = PROCESS_OVERHEAD + SHARD_OVERHEAD * u64::from(shards) + DATABASE_OVERHEAD;
                let FileBudget { clients, api, unauthenticated, links, hooks, sst_files } = budget.with_hooks(1_024);
                assert!(
                    overhead + sst_files + (clients + api + unauthenticated + links + hooks) as u64 <= limit,
                    "{limit}: {budget:?}"
                );
                assert!(sst_files >= SST_FILES_RANGE.0 && api as u64 >= API_CONNS_RANGE.0, "{limit}: {budget:?}");
                assert!(budget.clients as u64 >= CLIENTS_PER_SHARD_MIN * u64::from(shards), "{limit}: {budget:?}");
                assert_eq!(links, 24 * peers);
                assert!(unauthenticated >= if peers > 0 { 8 } else { 0 }, "{limit}: {budget:?}");
                if let Some(previous) = previous {
                    assert!(api >= previous.api && sst_files >= previous.sst_files, "{limit}");
                }
                previous = Some(budget);
            }
        }
    }

    #[test]
    fn budget_matches_expected_values_for_common_limits() {
        let budget = |limit| FileBudget::new(limit, 1, 0).unwrap();
        assert!(FileBudget::new(128, 1, 0).unwrap_err().to_string().contains("ulimit -n"));
        assert_eq!((budget(256).clients, budget(256).api, budget(256).sst_files), (99, 21, 64));
        assert_eq!((budget(1_024).clients, budget(1_024).api, budget(1_024).sst_files), (579, 117, 256));
        assert_eq!(budget(65_536).clients, 65_536 - 72 - 1_024 - 2_048);
        assert_eq!(budget(u64::MAX).clients, limits::CONNS_MAX);
    }
}
