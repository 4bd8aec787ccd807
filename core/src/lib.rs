//! Every decision of the server, as pure machines: no IO, clock, entropy, threads or async.
//!
//! A driver owns a [`Shard`] and repeats: hand it inputs while it wants them, drain its outputs (each destination in
//! order), sleep until its timeout or the next input. The production runtime and the simulator are two such drivers. This one is
//! smaller; Alice logs in:
//!
//! ```
//! use bytes::BytesMut;
//! use wukong_core::ids::{ConnId, Incarnation, StoreId};
//! use wukong_core::rng::Seed;
//! use wukong_core::store::{MemoryStore, answer};
//! use wukong_core::time::{Instant, Now, WallTime};
//! use wukong_core::{Boot, Completion, Effect, Input, Output, Shard, ShardConfig, Transport};
//! use wukong_proto::{Connect, Text, encode_connect};
//!
//! // The outside: a disk, a clock, chance. The shard has none of its own.
//! let mut disk = MemoryStore::default();
//! let now = Now { mono: Instant(0), wall: WallTime(1_700_000_000_000) };
//! let seed = Seed { keys: [1; 32], jitter: [2; 32] };
//! let boot = Boot { store: StoreId(7), incarnation: Incarnation(1) };
//! let mut shard = Shard::new(ShardConfig::default(), boot, seed, now)?;
//!
//! // Does what the shard asks for, until it asks for nothing. Returns what goes to sockets.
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
//!                     Effect::Load(load) => Completion::Loaded(answer(&disk, &load)),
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
//! let mut hello = BytesMut::new();
//! encode_connect(&Connect { version: 5, uid: Text::from("alice"), client_key, ..Connect::default() }, &mut hello)?;
//! let conn = ConnId(1);
//! shard.handle(now, Input::ConnOpened { conn, transport: Transport::Tcp, peer: ([127, 0, 0, 1], 9).into() });
//! shard.handle(now, Input::ConnReceived { conn, bytes: hello.freeze() });
//!
//! let written = drain(&mut shard);
//! assert_eq!(written[0][0] >> 4, 2, "a CONNACK");
//! # Ok::<(), Box<dyn core::error::Error>>(())
//! ```
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

pub mod api;
pub mod audit;
mod call;
pub mod channel;
pub mod config;
pub mod conn;
pub mod counters;
mod ctx;
pub mod error;
pub mod flight;
pub mod founding;
mod hook;
pub mod ids;
pub mod input;
pub mod limits;
pub mod link;
pub mod mail;
pub mod map;
pub mod meters;
pub mod mutants;
pub mod note;
pub mod output;
pub mod pages;
pub mod pusher;
pub mod raft;
mod reclaim;
pub mod rng;
pub mod route;
pub mod shard;
mod shared;
pub mod slot;
pub mod store;
pub mod system;
pub mod tables;
pub mod time;
pub mod trail;
pub mod user;

pub use config::{Boot, ShardConfig, TimerKind};
pub use error::CloseReason;
pub use input::{CloseCause, Completion, Input, Transport};
pub use output::{Destination, Effect, Frames, Output, PersistClass};
pub use shard::{Shard, ShardView};
