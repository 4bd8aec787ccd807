//! What is on disk: key layouts, row formats, write batches and bounded reads. docs/storage.md is their description.

pub mod batch;
pub mod cluster;
pub mod events;
pub mod hooks;
pub mod keys;
pub mod lists;
mod memory;
pub mod query;
pub mod record;
pub mod retention;
pub mod roll;
pub mod rows;

pub use batch::{Family, Write, WriteBatch};
pub use memory::MemoryStore;
pub use query::{Found, Load, Page, Query, Snapshot, answer, visit_rows};
pub use record::Record;
