//! End-to-end tests with a prerequisite besides the server binary, in one module per prerequisite.
//!
//! Every test is `#[ignore = "needs …"]`, and fails if it is selected while its prerequisite is missing. To run a
//! module: `cargo test --test external -- --ignored browser::`. The filter `plugins::` also matches
//! `published_plugins::`; add `--skip published_plugins` to leave that module out.

mod browser;
mod mount;
mod openssl;
mod plugins;
mod prometheus;
mod published_plugins;
mod s3;
mod sdk;
mod strace;
mod terminal;
