//! Raft for slots and channels, as a sans-IO state machine.
//!
//! A *channel* is a log of chat messages. A *slot* is a hash partition that stores the metadata of users and channels.
//! Each channel and each slot is a Raft group.
//!
//! [`group::RaftGroup`] is one replica of one group. It implements elections, pull-based replication, membership
//! changes, leadership transfer, snapshots and linearizable reads. A standalone node runs the same code with one voter.
//!
//! The group performs no I/O. The *application* (the slot or channel that owns the group) passes in [`group::Input`]s
//! and executes the resulting [`group::Output`]s: it stores log entries, sends messages and applies committed entries.
//!
//! # Terms
//!
//! - An *epoch* is Raft's term.
//! - `hw` (high watermark) is Raft's commit index.
//! - The *hard state* is the current epoch and the vote in that epoch.
//! - An *epoch marker* replaces the no-op entry that a new Raft leader appends. A marker has no log index, because a
//!   channel's log index is also its message sequence number, which must have no gaps.
//! - An *item* is a log entry or an epoch marker.
//! - A *position* is a pair of epoch and index. Positions are ordered by epoch first.
//! - The *base* of a log is the position of the last entry that compaction removed.
//!
//! # Modes
//!
//! An `Elected` group (a slot) elects its leader as in the Raft paper. An `Inherited` group (a channel) takes its
//! epoch, leader and members from the group of the channel's slot. An idle `Inherited` group *quiesces*: it stops all
//! timers and messages, so that the application can evict it from memory.
//!
//! # References
//!
//! docs/internals/consensus.md lists the differences from the Raft paper. Citations such as "cluster-and-raft 4.4"
//! refer to sections of docs/spec/cluster-and-raft.md. P1 to P9 are the durability rules in section 4.4.
#![no_std]
#![forbid(unsafe_code)]
#![deny(clippy::alloc_instead_of_core, clippy::std_instead_of_alloc, clippy::std_instead_of_core)]

extern crate alloc;

pub mod barrier;
mod commit;
pub mod commit_waiters;
pub mod config;
mod election;
pub mod fast_election;
pub mod follower;
pub mod group;
mod inherit;
mod io;
pub mod journal;
pub mod leader;
pub mod limits;
pub mod log;
mod membership;
pub mod message;
pub mod prefetch;
mod quiesce;
pub mod read;
mod recovery;
mod replicate;
mod setup;
pub mod snapshot;
mod status;
pub mod steady;
pub mod tail;
pub mod transfer;
mod transition;

pub use commit_waiters::CommitWaiters;
pub use log::Log;
