//! The state machines of the server: connections, users, channels, slots, pushers and hooks, combined in a [`Shard`].
//! They use no I/O, clock, entropy, threads or async. This crate also re-exports the modules of `wukong-api`, which
//! define the inputs and outputs. To follow a message through the code, start at [`pools`].
//!
//! A *driver* owns a [`Shard`] and performs its I/O. The production runtime and the simulator are both drivers. A
//! driver repeats three steps:
//!
//! 1. Pass inputs while the shard accepts them.
//! 2. Execute all outputs. Outputs for the same destination, such as one socket, must be executed in order.
//! 3. Sleep until the shard's next timeout or the next input.
//!
//! The following minimal driver logs in the user `alice`:
//!
//! ```
//! use bytes::BytesMut;
//! use wukong_core::ids::{ConnId, Incarnation, StoreId};
//! use wukong_core::rng::Seed;
//! use wukong_core::store::{MemoryStore, execute_load};
//! use wukong_core::time::{Instant, Now, WallTime};
//! use wukong_core::{BootInfo, Completion, Effect, Input, Output, Shard, ShardConfig, Transport};
//! use wukong_proto::{Connect, Text, encode_connect};
//!
//! // The driver supplies the disk, the clock and the random seed.
//! let mut disk = MemoryStore::default();
//! let now = Now { mono: Instant(0), wall: WallTime(1_700_000_000_000) };
//! let seed = Seed { keys: [1; 32], jitter: [2; 32] };
//! let boot = BootInfo { store: StoreId(7), incarnation: Incarnation(1) };
//! let mut shard = Shard::new(ShardConfig::default(), boot, seed, now)?;
//!
//! // Executes the shard's outputs until none are left, and returns the frames written to sockets.
//! let mut drain = |shard: &mut Shard| {
//!     let mut written = Vec::new();
//!     while let Some(output) = shard.poll_output() {
//!         match output {
//!             Output::Write { frames, .. } => written.extend(frames),
//!             Output::Start { op, effect } => {
//!                 let completion = match effect {
//!                     Effect::Persist { batch, .. } => {
//!                         disk.write(&batch);
//!                         Completion::Persisted(Ok(()))
//!                     }
//!                     Effect::Load(load) => Completion::Loaded(execute_load(&disk, &load)),
//!                 };
//!                 shard.handle(now, Input::Completed { op, completion });
//!             }
//!             _ => {}
//!         }
//!     }
//!     written
//! };
//! drain(&mut shard);
//!
//! let client_key = Text::from("CQAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=");
//! let mut connect_frame = BytesMut::new();
//! let connect = Connect { version: 5, uid: Text::from("alice"), client_key, ..Connect::default() };
//! encode_connect(&connect, &mut connect_frame)?;
//! let conn = ConnId(1);
//! shard.handle(now, Input::ConnOpened { conn, transport: Transport::Tcp, peer: ([127, 0, 0, 1], 9).into() });
//! shard.handle(now, Input::ConnReceived { conn, bytes: connect_frame.freeze() });
//!
//! let written = drain(&mut shard);
//! assert_eq!(written[0][0] >> 4, 2, "the first frame should be a CONNACK (packet type 2)");
//! # Ok::<(), Box<dyn core::error::Error>>(())
//! ```
#![no_std]
#![forbid(unsafe_code)]
#![deny(clippy::alloc_instead_of_core, clippy::std_instead_of_alloc, clippy::std_instead_of_core)]

extern crate alloc;

/// Marks a *coverage point*: counts under `name` that a rare branch is reached, if the optional condition holds.
/// Regression scenarios name these points in their `expect` lines. Like `debug_assert!`, this does nothing in builds
/// without debug assertions.
macro_rules! cover {
    ($ctx:expr, $name:literal $(, $condition:expr)?) => {
        if cfg!(debug_assertions) $(&& $condition)? {
            *$ctx.counters.coverage_points.entry($name).or_default() += 1;
        }
    };
}

mod admin;
mod call;
pub mod channel;
mod chat;
mod cluster;
pub mod conn;
mod ctx;
mod hook;
pub mod instrument;
pub mod pools;
pub mod pusher;
mod rate_limit;
mod reclaim;
mod router;
pub mod shard;
pub mod slot;
pub mod system;
pub mod user;

pub use admin::retention::limits as retention_limits;
pub use chat::notifications::limits as notification_limits;
pub use cluster::clock_monitor::limits as clock_monitor_limits;
pub use ctx::Counters;
pub use ctx::Waiter;
pub use hook::limits as hook_limits;
pub use router::limits as router_limits;
pub use shard::{Shard, ShardView};
pub use wukong_api::*;
pub use wukong_link as link;
