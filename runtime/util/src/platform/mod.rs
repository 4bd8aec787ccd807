//! The system calls that differ between Linux and macOS. Both submodules export the same items.
//!
//! Two differences need no code here. On macOS, `File::sync_all` and `File::sync_data` use `F_FULLFSYNC`, and the build
//! script of the storage crate checks that RocksDB does too. Code that reads `/proc` treats a missing file as an
//! unknown value.

#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "linux")]
pub use linux::*;
#[cfg(target_os = "macos")]
mod macos;
#[cfg(target_os = "macos")]
pub use macos::*;
#[cfg(not(any(target_os = "linux", target_os = "macos")))]
compile_error!("the server supports only Linux and macOS");

/// A socket that [`Poller::wait`] has found ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Readiness {
    /// The token with which the socket was added.
    pub token: usize,
    /// If `true`, a read returns data, the end of the stream or an error.
    pub is_readable: bool,
    /// If `true`, the send buffer has space.
    pub is_writable: bool,
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;
    use std::os::unix::net::UnixStream;
    use std::time::Duration;

    #[test]
    fn poller_reports_a_socket_for_as_long_as_it_is_ready() {
        let (socket, mut peer) = UnixStream::pair().unwrap();
        let mut poller = Poller::new(8).unwrap();
        let wait = |poller: &mut Poller| {
            let mut ready = Vec::new();
            poller.wait(Duration::from_millis(1), &mut ready).unwrap();
            ready
        };
        poller.add(&socket, 7).unwrap();
        assert!(wait(&mut poller).is_empty());
        poller.watch_writes(&socket, 7, true).unwrap();
        assert_eq!(wait(&mut poller), [Readiness { token: 7, is_readable: false, is_writable: true }]);
        poller.watch_writes(&socket, 7, false).unwrap();
        peer.write_all(b"unread").unwrap();
        for _ in 0..2 {
            assert_eq!(wait(&mut poller), [Readiness { token: 7, is_readable: true, is_writable: false }]);
        }
        poller.remove(&socket).unwrap();
        assert!(wait(&mut poller).is_empty());
    }
}
