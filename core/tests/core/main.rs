//! Integration tests of the state machines: shards run in memory, and the test controls time, disk and network.

mod chaos;
mod chat;
mod checks;
mod clients;
mod clock;
mod cluster;
mod comeback;
mod crypto_vectors;
mod deletion;
mod edges;
mod events;
mod feeds;
mod flight;
mod groups;
mod import;
mod jsonrpc;
mod lagging;
mod limits;
mod logins;
mod long_answers;
mod mail;
mod many_chats;
mod neighbours;
mod support;
