//! Who may have how many files open. Every connection is one, and so is every table of the database.
//!
//! The parts never add up to more than the process may open, so that no crowd at one of the ports takes the last file from
//! another port or from the database. With a limit of 1,024 and one shard, for instance, the database gets 288, the HTTP API
//! 117 and clients 579.

use std::fmt;
use wukong_api::limits;

/// Standard streams, locks, logs, the event queues of the process and of the HTTP API, what is open for a moment.
const PROCESS_OVERHEAD: u64 = 32;
/// Of a shard: two listeners with the connection that each is about to close, its event queues, its flight recording.
const SHARD_OVERHEAD: u64 = 8;
/// Of the database beside its tables: logs, the manifest, tables that are being written.
const DATABASE_OVERHEAD: u64 = 32;
/// Tables that the database keeps open: at least, and as far as a quarter of the limit allows.
const SST_FILES_RANGE: (u64, u64) = (64, 2_048);
/// Connections of the HTTP API, as far as an eighth allows.
const API_CONNS_RANGE: (u64, u64) = (8, 1_024);
/// Connections of the peers' port that have not proved anything, as far as a sixteenth allows.
const UNAUTHENTICATED_RANGE: (u64, u64) = (8, 128);
/// Streams of the link to a node, each on a connection of its own: those that end and those that begin; and enquiries each way.
const FILES_PER_LINK: u64 = 8 + 2 * wukong_net::cluster::RPCS_PER_NODE_MAX as u64;
/// Below this a shard is of no use.
const CLIENTS_PER_SHARD_MIN: u64 = 8;

/// Files that a node may have open, by what they are for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileBudget {
    /// Connections of clients, those that are being closed included; of the whole node.
    pub clients: usize,
    /// Connections of the HTTP API, those that are being closed included.
    pub api: usize,
    /// Connections at the peers' port that are no links yet.
    pub unauthenticated: usize,
    /// Connections of links. One node more or less changes it.
    pub links: usize,
    /// Connections to back ends.
    pub hooks: usize,
    /// Tables of the database.
    pub sst_files: u64,
}

/// A process that may open so few files cannot be a node. `Display` gives the remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileLimitError {
    pub limit: u64,
    pub required: u64,
}

impl fmt::Display for FileLimitError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "this process may open {} files, and a node with these shards and peers needs {} at the very least, thousands for \
             thousands of clients. Raise the limit: ulimit -n, LimitNOFILE= in a systemd unit, --ulimit nofile= for a container.",
            self.limit, self.required
        )
    }
}

impl FileBudget {
    /// Divides `limit` among the parts of a node with so many shards and other nodes.
    ///
    /// # Errors
    /// The least that each part needs is more.
    pub fn new(limit: u64, shards: u8, peers: usize) -> Result<Self, FileLimitError> {
        let (shards, peers) = (u64::from(shards), peers as u64);
        let overhead = PROCESS_OVERHEAD + SHARD_OVERHEAD * shards + DATABASE_OVERHEAD + FILES_PER_LINK * peers;
        let unauthenticated = if peers > 0 { UNAUTHENTICATED_RANGE } else { (0, 0) };
        let required =
            overhead + SST_FILES_RANGE.0 + API_CONNS_RANGE.0 + unauthenticated.0 + CLIENTS_PER_SHARD_MIN * shards;
        if limit < required {
            return Err(FileLimitError { limit, required });
        }
        // Beyond the least of all others each gets its part of what is left; clients get the rest.
        let spare = limit - required;
        let allocate =
            |(min, max): (u64, u64), divisor: u64| (limit / divisor).clamp(min, max).min(min + spare / divisor);
        let (sst_files, api, unauthenticated) =
            (allocate(SST_FILES_RANGE, 4), allocate(API_CONNS_RANGE, 8), allocate(unauthenticated, 16));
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

    /// Leaves so many more listeners their files, each with the connection that it is about to close.
    #[must_use]
    pub fn with_listeners(self, count: usize) -> Self {
        Self { clients: self.clients - (2 * count).min(self.clients / 2), ..self }
    }

    /// Leaves plugins what they can use, as far as a quarter of the clients' part allows.
    #[must_use]
    pub fn with_plugins(self, requested: usize) -> Self {
        Self { clients: self.clients - requested.min(self.clients / 4), ..self }
    }

    /// Gives calls to back ends what they can use, as far as a quarter of the clients' part allows.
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
                assert_eq!(links, 22 * peers);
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
