//! Ports that a server can be started on again and again: nobody else gets them meanwhile.
//!
//! A bound socket would not do: the server shares its ports among threads (SO_REUSEPORT), so two servers could end up on
//! one port without noticing. Ports are claimed by a lock on a file instead, below the range from which the system takes
//! the ports of outgoing connections.

use std::fs::{self, File};
use std::io;
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::os::fd::OwnedFd;

const PORT_MIN: u16 = 20_000;
const PORT_MAX: u16 = 31_999;

/// A claimed port of 127.0.0.1.
#[derive(Debug)]
pub struct Port {
    number: u16,
    _claim: File,
}

impl Port {
    /// A port that nothing listens on and no other test has.
    ///
    /// # Panics
    /// There is none left, or the files that claim them cannot be made.
    #[must_use]
    pub fn claim() -> Port {
        let folder = std::env::temp_dir().join("wukongim-test-ports");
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

    #[must_use]
    pub fn number(&self) -> u16 {
        self.number
    }
}

/// Listens at a port of 127.0.0.1, which can be bound again as soon as this is dropped.
///
/// Closing would not do. While another thread starts a process, that process holds a copy of every socket, and the copy goes on listening.
#[derive(Debug)]
pub struct Listener(TcpStream);

impl Listener {
    /// # Errors
    /// The port is taken.
    pub fn bind(port: u16) -> io::Result<Listener> {
        // Only a stream has `shutdown`.
        Ok(Listener(OwnedFd::from(TcpListener::bind((Ipv4Addr::LOCALHOST, port))?).into()))
    }

    /// A handle to accept with.
    ///
    /// # Errors
    /// Too many files are open.
    pub fn handle(&self) -> io::Result<TcpListener> {
        Ok(OwnedFd::from(self.0.try_clone()?).into())
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        let _ = self.0.shutdown(Shutdown::Both);
    }
}

/// What one server listens on.
#[derive(Debug)]
pub struct Ports {
    pub tcp: Port,
    pub ws: Port,
    pub http: Port,
}

impl Ports {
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
        let _copy = listener.handle().unwrap();
        assert!(Listener::bind(port.number()).is_err());
        drop(listener);
        Listener::bind(port.number()).unwrap();
    }
}
