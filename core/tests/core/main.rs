//! Integration tests of the state machines: shards run in memory, and the test controls time, disk and network.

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
