//! Takes, verifies and restores backups (docs/operations/backup.md).
//!
//! A server only opens a snapshot of its database and serves key ranges from it (`views`). Writes pause until all nodes
//! have opened their snapshots (`cut`). The commands do the remaining work in their own process, except for `adopt`,
//! which runs when a server first starts on a restored directory. Data flows through the modules in this order:
//!
//! ```text
//! backup    source ─► replicas (picks the most up-to-date replica) ─► take, packs ─► repository ─► directory or S3
//! restore   repository ─► expand (rebuilds the indexes) ─► restore ─► adopt
//! verify    repository ─► expand ─► verify
//! ```

mod adopt;
mod cluster_snapshot;
mod create;
mod expand;
mod limits;
mod packs;
mod replicas;
mod repository;
mod restore;
mod rows;
mod snapshots;
mod source;
mod verify;
mod workers;

pub use adopt::{adopt, restored_from};
pub use cluster_snapshot::{begin_snapshot, end_snapshot};
pub use create::create_backup;
pub use repository::{Manifest, Repository};
pub use restore::restore;
pub use snapshots::{BackupRpc, BackupSnapshots, ReadRequest, SnapshotRequest};
pub use source::ServerClient;
pub use verify::{check_safe_to_prune, verify};

/// An error is for the operator: its cause, and what to do.
type Result<T> = std::result::Result<T, String>;

fn now_ms() -> u64 {
    std::time::UNIX_EPOCH.elapsed().map_or(0, |elapsed| elapsed.as_millis() as u64)
}

fn random_name() -> Result<String> {
    let number = getrandom::u64().map_err(|e| format!("the operating system gives no random numbers: {e}"))?;
    Ok(format!("{number:016x}"))
}

/// Lets messages go before this thread and those that it starts.
fn lower_thread_priority() {
    // It is only about speed: a kernel that refuses changes nothing else.
    let _ = rustix::process::setpriority_process(Some(rustix::thread::gettid()), limits::NICE);
}
