//! The data model of the server: key layouts, row formats, write batches, bounded reads, and the [`tables`] of a slot.
//! A *slot* is one hash partition of users and channels, and is replicated as a Raft group.
//!
//! This crate encodes and decodes rows but performs no I/O. `wukong-storage` stores the rows in RocksDB; tests and the
//! simulator use [`MemoryStore`]. docs/internals/storage.md describes the formats.
#![no_std]
#![forbid(unsafe_code)]
#![deny(clippy::alloc_instead_of_core, clippy::std_instead_of_alloc, clippy::std_instead_of_core)]

extern crate alloc;

pub mod access;
pub mod batch;
pub mod bootstrap;
pub mod cluster;
pub mod defaults;
pub mod events;
mod held_snapshots;
pub mod hooks;
pub mod keys;
pub mod levels;
pub mod limits;
pub mod lists;
mod memory;
pub mod presence;
pub mod query;
pub mod record;
pub mod redaction;
pub mod replica;
pub mod reports;
pub mod retention;
pub mod roles;
pub mod rows;
pub mod tables;
pub mod topology;
pub mod updates;
pub mod versions;

pub use batch::{Family, Write, WriteBatch};
pub use held_snapshots::HeldSnapshots;
pub use memory::MemoryStore;
pub use query::{Load, Page, Query, QueryResult, Snapshot, SnapshotAccess, SnapshotOp, execute_load, visit_rows};
pub use record::Record;
