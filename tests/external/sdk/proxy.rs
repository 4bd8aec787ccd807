//! A proxy between clients and a server, as operators put one there: it cuts off who hears nothing from the server for too long. It also
//! loses answers when it is told to.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

pub struct Proxy {
    address: String,
    shared: Arc<Shared>,
}

struct Shared {
    server: String,
    silence_max: Duration,
    mute: AtomicBool,
    /// Connections that were silent for too long.
    silent: AtomicUsize,
    /// The server's side of each connection so far.
    servers: Mutex<Vec<TcpStream>>,
}

impl Proxy {
    /// In front of the port of a server.
    pub fn start(server: &str, silence_max: Duration) -> Proxy {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        let shared = Arc::new(Shared {
            server: server.to_owned(),
            silence_max,
            mute: AtomicBool::new(false),
            silent: AtomicUsize::new(0),
            servers: Mutex::default(),
        });
        let own = shared.clone();
        // Ends with the process; a listener has no time-out.
        std::thread::spawn(move || {
            for client in listener.incoming().map_while(Result::ok) {
                own.join(client);
            }
        });
        Proxy { address, shared }
    }

    /// Where clients connect.
    pub fn url(&self, scheme: &str) -> String {
        format!("{scheme}://{}", self.address)
    }

    /// How many connections were cut off for their silence.
    pub fn silent(&self) -> usize {
        self.shared.silent.load(Ordering::Relaxed)
    }

    /// From now on nothing that the server says arrives, or everything again.
    pub fn mute(&self, mute: bool) {
        self.shared.mute.store(mute, Ordering::Relaxed);
    }

    /// Cuts every connection.
    pub fn cut(&self) {
        for server in self.shared.servers.lock().expect("nobody panics with it").drain(..) {
            let _ = server.shutdown(Shutdown::Both);
        }
    }
}

impl Shared {
    /// Joins a client with the server. Without a server the client is closed.
    fn join(self: &Arc<Shared>, client: TcpStream) {
        let Ok(server) = TcpStream::connect(&self.server) else { return };
        let copy = |stream: &TcpStream| stream.try_clone().expect("a second handle");
        self.servers.lock().expect("nobody panics with it").push(copy(&server));
        server.set_read_timeout(Some(self.silence_max)).expect("a time-out");
        let (mut up, mut down) = ((copy(&client), copy(&server)), (server, client));
        std::thread::spawn(move || {
            let _ = std::io::copy(&mut up.0, &mut up.1);
            let _ = up.1.shutdown(Shutdown::Both);
        });
        let shared = self.clone();
        std::thread::spawn(move || {
            shared.pass_on(&mut down.0, &mut down.1);
            let _ = down.0.shutdown(Shutdown::Both);
            let _ = down.1.shutdown(Shutdown::Both);
        });
    }

    fn pass_on(&self, server: &mut TcpStream, client: &mut TcpStream) {
        let mut buffer = [0; 16 << 10];
        loop {
            match server.read(&mut buffer) {
                Ok(0) => return,
                Ok(_) if self.mute.load(Ordering::Relaxed) => {}
                Ok(length) if client.write_all(&buffer[..length]).is_ok() => {}
                Err(error) if matches!(error.kind(), std::io::ErrorKind::WouldBlock | std::io::ErrorKind::TimedOut) => {
                    self.silent.fetch_add(1, Ordering::Relaxed);
                    return;
                }
                _ => return,
            }
        }
    }
}
