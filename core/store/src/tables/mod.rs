//! The tables of a slot, which hold all metadata, and the commands that change them: pure functions from rows to rows.

pub mod assignment;
pub mod command;
pub mod events;
pub mod hooks;
pub mod lists;
pub mod registry;
pub mod retention;
pub mod user;

pub use command::{AppliedChange, Command, Outcome};
