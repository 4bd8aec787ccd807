//! The data directory of a node, without the database in it: the lock, the identity and the marker files.
//!
//! `wukong-storage` re-exports these items. The crate is separate so that the runtime simulator can use real data
//! directories without linking RocksDB.

mod cluster_id;
pub mod dir;
mod error;
pub mod file;
mod permissions;

pub use cluster_id::ClusterId;
pub use dir::DataDir;
pub use error::{DATA_LOSS_REMEDY, OpenError};
