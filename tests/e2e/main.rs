//! End-to-end tests that need only the server binary and the tools that build it. Tests with other prerequisites are in
//! `../external`.
//!
//! The tests run in parallel. Each starts its own servers, with its own ports and temporary directory. The tests spend
//! most of their time waiting, so run them with more threads than CPUs (for example, `--test-threads 6`).
//! docs/internals/testing.md explains which tests are marked `#[ignore = "slow: …"]`.

mod access;
mod backup;
mod backup_edits;
mod backup_encryption;
mod backup_faults;
mod backup_recovery;
mod backup_salvage;
mod bench;
mod build_scripts;
mod catch_up;
mod changed_defaults;
mod chaos;
mod chat_page;
mod cli;
mod client;
mod client_api;
mod clones;
mod cluster;
mod cluster_changes;
mod compat;
mod confirmation;
mod console;
mod corruption;
mod erasure;
mod gaps;
mod hooks;
mod http;
mod impaired;
mod import;
mod join;
mod jsonrpc;
mod jwt;
mod jwt_providers;
mod large_responses;
mod many_conversations;
mod mass_reconnect;
mod message_ids;
mod monitor;
mod noisy_neighbor;
mod old_data;
mod open_file_limit;
mod openapi;
mod packaging;
mod peer_port;
mod plugins;
mod power_loss;
mod resize;
mod resource_exhaustion;
mod retention;
mod rolling_config;
mod runbook;
mod search;
mod security;
mod stop;
mod streams;
mod subscriptions;
mod threads;
mod tls;
mod unauthenticated;
mod upgrade;
mod vectors;
