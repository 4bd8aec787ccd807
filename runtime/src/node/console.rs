//! Opens the port of the web console during node startup.

use super::NodeConfig;
use super::start::StartError;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use wukong_http::console::{Console, DEFAULT_ADDR};
use wukong_net::reactor::listen::bind;
use wukong_net::tls::{Credentials, HttpPort, Tls};

/// The web console with its port, which is bound but not served yet.
pub(super) struct ConsolePort {
    pub listener: TcpListener,
    pub addr: SocketAddr,
    pub tls: Option<Arc<Credentials>>,
    pub console: Console,
}

impl ConsolePort {
    /// Binds the console's port and loads the console's stored state.
    ///
    /// Returns `None` if the console is disabled. Also returns `None` if no address is configured and the default port
    /// cannot be bound, so that a second server can start on the same host.
    pub fn open(config: &NodeConfig, tls: &Tls) -> Result<Option<Self>, StartError> {
        let Some(options) = &config.console else { return Ok(None) };
        let addr = options.addr.unwrap_or(DEFAULT_ADDR);
        let (mut listeners, addr) = match bind::listeners(addr, 1) {
            Ok(bound) => bound,
            Err(_) if options.addr.is_none() => return Ok(None),
            Err(error) => {
                return Err(StartError::Listen { purpose: "the console", option: "--manager-addr", addr, error });
            }
        };
        let console = Console::open(options, &config.data_dir, &config.manager_uid, config.manager_token.as_deref());
        Ok(Some(Self {
            listener: listeners.remove(0),
            addr,
            tls: tls.https_credentials(HttpPort::Manager),
            console: console.map_err(StartError::Console)?,
        }))
    }
}
