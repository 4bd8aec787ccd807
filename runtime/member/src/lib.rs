//! The membership of a node in its cluster (docs/internals/membership.md).
//!
//! - [`bootstrap`]: creates or joins a cluster, before the shards start.
//! - [`links`]: makes the links of a running member follow the topology, and detects when it must leave.
//! - [`address`]: detects the addresses of this host.
//!
//! The runtime simulator runs this crate under `--cfg madsim`. Each `select!` is therefore `biased`.

// Under madsim, `tokio` uses the simulated clock and network.
#[cfg(madsim)]
extern crate madsim_tokio as tokio;

pub mod address;
pub mod bootstrap;
mod config;
mod error;
pub mod links;

pub use config::{ClusterFiles, MemberConfig, PeerOptions, RestoreSummary};
pub use error::MemberError;
