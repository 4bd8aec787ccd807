//! Binds the TLS ports for TCP and WebSocket clients.

use super::StartError;
use std::net::{SocketAddr, TcpListener};
use wukong_api::Transport;
use wukong_net::reactor::listen::{Port, bind};
use wukong_net::tls::{Tls, TlsConfig};

/// The bound TLS ports for clients. `wss` (WebSocket) and `tcp` are `None` if that port is not configured.
pub(super) struct TlsPorts {
    pub wss: Option<SocketAddr>,
    pub tcp: Option<SocketAddr>,
    /// The listeners of each shard, indexed by shard ID.
    pub by_shard: Vec<Vec<Port<TcpListener>>>,
}

impl TlsPorts {
    /// Binds one listener per shard for each configured TLS port.
    pub fn bind(settings: &TlsConfig, tls: &Tls, shards: usize) -> Result<Self, StartError> {
        let mut by_shard: Vec<Vec<_>> = (0..shards).map(|_| Vec::new()).collect();
        let mut listen = |purpose, option, transport, addr: Option<SocketAddr>| -> Result<_, StartError> {
            let Some((addr, credentials)) = addr.zip(tls.public.as_ref()) else { return Ok(None) };
            let (listeners, bound) =
                bind::listeners(addr, shards).map_err(|error| StartError::Listen { purpose, option, addr, error })?;
            for (ports, listener) in by_shard.iter_mut().zip(listeners) {
                ports.push(Port { listener, transport, tls: Some(credentials.clone()) });
            }
            Ok(Some(bound))
        };
        let wss = listen("clients (WebSocket with TLS)", "--wss-addr", Transport::WebSocket, settings.wss)?;
        let tcp = listen("clients (TCP with TLS)", "--tls-tcp-addr", Transport::Tcp, settings.tcp)?;
        Ok(Self { wss, tcp, by_shard })
    }
}
