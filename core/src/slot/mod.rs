//! Slots: the replication groups of the tables that hold all metadata, and what a slot owes to others.

pub mod boot;
pub mod cluster;
mod confirm;
pub mod control;
pub mod grants;
mod group;
mod install;
pub mod outbox;
pub mod overlay;
mod report;
mod slots;
mod snapshot;
pub mod sweep;
mod transfer;

pub use report::SlotReport;
pub use slots::{SlotWaiter, Slots};
