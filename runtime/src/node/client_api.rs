//! Opens the port of the client API during node startup.

use super::{FileBudget, NodeConfig, StartError};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::Arc;
use wukong_http::api::client::{ClientApiOptions, DEFAULT_ADDR, limits};
use wukong_net::reactor::listen::bind;
use wukong_net::tls::{Credentials, HttpPort, Tls};

/// The port of the client API, which is bound but not served yet.
pub(super) struct ClientApiPort {
    pub listener: TcpListener,
    pub addr: SocketAddr,
    pub tls: Option<Arc<Credentials>>,
    /// The connection limit of this port. It is subtracted from the limit of the other client ports.
    pub connections_max: usize,
    pub options: ClientApiOptions,
}

impl ClientApiPort {
    /// Binds the configured address, or else a loopback address for the chat page. Returns `None` if the client API is
    /// disabled, or if neither the operator nor the chat page needs it.
    pub fn open(
        config: &NodeConfig,
        tls: &Tls,
        has_chat_page: bool,
        budget: FileBudget,
    ) -> Result<Option<Self>, StartError> {
        let Some(options) = config.client_api.clone() else { return Ok(None) };
        let (bound, connections_max) = match options.addr {
            Some(addr) => (bind::listeners(addr, 1), limits::CONNECTIONS_MAX),
            None if has_chat_page => {
                // The page reads the port from its settings, so any port works.
                let any_port = |_| bind::listeners((Ipv4Addr::LOCALHOST, 0).into(), 1);
                (bind::listeners(DEFAULT_ADDR, 1).or_else(any_port), limits::CHAT_PAGE_CONNECTIONS_MAX)
            }
            None => return Ok(None),
        };
        let (mut listeners, addr) = bound.map_err(|error| StartError::Listen {
            purpose: "the client API",
            option: "--client-api",
            addr: options.addr.unwrap_or(DEFAULT_ADDR),
            error,
        })?;
        Ok(Some(Self {
            listener: listeners.remove(0),
            addr,
            tls: tls.https_credentials(HttpPort::Client),
            connections_max: connections_max.min(budget.clients / 4),
            options,
        }))
    }
}
