//! End-to-end tests that need only the server binary and the tools that build it.
//!
//! All tests share one process and run in parallel: each starts its own servers, on claimed ports and in its own
//! temporary folder. Most of their time is waiting, so use more threads than CPUs (`--test-threads 6`). Tests that take
//! more than 10 s are marked `#[ignore = "slow: …"]` and run with `--ignored`. Tests with other prerequisites are in
//! `../external`.

mod backup;
mod bench;
mod chaos;
mod chat_page;
mod cli;
mod client;
mod cluster;
mod comeback;
mod compat;
mod console;
mod damage;
mod description;
mod hooks;
mod http;
mod import;
mod jsonrpc;
mod long_answers;
mod many_chats;
mod monitor;
mod neighbours;
mod open_files;
mod packaging;
mod peer_port;
mod plugins;
mod power_cut;
mod retention;
mod search;
mod security;
mod shortage;
mod strangers;
mod tls;
mod vectors;
