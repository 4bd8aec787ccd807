//! The system calls of macOS. docs/operations/platforms.md lists the effects of those that it lacks.

use super::Readiness;
use rustix::buffer::spare_capacity;
use rustix::event::kqueue::{Event, EventFilter, EventFlags, kevent, kqueue};
use rustix::fs::OFlags;
use rustix::io::Errno;
use rustix::time::ClockId;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::process::Command;
use std::time::Duration;
use std::{io, ptr};

/// The monotonic clock that keeps running while the host is suspended. The clock of the standard library stops.
pub const CONTINUOUS_CLOCK: ClockId = ClockId::Monotonic;
/// Empty, because macOS has no flag that makes reads bypass the page cache.
pub const DIRECT_IO: OFlags = OFlags::empty();
/// If `true`, [`pin_to_cpu`] is supported.
pub const HAS_CPU_AFFINITY: bool = false;
/// If `true`, `SO_REUSEADDR` lets a socket listen on a port to which another socket is only bound.
pub const CAN_SHARE_BOUND_PORT: bool = false;

/// Does nothing, because the nice value would apply to the whole process.
pub fn lower_thread_priority(_increment: i32) {}

/// Does nothing, because macOS has no `posix_fadvise`.
pub fn evict_from_page_cache(_file: impl AsFd) {}

/// Does nothing, because a thread has no timer slack to set.
pub fn request_precise_timers() {}

/// Fails, because macOS has no transparent huge pages.
pub fn allow_huge_pages(_is_allowed: bool) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Does nothing, because only glibc needs this call.
pub fn trim_c_heap() {}

/// Fails, because macOS cannot pin a thread.
pub fn pin_to_cpu(_cpu: usize) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Does nothing, because macOS has no parent death signal.
pub fn kill_on_parent_exit(_command: &mut Command) {}

/// Waits for sockets with kqueue. Unlike tokio, it is level-triggered, and its timeout is not rounded to milliseconds.
/// Each method fails if its system call does.
pub struct Poller {
    queue: OwnedFd,
    capacity: usize,
}

impl Poller {
    /// Creates a poller that reports up to `capacity` sockets at a time.
    pub fn new(capacity: usize) -> io::Result<Self> {
        Ok(Self { queue: kqueue()?, capacity })
    }

    /// Starts to report `token` while `socket` is readable.
    pub fn add(&self, socket: impl AsFd, token: usize) -> io::Result<()> {
        let fd = socket.as_fd().as_raw_fd();
        self.change(EventFilter::Read(fd), EventFlags::ADD, token)?;
        self.change(EventFilter::Write(fd), EventFlags::ADD | EventFlags::DISABLE, token)
    }

    /// Sets whether an added socket is also reported while it is writable.
    pub fn watch_writes(&self, socket: impl AsFd, token: usize, is_watched: bool) -> io::Result<()> {
        let flags = if is_watched { EventFlags::ENABLE } else { EventFlags::DISABLE };
        self.change(EventFilter::Write(socket.as_fd().as_raw_fd()), flags, token)
    }

    /// Stops reporting `socket`.
    pub fn remove(&self, socket: impl AsFd) -> io::Result<()> {
        let fd = socket.as_fd().as_raw_fd();
        self.change(EventFilter::Read(fd), EventFlags::DELETE, 0)?;
        self.change(EventFilter::Write(fd), EventFlags::DELETE, 0)
    }

    /// Waits up to `timeout` or until a signal arrives, and replaces the content of `ready`.
    pub fn wait(&mut self, timeout: Duration, ready: &mut Vec<Readiness>) -> io::Result<()> {
        // An event contains a pointer, so a poller that kept this buffer could not move to another thread.
        let mut events = Vec::<Event>::with_capacity(self.capacity);
        // SAFETY: The call passes no descriptor, and the descriptors in its results are not used.
        match unsafe { kevent(&self.queue, &[], spare_capacity(&mut events), Some(timeout)) } {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        ready.clear();
        for event in &events {
            let is_writable = matches!(event.filter(), EventFilter::Write(_));
            ready.push(Readiness { token: event.udata().addr(), is_readable: !is_writable, is_writable });
        }
        Ok(())
    }

    fn change(&self, filter: EventFilter, flags: EventFlags, token: usize) -> io::Result<()> {
        let change = Event::new(filter, flags, ptr::without_provenance_mut(token));
        let mut no_events: [Event; 0] = [];
        // SAFETY: The caller borrows the descriptor, and the kernel removes its filters when it is closed.
        unsafe { kevent(&self.queue, &[change], &mut no_events[..], None) }?;
        Ok(())
    }
}
