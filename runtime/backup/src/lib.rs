//! Creates, verifies and restores backups (docs/operations/backup.md).
//!
//! During a backup, the server does little work: each node opens a snapshot of its database and serves key ranges from
//! it (`snapshots`). Writes pause until all nodes have opened their snapshots (`cluster_snapshot`).
//!
//! The `wukongim backup`, `restore` and `verify` commands do the remaining work in their own process. The exception is
//! `adopt`, which runs in the server when it first starts on a restored directory. Data flows through the modules in
//! this order:
//!
//! ```text
//! backup    source ─► replicas, quorum (picks the replicas) ─► slot_rows, packs ─► repository ─► directory or S3
//! recovery  the same from stopped nodes; `recovery` also completes the slots that have lost their quorum
//! restore   repository ─► expand (rebuilds the indexes) ─► restore ─► adopt, seq_skip
//! salvage   repository ─► salvage (replaces the catalogs of slots that lost data) ─► restore
//! verify    repository ─► expand ─► verify
//! ```

mod adopt;
mod cluster_snapshot;
mod corrupt_replica;
mod create;
mod error;
mod expand;
mod formats;
mod generations;
mod limits;
mod lossy;
mod markers;
mod packs;
mod quorum;
mod recovery;
mod replicas;
mod repository;
mod restore;
mod restore_info;
mod retry;
mod rows;
mod salvage;
mod seq_skip;
mod skip_estimate;
mod slot_rows;
mod snapshots;
mod source;
mod verify;
mod workers;

pub use adopt::adopt;
pub use cluster_snapshot::{begin_snapshot, end_snapshot};
pub use create::create_backup;
pub use error::Error;
pub use formats::visit_formats;
pub use recovery::{AcceptedLoss, RecoveryReport, create_backup_from_dirs};
pub use repository::{Identities, Manifest, Recipients, Repository, Reuse};
pub use restore::restore;
pub use restore_info::{RestoreInfo, SEQ_SKIP_MAX};
pub use salvage::{LossReport, salvage};
pub use snapshots::{BackupRpc, BackupSnapshots, ReadRequest, SnapshotRequest};
pub use source::ServerClient;
pub use verify::{check_safe_to_prune, diagnose, verify};

type Result<T> = std::result::Result<T, Error>;

fn random_name() -> Result<String> {
    let number =
        getrandom::u64().map_err(|e| Error::System("get random numbers from the operating system", e.into()))?;
    Ok(format!("{number:016x}"))
}

/// Lowers the CPU priority of this thread and of the threads that it spawns, so that a backup does not take CPU time
/// from message processing.
fn lower_thread_priority() {
    wukong_util::platform::lower_thread_priority(limits::NICE);
}
