//! The state machines that maintain the cluster: its topology, its replicas, and the health and clock of each node.

pub mod bulk_sync;
pub mod clock_monitor;
pub mod controller;
pub mod health;
pub mod slot_move;
pub mod store_check;
