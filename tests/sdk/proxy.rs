//! A proxy between clients and a server, as operators put one there: it cuts off who hears nothing from the server for too long. It also
//! loses answers when it is told to.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use wukong_tests::support::wait_for;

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

/// A proxy for the TCP port that passes on no RECV with the flag `dup`, and lets clients wait for a server that is down. Returns its URL.
pub fn without_duplicates(server: String) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("tcp://{}", listener.local_addr().expect("an address"));
    std::thread::spawn(move || {
        for client in listener.incoming().map_while(Result::ok) {
            let server = wait_for("the server", Duration::from_secs(120), || TcpStream::connect(&server).ok());
            let up = Arc::new((client, server));
            let down = up.clone();
            std::thread::spawn(move || (std::io::copy(&mut &up.0, &mut &up.1), up.1.shutdown(Shutdown::Both)));
            std::thread::spawn(move || (pass_frames(&down.1, &down.0), down.0.shutdown(Shutdown::Both)));
        }
    });
    url
}

fn pass_frames(mut server: &TcpStream, mut client: &TcpStream) -> std::io::Result<()> {
    const PONG: u8 = 8;
    /// The type and the highest flag.
    const RECV_DUP: u8 = 0b0101_1000;
    loop {
        let (mut frame, mut length) = (vec![0], 0);
        server.read_exact(&mut frame)?;
        let mut more = frame[0] >> 4 != PONG;
        while more {
            let mut digit = [0];
            server.read_exact(&mut digit)?;
            length |= u64::from(digit[0] & 0x7f) << (7 * (frame.len() - 1));
            more = digit[0] > 0x7f;
            frame.extend(digit);
        }
        server.take(length).read_to_end(&mut frame)?;
        if frame[0] & 0b1111_1000 != RECV_DUP {
            client.write_all(&frame)?;
        }
    }
}
