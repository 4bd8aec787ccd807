//! End-to-end tests that need something besides the server binary. There is one module per prerequisite.
//!
//! Every test is marked `#[ignore = "needs …"]`, and fails if it is selected while its prerequisite is missing. To run
//! one module, use `cargo test --test external -- --ignored browser::`. The filter `plugins::` also matches
//! `published_plugins::`; add `--skip published_plugins` to exclude that module.

mod age;
mod browser;
mod faketime;
mod kubernetes;
mod mount;
mod node;
mod openapi;
mod openssl;
mod plugins;
mod programs;
mod prometheus;
mod proxies;
mod published_plugins;
mod s3;
mod sdk;
mod strace;
mod terminal;
