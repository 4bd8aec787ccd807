//! Who may have how many files open. Every connection is one, and so is every table of the database.
//!
//! The parts never add up to more than the process may open, so that no crowd at one of the ports takes the last file from
//! another port or from the database. With a limit of 1,024 and one shard, for instance, the database gets 288, the HTTP API
//! 117 and clients 579.

use std::fmt;
use wukong_api::limits;

/// Standard streams, locks, logs, the event queues of the process and of the HTTP API, what is open for a moment.
const OWN: u64 = 32;
/// Of a shard: two listeners with the connection that each is about to close, its event queues, its flight recording.
const OWN_OF_SHARD: u64 = 8;
/// Of the database beside its tables: logs, the manifest, tables that are being written.
const DATABASE_OWN: u64 = 32;
/// Tables that the database keeps open: at least, and as far as a quarter of the limit allows.
const TABLES: (u64, u64) = (64, 2_048);
/// Connections of the HTTP API, as far as an eighth allows.
const API: (u64, u64) = (8, 1_024);
/// Connections of the peers' port that have not proved anything, as far as a sixteenth allows.
const STRANGERS: (u64, u64) = (8, 128);
/// Streams of the link to a node, each on a connection of its own: those that end and those that begin; and enquiries each way.
const LINK: u64 = 8 + 2 * wukong_net::cluster::ENQUIRIES_MAX as u64;
/// Below this a shard is of no use.
const CLIENTS_MIN: u64 = 8;

/// Files that a node may have open, by what they are for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileBudget {
    /// Connections of clients, those that are being closed included; of the whole node.
    pub clients: usize,
    /// Connections of the HTTP API, those that are being closed included.
    pub api: usize,
    /// Connections at the peers' port that are no links yet.
    pub strangers: usize,
    /// Connections of links. One node more or less changes it.
    pub links: usize,
    /// Connections to back ends.
    pub hooks: usize,
    /// Tables of the database.
    pub tables: u64,
}

/// A process that may open so few files cannot be a node. `Display` gives the remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooFewFiles {
    pub limit: u64,
    pub least: u64,
}

impl fmt::Display for TooFewFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "this process may open {} files, and a node with these shards and peers needs {} at the very least, thousands for \
             thousands of clients. Raise the limit: ulimit -n, LimitNOFILE= in a systemd unit, --ulimit nofile= for a container.",
            self.limit, self.least
        )
    }
}

impl FileBudget {
    /// Divides `limit` among the parts of a node with so many shards and other nodes.
    ///
    /// # Errors
    /// The least that each part needs is more.
    pub fn new(limit: u64, shards: u8, peers: usize) -> Result<Self, TooFewFiles> {
        let (shards, peers) = (u64::from(shards), peers as u64);
        let own = OWN + OWN_OF_SHARD * shards + DATABASE_OWN + LINK * peers;
        let strangers = if peers > 0 { STRANGERS } else { (0, 0) };
        let least = own + TABLES.0 + API.0 + strangers.0 + CLIENTS_MIN * shards;
        if limit < least {
            return Err(TooFewFiles { limit, least });
        }
        // Beyond the least of all others each gets its part of what is left; clients get the rest.
        let spare = limit - least;
        let part = |(min, max): (u64, u64), of: u64| (limit / of).clamp(min, max).min(min + spare / of);
        let (tables, api, strangers) = (part(TABLES, 4), part(API, 8), part(strangers, 16));
        let clients = limit - own - tables - api - strangers;
        let count = |n: u64| usize::try_from(n).unwrap_or(usize::MAX);
        Ok(Self {
            clients: count(clients).min(limits::CONNS_MAX),
            api: count(api),
            strangers: count(strangers),
            links: count(LINK * peers),
            hooks: 0,
            tables,
        })
    }

    /// Leaves so many more listeners their files, each with the connection that it is about to close.
    #[must_use]
    pub fn with_listeners(self, count: usize) -> Self {
        Self { clients: self.clients - (2 * count).min(self.clients / 2), ..self }
    }

    /// Leaves plugins what they can use, as far as a quarter of the clients' part allows.
    #[must_use]
    pub fn with_plugins(self, wanted: usize) -> Self {
        Self { clients: self.clients - wanted.min(self.clients / 4), ..self }
    }

    /// Gives calls to back ends what they can use, as far as a quarter of the clients' part allows.
    #[must_use]
    pub fn with_hooks(self, wanted: usize) -> Self {
        let hooks = wanted.min(self.clients / 4);
        Self { hooks, clients: self.clients - hooks, ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parts_never_add_up_to_more_than_the_limit() {
        for (shards, peers) in [(1, 0), (1, 2), (4, 2), (16, 0), (16, 6)] {
            let mut before: Option<FileBudget> = None;
            for limit in 64..=1_000_000 {
                let files = match FileBudget::new(limit, shards, peers) {
                    Ok(files) => files,
                    Err(few) => {
                        assert!(before.is_none() && few == TooFewFiles { limit, ..few } && limit < few.least);
                        continue;
                    }
                };
                let own = OWN + OWN_OF_SHARD * u64::from(shards) + DATABASE_OWN;
                let FileBudget { clients, api, strangers, links, hooks, tables } = files.with_hooks(1_024);
                assert!(
                    own + tables + (clients + api + strangers + links + hooks) as u64 <= limit,
                    "{limit}: {files:?}"
                );
                assert!(tables >= TABLES.0 && api as u64 >= API.0, "{limit}: {files:?}");
                assert!(files.clients as u64 >= CLIENTS_MIN * u64::from(shards), "{limit}: {files:?}");
                assert_eq!(links, 22 * peers);
                assert!(strangers >= if peers > 0 { 8 } else { 0 }, "{limit}: {files:?}");
                if let Some(before) = before {
                    assert!(api >= before.api && tables >= before.tables, "{limit}");
                }
                before = Some(files);
            }
        }
    }

    #[test]
    fn usual_limits() {
        let of = |limit| FileBudget::new(limit, 1, 0).unwrap();
        assert!(FileBudget::new(128, 1, 0).unwrap_err().to_string().contains("ulimit -n"));
        assert_eq!((of(256).clients, of(256).api, of(256).tables), (99, 21, 64));
        assert_eq!((of(1_024).clients, of(1_024).api, of(1_024).tables), (579, 117, 256));
        assert_eq!(of(65_536).clients, 65_536 - 72 - 1_024 - 2_048);
        assert_eq!(of(u64::MAX).clients, limits::CONNS_MAX);
    }
}
