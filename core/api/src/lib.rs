//! The interface of a shard: its [`Input`] and [`Output`], its configuration, API requests, and messages to other
//! shards.
//!
//! The implementation of the shard is in `wukong-core`. A crate that only exchanges values with a shard should depend
//! on this crate instead, so that it is not recompiled when the implementation changes. The lower layers
//! (`wukong-base`, `wukong-store`, `wukong-raft`) are re-exported.
#![no_std]
#![forbid(unsafe_code)]
#![deny(clippy::alloc_instead_of_core, clippy::std_instead_of_alloc, clippy::std_instead_of_core)]

extern crate alloc;

pub mod api;
pub mod clock;
pub mod config;
pub mod folding;
pub mod impairment;
pub mod input;
pub mod limits;
pub mod observation;
pub mod output;
pub mod route;
pub mod shard_msg;
pub mod state_machine;
pub mod status;

pub use wukong_base::{counters, error, histograms, ids, map, network, page_sizes, pools, rng, time, timeline};
pub use wukong_raft as raft;
pub use wukong_store as store;
pub use wukong_store::{bootstrap, tables};

pub use config::{BootInfo, ShardConfig, TimerKind};
pub use error::CloseReason;
pub use input::{CloseCause, Completion, Input, Transport};
pub use output::{Effect, Frames, Output, PersistClass};
