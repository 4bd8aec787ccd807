//! Slots: the Raft groups that replicate all metadata tables.
//!
//! Every user and channel hashes to one slot. [`Slots`] runs the slot replicas of one shard. The submodules also
//! implement the duties of a slot leader, such as granting leases ([`grants`]) and updating membership rows in other
//! slots ([`outbox`]).

mod batch;
pub mod boot;
pub mod cluster;
mod confirm;
mod counters;
mod edit_bytes;
pub mod grants;
mod group;
mod inject;
mod install;
mod lifecycle;
pub(crate) mod limits;
mod members;
mod membership_cache;
pub mod outbox;
pub mod overlay;
mod report;
mod safety;
mod shared_rounds;
mod slots;
mod snapshot;
pub mod sweep;
mod transfer;
mod truncate;
mod unread_cache;
mod waiters;

pub(crate) use counters::SlotCounters;
pub(crate) use membership_cache::{MembershipKeys, Memberships};
pub(crate) use unread_cache::{CountedConversation, ReadPositions, UserConversations};
pub(crate) use waiters::{SlotEnv, SlotLoad, SlotPersist, SlotTimer};

pub use report::SlotReport;
pub use slots::Slots;
pub use snapshot::encode_chunk as encode_snapshot_chunk;
pub use transfer::TargetProgress;
pub use waiters::SlotWaiter;
