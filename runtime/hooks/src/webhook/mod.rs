//! Calls to back ends over HTTP and gRPC: webhooks, the hook before a message is accepted, the token check and the data source.

mod address;
mod bodies;
mod caller;
mod connect;
mod datasource;
mod endpoint;
mod grpc;
pub mod limits;
mod poster;
mod questions;
mod settings;

pub use address::{Address, masked};
pub use bodies::Style;
pub use poster::Poster;
pub use settings::{Role, Secret, Settings};

use crate::{Hub, Part};
use address::Protocol;
use caller::BackEnd;
use endpoint::Endpoint;
use limits::{CALLS_MAX, FILES_PER_CALL, SOURCE_TIMEOUT};
use std::sync::Arc;
use tokio::sync::Semaphore;
use wukong_api::config::{FeedConfig, HookConfig};
use wukong_api::ids::Receiver;

/// Gives the hub a caller for each receiver. Together they keep within so many open `files`.
///
/// # Errors
/// There are no certificates to trust, with the remedy.
pub fn start(hub: &Arc<Hub>, settings: &Settings, files: usize, shards: u8) -> Result<(), String> {
    let tls = connect::trust(settings)?;
    let mut config = HookConfig::default();
    for (address, role) in &settings.receivers {
        let calls = match address.protocol {
            Protocol::Grpc => CALLS_MAX,
            Protocol::Http => (role.files(address) * files / settings.files() / FILES_PER_CALL).max(1),
        };
        let back_end = |timeout| {
            let client = connect::client(address, tls.clone(), calls, timeout);
            let (address, secret, turns) = (address.clone(), settings.secret.clone(), Semaphore::new(calls));
            BackEnd::new(Endpoint { address, secret, client, turns }, settings.style)
                .map_err(|e| format!("the operating system gives no random numbers: {e}."))
        };
        let (receiver, timeout) = match role {
            Role::Webhook(receiver, feeds) => {
                // A share for each feed and shard: a call that waited for its turn could run out of time at a receiver that is well.
                let share = (calls / feeds.len().max(1) / usize::from(shards)).max(1) as u32;
                config.feeds.extend(feeds.iter().map(|f| FeedConfig { calls: f.calls.min(share), ..f.clone() }));
                config.gather = settings.gather;
                (*receiver, feeds.iter().map(|f| f.timeout).min().unwrap_or_default())
            }
            Role::BeforeSend(checker) => {
                config.checkers.push(checker.clone());
                (checker.receiver, checker.timeout)
            }
            Role::TokenCheck { timeout } => {
                config.token_check = Some(*timeout);
                (Receiver::TOKEN_CHECK, *timeout)
            }
            Role::DataSource { interval } => {
                hub.runtime().spawn(datasource::follow(hub.clone(), back_end(SOURCE_TIMEOUT)?, *interval));
                continue;
            }
        };
        hub.serve(receiver, &role.name(), Arc::new(back_end(timeout)?));
    }
    hub.configure(Part::Webhooks, config);
    Ok(())
}
