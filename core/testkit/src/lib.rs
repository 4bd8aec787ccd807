//! Runs shards in memory, with a manual clock. A [`Node`] executes the outputs of its shards, and a [`Cluster`]
//! connects several nodes. To control the order of events, a test can *hold* writes, loads (storage reads), shard
//! messages and peer frames, and complete them later.
//!
//! An [`Observer`] plays the clients of a node. Scripted tests use [`Clients`]. The fuzz target and the benchmarks have
//! their own observers.
#![forbid(unsafe_code)]

mod clients;
mod cluster;
mod faulty_disk;
mod node;
mod operator;

pub use clients::{Clients, connect_frame, encode_to_bytes, plain_send, send_frame, versioned_connect_frame};
pub use cluster::{Cluster, TICK, bootstrap_topology, initial_state, replica};
pub use node::{Node, Observer, SECOND, START_WALL_MS, is_ready};
pub use operator::{call_all, node_ids, wait_until};
