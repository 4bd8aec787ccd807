//! A TCP proxy between clients and a server. Like a typical load balancer, it closes a connection on which the server
//! has sent nothing for too long. Tests can also make the proxy drop the server's responses.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// A handle to a running proxy.
pub struct Proxy {
    address: String,
    state: Arc<ProxyState>,
}

/// The state that the handle shares with the relay threads.
struct ProxyState {
    server_addr: String,
    idle_timeout: Duration,
    drop_responses: AtomicBool,
    /// Number of connections that were closed by the idle timeout.
    idle_timeouts: AtomicUsize,
    /// The proxy's socket to the server, for each connection that was opened since the last `close_all`.
    server_conns: Mutex<Vec<TcpStream>>,
}

impl Proxy {
    /// Starts a proxy for `server_addr` on a free local port.
    pub fn start(server_addr: &str, idle_timeout: Duration) -> Proxy {
        let listener = TcpListener::bind("127.0.0.1:0").expect("failed to bind the proxy port");
        let address = listener.local_addr().expect("failed to get the proxy address").to_string();
        let state = Arc::new(ProxyState {
            server_addr: server_addr.to_owned(),
            idle_timeout,
            drop_responses: AtomicBool::new(false),
            idle_timeouts: AtomicUsize::new(0),
            server_conns: Mutex::default(),
        });
        let acceptor_state = state.clone();
        // This thread runs until the process exits, because `accept` has no timeout.
        std::thread::spawn(move || {
            for client in listener.incoming().map_while(Result::ok) {
                acceptor_state.spawn_relay(client);
            }
        });
        Proxy { address, state }
    }

    /// Returns the proxy's URL with the given scheme.
    pub fn url(&self, scheme: &str) -> String {
        format!("{scheme}://{}", self.address)
    }

    /// Returns the number of connections that were closed by the idle timeout.
    pub fn idle_timeouts(&self) -> usize {
        self.state.idle_timeouts.load(Ordering::Relaxed)
    }

    /// Sets whether the proxy discards all data from the server instead of forwarding it.
    pub fn set_drop_responses(&self, enabled: bool) {
        self.state.drop_responses.store(enabled, Ordering::Relaxed);
    }

    /// Closes all open connections.
    pub fn close_all(&self) {
        for server in self.state.server_conns.lock().expect("lock poisoned").drain(..) {
            let _ = server.shutdown(Shutdown::Both);
        }
    }
}

impl ProxyState {
    /// Connects to the server and spawns one relay thread per direction. Closes `client` if the server is unreachable.
    fn spawn_relay(self: &Arc<ProxyState>, client: TcpStream) {
        let Ok(server) = TcpStream::connect(&self.server_addr) else { return };
        let copy = |stream: &TcpStream| stream.try_clone().expect("failed to clone the socket");
        self.server_conns.lock().expect("lock poisoned").push(copy(&server));
        server.set_read_timeout(Some(self.idle_timeout)).expect("failed to set the read timeout");
        let (mut to_server, mut to_client) = ((copy(&client), copy(&server)), (server, client));
        std::thread::spawn(move || {
            let _ = std::io::copy(&mut to_server.0, &mut to_server.1);
            let _ = to_server.1.shutdown(Shutdown::Both);
        });
        let state = self.clone();
        std::thread::spawn(move || {
            state.relay_to_client(&mut to_client.0, &mut to_client.1);
            let _ = to_client.0.shutdown(Shutdown::Both);
            let _ = to_client.1.shutdown(Shutdown::Both);
        });
    }

    fn relay_to_client(&self, server: &mut TcpStream, client: &mut TcpStream) {
        let mut buffer = [0; 16 << 10];
        loop {
            match server.read(&mut buffer) {
                Ok(0) => return,
                Ok(_) if self.drop_responses.load(Ordering::Relaxed) => {}
                Ok(length) if client.write_all(&buffer[..length]).is_ok() => {}
                Err(error) if matches!(error.kind(), std::io::ErrorKind::WouldBlock | std::io::ErrorKind::TimedOut) => {
                    self.idle_timeouts.fetch_add(1, Ordering::Relaxed);
                    return;
                }
                _ => return,
            }
        }
    }
}
