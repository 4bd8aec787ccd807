//! Integration tests of the sans-IO core. Shards run in memory, and each test controls the time, the disk and the
//! network.

mod chaos;
mod chat;
mod client_quirks;
mod clock_jumps;
mod cluster;
mod crypto_vectors;
mod deletion;
mod edge_cases;
mod events;
mod feeds;
mod flight;
mod groups;
mod import;
mod interceptors;
mod jsonrpc;
mod lagging_clients;
mod large_responses;
mod limits;
mod logins;
mod many_conversations;
mod noisy_neighbor;
mod restart_redelivery;
mod shard_link;
mod support;
