//! An HTTP relay that lets a test change, delay or drop requests and responses.

use super::ports::{Listener, Port};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;

/// A function that sends a request to the upstream server and returns the response. The response is empty if the server
/// is unreachable.
pub type Forward<'a> = &'a dyn Fn(&[u8]) -> Vec<u8>;

/// A running relay. It stops when it is dropped.
pub struct Relay {
    /// The address that clients connect to, as `HOST:PORT`.
    pub addr: String,
    _listener: Listener,
    _port: Port,
}

impl Relay {
    /// Starts a relay in front of `upstream`. `handle` receives the bytes of each request and returns the bytes of the
    /// response. The relay then closes the connection, so a shortened response looks like a lost connection.
    ///
    /// # Panics
    /// Panics if the relay cannot listen.
    pub fn start(upstream: &str, handle: impl Fn(Vec<u8>, Forward<'_>) -> Vec<u8> + Send + Sync + 'static) -> Self {
        let port = Port::claim();
        let listener = Listener::bind(port.number()).unwrap();
        let (socket, shared) = (listener.duplicate_socket().unwrap(), Arc::new((upstream.to_owned(), handle)));
        socket.set_nonblocking(false).unwrap();
        std::thread::spawn(move || {
            for mut client in socket.incoming().map_while(Result::ok) {
                let shared = shared.clone();
                std::thread::spawn(move || {
                    let (upstream, handle) = &*shared;
                    let request = read_request(&client)?;
                    let response = handle(request, &|request| forward(upstream, request).unwrap_or_default());
                    client.write_all(&response).ok()
                });
            }
        });
        Self { addr: format!("127.0.0.1:{}", port.number()), _listener: listener, _port: port }
    }
}

/// Reads one request, and adds the header `Connection: close` to it.
fn read_request(client: &TcpStream) -> Option<Vec<u8>> {
    let (mut reader, mut head) = (BufReader::new(client), String::new());
    while !head.ends_with("\r\n\r\n") {
        reader.read_line(&mut head).ok().filter(|bytes| *bytes > 0)?;
    }
    let length = head.lines().find_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    reader.read_exact(&mut body).ok()?;
    Some([head.trim_end().as_bytes(), b"\r\nconnection: close\r\n\r\n", &body].concat())
}

fn forward(upstream: &str, request: &[u8]) -> Option<Vec<u8>> {
    let (mut server, mut response) = (TcpStream::connect(upstream).ok()?, Vec::new());
    server.write_all(request).and_then(|()| server.read_to_end(&mut response)).ok()?;
    Some(response)
}

/// Returns the position of the first occurrence of `text` in a request or response.
#[must_use]
pub fn find(message: &[u8], text: &str) -> Option<usize> {
    message.windows(text.len()).position(|window| window == text.as_bytes())
}
