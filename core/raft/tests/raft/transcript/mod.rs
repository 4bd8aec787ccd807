//! The transcript interpreter: file format, commands, simulated cluster and invariant checks.

pub mod channel;
pub mod check;
pub mod command;
pub mod disk;
pub mod expect;
pub mod file;
pub mod forge;
pub mod names;
pub mod print;
pub mod world;
