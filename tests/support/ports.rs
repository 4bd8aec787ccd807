//! Reserves TCP ports for a test, so that a server can restart on the same ports without another test taking them.
//!
//! A port is claimed by locking a file. Binding a socket would not work: the test would have to close that socket
//! before the server starts, and the port would be free again whenever the server is down. The ports are below the
//! system's ephemeral range, so outgoing connections do not use them.

use std::fs::{self, File};
use std::io;
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::os::fd::OwnedFd;

const PORT_MIN: u16 = 20_000;
const PORT_MAX: u16 = 31_999;

/// A port of 127.0.0.1 that is reserved until this value is dropped.
#[derive(Debug)]
pub struct Port {
    number: u16,
    /// The locked file that marks the port as claimed. Closing it releases the lock.
    _claim: File,
}

impl Port {
    /// Reserves a port that has no listener and that no other test has claimed.
    ///
    /// # Panics
    /// Panics if no port is free or the lock files cannot be created.
    #[must_use]
    pub fn claim() -> Port {
        // The lock files of another user are not writable.
        let folder = std::env::temp_dir().join(format!("wukongim-test-ports-{}", rustix::process::geteuid().as_raw()));
        fs::create_dir_all(&folder).unwrap_or_else(|e| panic!("cannot create {}: {e}", folder.display()));
        let count = PORT_MAX - PORT_MIN + 1;
        let start = u16::from_be_bytes(wukong_client::sys::random()) % count;
        for offset in 0..count {
            let number = PORT_MIN + (start + offset) % count;
            let path = folder.join(number.to_string());
            let Ok(claim) = File::options().create(true).append(true).open(&path) else {
                continue;
            };
            if claim.try_lock().is_ok() && Listener::bind(number).is_ok() {
                return Port { number, _claim: claim };
            }
        }
        panic!("no free port between {PORT_MIN} and {PORT_MAX}");
    }

    /// Returns the TCP port number.
    #[must_use]
    pub fn number(&self) -> u16 {
        self.number
    }
}

/// A listener on 127.0.0.1 whose port can be bound again as soon as the listener is dropped.
///
/// Dropping the listener calls `shutdown` on the socket. Closing the socket would not be enough: if another thread is
/// spawning a child process, the child briefly holds a copy of every socket, and that copy keeps listening.
#[derive(Debug)]
pub struct Listener(TcpStream);

impl Listener {
    /// Listens on `port` of 127.0.0.1.
    ///
    /// # Errors
    /// Fails if the port is in use.
    pub fn bind(port: u16) -> io::Result<Listener> {
        // Store the socket as a `TcpStream`, because `TcpListener` has no `shutdown` method.
        Ok(Listener(OwnedFd::from(TcpListener::bind((Ipv4Addr::LOCALHOST, port))?).into()))
    }

    /// Returns a duplicate of the socket for accepting connections.
    ///
    /// # Errors
    /// Fails if too many files are open.
    pub fn duplicate_socket(&self) -> io::Result<TcpListener> {
        Ok(OwnedFd::from(self.0.try_clone()?).into())
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        let _ = self.0.shutdown(Shutdown::Both);
    }
}

/// The ports of one server.
#[derive(Debug)]
pub struct Ports {
    /// Port for TCP clients.
    pub tcp: Port,
    /// Port for WebSocket clients.
    pub ws: Port,
    /// Port of the HTTP API.
    pub http: Port,
}

impl Ports {
    /// Reserves three ports with [`Port::claim`].
    #[must_use]
    pub fn claim() -> Ports {
        Ports { tcp: Port::claim(), ws: Port::claim(), http: Port::claim() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_is_released_while_socket_copy_is_open() {
        let port = Port::claim();
        let listener = Listener::bind(port.number()).unwrap();
        let _copy = listener.duplicate_socket().unwrap();
        assert!(Listener::bind(port.number()).is_err());
        drop(listener);
        Listener::bind(port.number()).unwrap();
    }
}
