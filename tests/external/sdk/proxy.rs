//! A proxy between clients and a server, as operators put one there: it cuts off who hears nothing from the server for too long. It also
//! loses answers when it is told to.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

pub struct Proxy {
    address: String,
    state: Arc<ProxyState>,
}

struct ProxyState {
    server_addr: String,
    idle_timeout: Duration,
    drop_responses: AtomicBool,
    /// Connections that were silent for too long.
    idle_timeouts: AtomicUsize,
    /// The server's side of each connection so far.
    server_conns: Mutex<Vec<TcpStream>>,
}

impl Proxy {
    /// In front of the port of a server.
    pub fn start(server_addr: &str, idle_timeout: Duration) -> Proxy {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        let state = Arc::new(ProxyState {
            server_addr: server_addr.to_owned(),
            idle_timeout,
            drop_responses: AtomicBool::new(false),
            idle_timeouts: AtomicUsize::new(0),
            server_conns: Mutex::default(),
        });
        let acceptor_state = state.clone();
        // Ends with the process; a listener has no time-out.
        std::thread::spawn(move || {
            for client in listener.incoming().map_while(Result::ok) {
                acceptor_state.spawn_relay(client);
            }
        });
        Proxy { address, state }
    }

    /// Where clients connect.
    pub fn url(&self, scheme: &str) -> String {
        format!("{scheme}://{}", self.address)
    }

    /// How many connections were cut off for their silence.
    pub fn idle_timeouts(&self) -> usize {
        self.state.idle_timeouts.load(Ordering::Relaxed)
    }

    /// From now on nothing that the server says arrives, or everything again.
    pub fn set_drop_responses(&self, enabled: bool) {
        self.state.drop_responses.store(enabled, Ordering::Relaxed);
    }

    /// Cuts every connection.
    pub fn close_all(&self) {
        for server in self.state.server_conns.lock().expect("nobody panics with it").drain(..) {
            let _ = server.shutdown(Shutdown::Both);
        }
    }
}

impl ProxyState {
    /// Joins a client with the server. Without a server the client is closed.
    fn spawn_relay(self: &Arc<ProxyState>, client: TcpStream) {
        let Ok(server) = TcpStream::connect(&self.server_addr) else { return };
        let copy = |stream: &TcpStream| stream.try_clone().expect("a second handle");
        self.server_conns.lock().expect("nobody panics with it").push(copy(&server));
        server.set_read_timeout(Some(self.idle_timeout)).expect("a time-out");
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
