//! The only crate that touches the world: sockets, disk, clock, HTTP; and the `wukongim` command.
//!
//! - [`reactor`]: one thread per shard drives the pure core with what arrives, and carries out what it asks for;
//! - [`peers`]: links to the other nodes of the cluster;
//! - [`storage`]: one thread writes and syncs for all shards;
//! - [`access`]: who may come in, as the operator chose;
//! - [`tls`]: encryption at the ports, and their certificates;
//! - [`hooks`]: webhooks, plugins and search, which the core tells and asks;
//! - [`monitor`]: what operators see: history, health, the trail of a message, traces;
//! - [`http`]: the API for back ends; [`node`] puts these together, [`cli`] is what a person types;
//! - [`web`]: the pages that the binary carries; [`demo`] serves the chat page;
//! - [`import`]: takes over what a WuKongIM v2 has;
//! - [`manager`]: the console, a guest of that API; [`inspect`] reads the store for the routes that it needs;
//! - [`chat`], [`load`]: the other side of the wire, with the client of `client/`.

// In simulated worlds `tokio` is the one that knows their time and their network.
#[cfg(madsim)]
extern crate madsim_tokio as tokio;

pub mod access;
#[cfg(not(madsim))]
mod backup;
#[cfg(not(madsim))]
pub mod chat;
#[cfg(not(madsim))]
pub mod cli;
pub mod clock;
#[cfg(not(madsim))]
mod console;
#[cfg(not(madsim))]
pub mod demo;
#[cfg(test)]
mod garbage;
#[cfg(not(madsim))]
pub mod hooks;
#[cfg(not(madsim))]
pub mod http;
#[cfg(not(madsim))]
pub mod import;
#[cfg(not(madsim))]
pub mod inspect;
#[cfg(not(madsim))]
pub mod load;
#[cfg(not(madsim))]
pub mod manager;
#[cfg(not(madsim))]
pub mod monitor;
#[cfg(not(madsim))]
pub mod node;
pub mod peers;
pub mod reactor;
#[cfg(not(madsim))]
pub mod recorder;
#[cfg(not(madsim))]
pub mod retention;
#[cfg(not(madsim))]
pub mod storage;
pub mod tls;
mod told;
#[cfg(not(madsim))]
pub mod web;
