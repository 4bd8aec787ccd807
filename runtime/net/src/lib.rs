//! The networking of a node: client sockets, links between nodes, TLS, and node RPC.
//!
//! - [`reactor`]: the event loop of one shard. It runs on its own thread, owns the shard's client sockets and drives
//!   the shard's sans-IO state machine.
//! - [`peers`]: links to the other nodes of the cluster.
//! - [`io_threads`]: the pools of threads for the links and for the HTTP API.
//! - [`tls`]: TLS for all ports, and certificate reloading.
//! - [`inbox`]: the queue through which other threads reach a shard. [`shards`] makes API calls through it.
//! - [`rpc`] and [`cluster`]: node RPC, which sends requests to the processes of other nodes.
//! - [`concurrent`]: requests to many slots, channels or nodes, with bounded concurrency.
//!
//! The simulator runs this crate under `--cfg madsim`, without TLS and HTTP/2.

// Under madsim, `tokio` uses the simulated clock and network.
#[cfg(madsim)]
extern crate madsim_tokio as tokio;

pub mod cluster;
pub mod concurrent;
pub mod formats;
#[cfg(not(madsim))]
pub mod grpc;
pub mod inbox;
pub mod io_threads;
pub mod peers;
pub mod reactor;
pub mod ready;
pub mod rpc;
#[cfg(not(madsim))]
pub mod setting_group;
pub mod shards;
pub mod stats;
pub mod tls;
mod wake_queue;
