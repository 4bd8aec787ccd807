//! Takes, verifies and restores backups (docs/backup.md).
//!
//! A server only keeps its rows as they were at one moment and hands out ranges of them (`cut`, `views`).
//! All else is done by the commands, in a process of their own:
//!
//! ```text
//! backup    source ─► replicas (whose rows count) ─► take, packs ─► repository ─► folder or s3
//! restore   repository ─► expand (with the indexes) ─► restore;  at the first start: adopt
//! verify    repository ─► expand ─► verify
//! ```

mod adopt;
mod cut;
mod expand;
mod limits;
mod packs;
mod replicas;
mod repository;
mod restore;
mod rows;
mod source;
mod take;
mod verify;
mod views;
mod workers;

pub use adopt::{adopt, restored_from};
pub use cut::{begin, end};
pub use repository::{Manifest, Repository};
pub use restore::restore;
pub use source::Server;
pub use take::take;
pub use verify::{replaces, verify};
pub use views::{BackupRpc, Read, Request, Views};

/// An error is for the operator: its cause, and what to do.
type Result<T> = std::result::Result<T, String>;

fn now_ms() -> u64 {
    std::time::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as u64)
}

fn random_name() -> Result<String> {
    let number = getrandom::u64().map_err(|e| format!("the operating system gives no random numbers: {e}"))?;
    Ok(format!("{number:016x}"))
}

/// Lets messages go before this thread and those that it starts.
fn give_way() {
    // It is only about speed: a kernel that refuses changes nothing else.
    let _ = rustix::process::setpriority_process(Some(rustix::thread::gettid()), limits::NICE);
}
