//! Types that every other crate of the server shares: ids, time, errors, limits, counters and the seeded RNG.
//!
//! This crate is the lowest layer of the sans-IO core. It contains no server logic, and `wukong-proto` is the only
//! workspace crate that it depends on.
#![no_std]
#![forbid(unsafe_code)]
#![deny(clippy::alloc_instead_of_core, clippy::std_instead_of_alloc, clippy::std_instead_of_core)]

extern crate alloc;

pub mod counters;
pub mod encoding;
pub mod error;
pub mod histograms;
pub mod ids;
pub mod limits;
pub mod map;
pub mod network;
pub mod page_sizes;
pub mod pools;
pub mod queue;
pub mod replica;
pub mod rng;
pub mod shared;
pub mod time;
pub mod timeline;
