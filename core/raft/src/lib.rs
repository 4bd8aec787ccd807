//! Raft for slots and channels, as a sans-IO state machine (cluster-and-raft 4).
//!
//! [`group::RaftGroup`] is one replica of one group. It implements elections, pull-based replication, membership
//! changes, leadership transfer, snapshots and linearizable reads. A standalone node runs the same code with one voter.
//! The group tracks log positions and uncommitted entries; its owner writes the entries to the store.
//!
//! An `Elected` group (a slot) increments its own epoch. An `Assigned` group (a channel) receives its epoch and leader
//! from the slot's state machine. docs/internals/consensus.md lists the differences from the Raft paper.
#![no_std]
#![forbid(unsafe_code)]
#![deny(clippy::alloc_instead_of_core, clippy::std_instead_of_alloc, clippy::std_instead_of_core)]

extern crate alloc;

pub mod assigned;
mod commit;
pub mod commit_waiters;
pub mod config;
mod election;
pub mod fast_election;
pub mod follower;
pub mod group;
mod io;
pub mod journal;
pub mod leader;
pub mod log;
mod membership;
pub mod message;
pub mod read;
mod replicate;
mod setup;
pub mod snapshot;
mod status;
pub mod tail;
pub mod transfer;

pub use commit_waiters::CommitWaiters;
pub use log::Log;
