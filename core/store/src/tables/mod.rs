//! The tables of a slot, and the commands that change them. A *slot* is a Raft group that stores one partition of the
//! metadata about users and channels.
//!
//! Each [`Command`] is a pure function from the rows that it reads to the rows that it writes, so all replicas of a
//! slot reach the same state.

pub mod assignment;
pub mod command;
pub mod events;
pub mod hooks;
pub mod lists;
pub mod registry;
pub mod retention;
pub mod user;

pub use command::{AppliedChange, Command, Outcome};
