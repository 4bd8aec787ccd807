//! Calls to backends (the application's own servers) over HTTP and gRPC. A backend has one of four [`Role`]s: a
//! webhook, the `beforeSend` interceptor, the token check for logins, or the data source that lists the system
//! accounts.

mod address;
mod bodies;
mod caller;
mod checks;
mod connect;
mod datasource;
mod endpoint;
mod grpc;
mod http_sender;
pub mod limits;
mod settings;

pub use address::{Address, mask_url};
pub use bodies::BodyOptions;
pub(crate) use connect::describe_error;
pub use http_sender::HttpSender;
pub(crate) use http_sender::client_for;
pub use settings::{Role, Secret, Settings};

use crate::{ConfigSource, Hub};
use address::Protocol;
use caller::Backend;
use connect::CA_SETTING;
use endpoint::Endpoint;
use limits::{CONCURRENT_CALLS_MAX, DATASOURCE_TIMEOUT, FILE_DESCRIPTORS_PER_CALL};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::Semaphore;
use wukong_api::config::{FeedConfig, HookConfig, Interceptor};
use wukong_api::ids::Receiver;
use wukong_client::tls::NoTrustedCertificates;

/// The reason why the value of a setting is rejected. The message does not quote the value, which may be secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidSetting {
    /// The value is not an HTTP or HTTPS URL.
    #[error("expected a URL like http://backend:8080/webhook or https://user:password@example.com/webhook")]
    HttpAddress,
    /// The value is not a gRPC address.
    #[error("expected a host and a port like backend:6979, or https://backend:6979 for TLS")]
    GrpcAddress,
    /// The value cannot be sent in a header.
    #[error("expected printable ASCII without leading or trailing spaces; try: openssl rand -hex 32")]
    Secret,
}

/// The reason why calls to backends cannot be set up.
#[derive(Debug, thiserror::Error)]
pub enum SetupError {
    /// A backend uses TLS, but the system has no root certificates.
    #[error("cannot call a backend over TLS: {0}, or set {CA_SETTING}.")]
    SystemRoots(NoTrustedCertificates),
    /// Web Push is enabled, but the system has no root certificates.
    #[error("cannot call Web Push services: {0}.")]
    WebPushRoots(NoTrustedCertificates),
    /// This file of root certificates is unreadable or invalid.
    #[error("cannot use {CA_SETTING} {0}: {1}.")]
    CaFile(PathBuf, Box<dyn std::error::Error + Send + Sync>),
    /// The HTTP library rejected the settings of a client.
    #[error("failed to create an HTTP client: {0:?}.")]
    Client(reqwest::Error),
    /// The operating system provides no random numbers.
    #[error("failed to get random numbers from the operating system: {0}.")]
    Random(getrandom::Error),
}

/// Registers a `HookCaller` with `hub` for each configured receiver. If a data source is configured, starts polling it.
///
/// `file_descriptors` is the number of file descriptors that all receivers together may use. It limits the number of
/// concurrent calls. `shards` is the number of shards on this node. `data_dir` holds the last system accounts.
///
/// # Errors
/// Returns an error if the root certificates cannot be loaded or the operating system provides no random numbers.
pub async fn start(
    hub: &Arc<Hub>,
    settings: &Settings,
    file_descriptors: usize,
    shards: u8,
    data_dir: &Path,
) -> Result<(), SetupError> {
    let tls = connect::tls_config(settings)?;
    let mut config = HookConfig::default();
    for (address, role) in &settings.receivers {
        // gRPC calls share one connection, but each HTTP call needs its own. An HTTP receiver therefore gets a share of
        // `file_descriptors`, in proportion to the maximum number that it could use. That share limits its concurrent
        // calls.
        let concurrency = match address.protocol {
            Protocol::Grpc => CONCURRENT_CALLS_MAX,
            Protocol::Http => (role.file_descriptors(address) * file_descriptors
                / settings.file_descriptors()
                / FILE_DESCRIPTORS_PER_CALL)
                .max(1),
        };
        let new_backend = |timeout| {
            let client = connect::build_client(address, tls.clone(), concurrency, timeout)?;
            let address = address.clone();
            let secret = settings.secret.clone();
            let permits = Semaphore::new(concurrency);
            Backend::new(Endpoint { address, secret, client, permits }, settings.body_options)
                .map_err(SetupError::Random)
        };
        let (receiver, timeout) = match role {
            Role::Webhook(receiver, feeds) => {
                // Divide the concurrency among feeds and shards, so that calls do not queue for `Endpoint::permits`. A
                // queued call could time out even though the receiver is healthy.
                let feed_concurrency = (concurrency / feeds.len().max(1) / usize::from(shards)).max(1) as u32;
                config.feeds.extend(
                    feeds.iter().map(|f| FeedConfig { concurrency: f.concurrency.min(feed_concurrency), ..f.clone() }),
                );
                config.batch_delay = settings.batch_delay;
                (*receiver, feeds.iter().map(|f| f.timeout).min().unwrap_or_default())
            }
            Role::BeforeSend(interceptor) => {
                config.interceptors.push(Interceptor { concurrency: concurrency as u32, ..interceptor.clone() });
                (interceptor.receiver, interceptor.timeout)
            }
            Role::TokenCheck { timeout } => {
                config.token_check = Some(*timeout);
                (Receiver::TOKEN_CHECK, *timeout)
            }
            Role::DataSource { interval } => {
                let source = new_backend(DATASOURCE_TIMEOUT)?;
                datasource::start(hub, source, *interval, data_dir).await;
                continue;
            }
        };
        hub.register(receiver, &role.name(), Arc::new(new_backend(timeout)?));
    }
    hub.configure(ConfigSource::Webhooks, config);
    Ok(())
}
