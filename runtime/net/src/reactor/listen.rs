//! Listening sockets for client connections, on the real network and in the simulator.

use crate::tls::Credentials;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::net::{TcpListener, TcpStream};
use wukong_api::Transport;

/// A client port: a listening socket and the protocol that clients use on it.
pub struct Port<L = Acceptor> {
    /// The listening socket.
    pub listener: L,
    /// Whether clients use TCP or WebSocket.
    pub transport: Transport,
    /// The TLS credentials, or `None` for a plaintext port.
    pub tls: Option<Arc<Credentials>>,
}

#[cfg(not(madsim))]
impl Port<std::net::TcpListener> {
    /// Registers the listening socket with the current tokio runtime.
    ///
    /// # Errors
    /// Fails if [`Acceptor::new`] fails.
    pub fn register(self) -> io::Result<Port> {
        Ok(Port { listener: Acceptor::new(self.listener)?, transport: self.transport, tls: self.tls })
    }
}

/// A listening socket that one reactor (a shard's event loop) polls for new connections.
pub struct Acceptor {
    #[cfg(not(madsim))]
    listener: TcpListener,
    #[cfg(madsim)]
    accept: sim::AcceptFuture,
}

#[cfg(not(madsim))]
impl Acceptor {
    /// Registers `listener` with the current tokio runtime, which must be the reactor's runtime.
    ///
    /// # Errors
    /// Fails if the socket cannot be made non-blocking or cannot be registered.
    pub fn new(listener: std::net::TcpListener) -> io::Result<Self> {
        listener.set_nonblocking(true)?;
        Ok(Self { listener: TcpListener::from_std(listener)? })
    }

    pub(super) fn poll_accept(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<(TcpStream, SocketAddr)>> {
        self.listener.poll_accept(cx)
    }
}

#[cfg(madsim)]
impl Acceptor {
    /// Wraps a simulated listener.
    #[must_use]
    pub fn new(listener: TcpListener) -> Self {
        Self { accept: sim::accept(Arc::new(listener)) }
    }

    pub(super) fn poll_accept(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<(TcpStream, SocketAddr)>> {
        let (listener, accepted) = std::task::ready!(self.accept.as_mut().poll(cx));
        self.accept = sim::accept(listener);
        Poll::Ready(accepted)
    }
}

/// The simulated listener has no `poll_accept`, so the acceptor stores and polls an `accept` future.
#[cfg(madsim)]
mod sim {
    use super::{SocketAddr, TcpListener, TcpStream, io};
    use std::pin::Pin;
    use std::sync::Arc;

    pub type AcceptOutput = (Arc<TcpListener>, io::Result<(TcpStream, SocketAddr)>);
    pub type AcceptFuture = Pin<Box<dyn Future<Output = AcceptOutput> + Send>>;

    pub fn accept(listener: Arc<TcpListener>) -> AcceptFuture {
        Box::pin(async move {
            let accepted = listener.accept().await;
            (listener, accepted)
        })
    }
}

/// Binds the listening sockets for all shards of a node.
#[cfg(not(madsim))]
pub mod bind {
    use super::{SocketAddr, io};
    use socket2::{Domain, Protocol, Socket, Type};
    use std::net::TcpListener;

    /// The listen backlog: the number of connections that the kernel queues until they are accepted.
    const BACKLOG: i32 = 4_096;

    fn bind_socket(addr: SocketAddr, reuse_port: bool) -> io::Result<Socket> {
        let socket = Socket::new(Domain::for_address(addr), Type::STREAM, Some(Protocol::TCP))?;
        socket.set_reuse_address(true)?;
        if reuse_port {
            socket.set_reuse_port(true)?;
        }
        if addr.is_ipv6() {
            // Let the wildcard address `::` accept IPv4 clients too. If that is not supported, only IPv6 clients are
            // served.
            let _ = socket.set_only_v6(false);
        }
        socket.bind(&addr.into())?;
        Ok(socket)
    }

    /// Binds `count` sockets to the same address, and returns them together with the bound address.
    ///
    /// The kernel distributes connections over the sockets (`SO_REUSEPORT`). If the port is 0, all sockets use the port
    /// that is assigned to the first one.
    ///
    /// # Errors
    /// Fails if the process cannot bind to the address, or if the address is in use, even by another instance of this
    /// server.
    pub fn listeners(addr: SocketAddr, count: usize) -> io::Result<(Vec<TcpListener>, SocketAddr)> {
        let reuse_port = count > 1;
        if reuse_port && addr.port() != 0 {
            // Check that the port is free by binding once without SO_REUSEPORT. With that option, the bind would
            // succeed even if another server of the same OS user had the port, and the two would silently share it.
            drop(bind_socket(addr, false)?);
        }
        let mut bound_addr = addr;
        let mut listeners = Vec::with_capacity(count);
        for _ in 0..count {
            let socket = bind_socket(bound_addr, reuse_port)?;
            socket.listen(BACKLOG)?;
            let listener = TcpListener::from(socket);
            bound_addr = listener.local_addr()?;
            listeners.push(listener);
        }
        Ok((listeners, bound_addr))
    }
}
