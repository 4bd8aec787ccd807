//! Integration tests of cluster bootstrap and of the catalog of stored tables, and property tests of keys, seq sets,
//! slot sets, slot commands and the topology.

mod bootstrap;
mod codec;
mod commands;
mod corrupt_blocks;
mod defaults;
mod generators;
mod hooks;
mod join;
mod keys;
mod levels;
mod permissions;
mod pins;
mod receipts;
mod removal;
mod seq_sets;
mod slot_sets;
mod tables;
mod topology;
mod updates;
