//! The jobs that delete data by sending API requests to the shards. `wukong-services` connects them to the database,
//! the search index and the bucket, so that the runtime simulator can run this crate under `--cfg madsim`.
//!
//! - [`retention`]: message retention and data erasure.
//! - [`file_sweep`]: the deletion of unused attachments.

// Under madsim, `tokio` uses the simulated clock.
#[cfg(madsim)]
extern crate madsim_tokio as tokio;

#[cfg(test)]
mod fake_shards;
pub mod file_sweep;
mod pacing;
pub mod retention;
