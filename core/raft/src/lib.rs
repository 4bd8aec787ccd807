//! Raft for slots and channels, as a sans-IO state machine (cluster-and-raft 4).
//!
//! [`group::GroupCore`] is one replica of one group. It implements elections, pull-based replication, membership
//! changes, leadership transfer, snapshots and linearizable reads. A standalone node runs the same code with one voter.
//! The group tracks log positions and uncommitted entries; its owner writes the entries to the store.
//!
//! An `Elected` group (a slot) increments its own epoch. An `Assigned` group (a channel) receives its epoch and leader
//! from the slot's state machine. docs/consensus.md lists the differences from the Raft paper.
#![no_std]
#![forbid(unsafe_code)]
#![deny(clippy::alloc_instead_of_core, clippy::std_instead_of_alloc, clippy::std_instead_of_core)]

extern crate alloc;

pub mod assigned;
mod commit;
pub mod config;
mod election;
pub mod follow;
pub mod group;
pub mod held;
mod io;
pub mod journal;
pub mod lead;
pub mod log;
mod member;
pub mod message;
pub mod read;
mod serve;
mod setup;
pub mod snapshot;
pub mod succession;
pub mod tail;
pub mod transfer;
mod view;

pub use held::Held;
pub use log::Log;
