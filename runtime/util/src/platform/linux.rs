//! The system calls of Linux.

use super::Readiness;
use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::fs::{Advice, OFlags, fadvise};
use rustix::io::Errno;
use rustix::process::{Signal, getpid, getppid, set_parent_process_death_signal};
use rustix::thread::{CpuSet, sched_setaffinity};
use rustix::time::{ClockId, Timespec};
use std::io;
use std::num::NonZeroU64;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

/// The monotonic clock that keeps running while the host is suspended.
pub const CONTINUOUS_CLOCK: ClockId = ClockId::Boottime;
/// The flag that makes reads bypass the page cache. Not all file systems accept it.
pub const DIRECT_IO: OFlags = OFlags::DIRECT;
/// If `true`, [`pin_to_cpu`] is supported.
pub const HAS_CPU_AFFINITY: bool = true;
/// If `true`, `SO_REUSEADDR` lets a socket listen on a port to which another socket is only bound.
pub const CAN_SHARE_BOUND_PORT: bool = true;

/// Adds `increment` to the nice value of the calling thread, which new threads inherit. The priority only affects
/// performance, so a failure is ignored.
pub fn lower_thread_priority(increment: i32) {
    let _ = rustix::process::nice(increment);
}

/// Asks the kernel to drop `file` from the page cache.
pub fn evict_from_page_cache(file: impl AsFd) {
    let _ = fadvise(file, 0, None, Advice::DontNeed);
}

/// Asks the kernel to wake the calling thread on time, instead of up to 50 µs late.
pub fn request_precise_timers() {
    let _ = rustix::thread::set_current_timer_slack(NonZeroU64::new(1));
}

/// Allows or forbids transparent huge pages for this process. Fails if the kernel has no such setting.
pub fn allow_huge_pages(is_allowed: bool) -> io::Result<()> {
    Ok(rustix::thread::disable_transparent_huge_pages(!is_allowed)?)
}

/// Returns the free pages of glibc's allocator to the kernel. Does nothing with another C library.
pub fn trim_c_heap() {
    // SAFETY: `malloc_trim` is thread-safe and has no preconditions.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::malloc_trim(0);
    }
}

/// Pins the calling thread to `cpu`. Fails if the CPU does not exist or this process may not use it.
pub fn pin_to_cpu(cpu: usize) -> io::Result<()> {
    if cpu >= CpuSet::MAX_CPU {
        return Err(Errno::INVAL.into());
    }
    let mut set = CpuSet::new();
    set.set(cpu);
    Ok(sched_setaffinity(None, &set)?)
}

/// Makes the kernel kill the process of `command` when the thread that spawns it exits, even after a SIGKILL.
pub fn kill_on_parent_exit(command: &mut Command) {
    let parent = getpid();
    let set_death_signal = move || -> io::Result<()> {
        set_parent_process_death_signal(Some(Signal::KILL))?;
        // The parent may have died before the death signal was set.
        if getppid() == Some(parent) { Ok(()) } else { Err(io::ErrorKind::Other.into()) }
    };
    // SAFETY: The closure runs between fork and exec. It only makes two system calls, takes no lock and does not
    // allocate.
    unsafe { command.pre_exec(set_death_signal) };
}

/// Waits for sockets with epoll. Unlike tokio, it is level-triggered, and its timeout is not rounded to milliseconds.
/// Each method fails if its system call does.
pub struct Poller {
    epoll: OwnedFd,
    events: Vec<epoll::Event>,
}

impl Poller {
    /// Creates a poller that reports up to `capacity` sockets at a time.
    pub fn new(capacity: usize) -> io::Result<Self> {
        Ok(Self { epoll: epoll::create(CreateFlags::CLOEXEC)?, events: Vec::with_capacity(capacity) })
    }

    /// Starts to report `token` while `socket` is readable.
    pub fn add(&self, socket: impl AsFd, token: usize) -> io::Result<()> {
        Ok(epoll::add(&self.epoll, socket, EventData::new_u64(token as u64), EventFlags::IN)?)
    }

    /// Sets whether an added socket is also reported while it is writable.
    pub fn watch_writes(&self, socket: impl AsFd, token: usize, is_watched: bool) -> io::Result<()> {
        let flags = if is_watched { EventFlags::IN | EventFlags::OUT } else { EventFlags::IN };
        Ok(epoll::modify(&self.epoll, socket, EventData::new_u64(token as u64), flags)?)
    }

    /// Stops reporting `socket`.
    pub fn remove(&self, socket: impl AsFd) -> io::Result<()> {
        Ok(epoll::delete(&self.epoll, socket)?)
    }

    /// Waits up to `timeout` or until a signal arrives, and replaces the content of `ready`.
    pub fn wait(&mut self, timeout: Duration, ready: &mut Vec<Readiness>) -> io::Result<()> {
        self.collect_events()?;
        if self.events.is_empty() && !timeout.is_zero() {
            // `epoll_wait` would round the timeout up to milliseconds.
            let timeout = Timespec { tv_sec: timeout.as_secs().cast_signed(), tv_nsec: timeout.subsec_nanos().into() };
            let result = poll(&mut [PollFd::new(&self.epoll, PollFlags::IN)], Some(&timeout));
            match result {
                Ok(0) | Err(Errno::INTR) => {}
                Ok(_) => self.collect_events()?,
                Err(error) => return Err(error.into()),
            }
        }
        ready.clear();
        for event in &self.events {
            let data = event.data;
            let flags = event.flags;
            ready.push(Readiness {
                token: data.u64() as usize,
                is_readable: flags.intersects(EventFlags::IN | EventFlags::HUP | EventFlags::ERR),
                is_writable: flags.contains(EventFlags::OUT),
            });
        }
        Ok(())
    }

    fn collect_events(&mut self) -> io::Result<()> {
        self.events.clear();
        match epoll::wait(&self.epoll, spare_capacity(&mut self.events), Some(&Timespec::default())) {
            Ok(_) | Err(Errno::INTR) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

#[cfg(test)]
#[cfg(target_env = "gnu")]
mod tests {
    use super::*;

    fn resident_kib() -> usize {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        status.split_whitespace().skip_while(|word| *word != "RssAnon:").nth(1).unwrap().parse().unwrap()
    }

    #[test]
    fn trim_releases_free_memory_between_allocations() {
        let blocks: Vec<Vec<u8>> = std::hint::black_box(vec![vec![1; 16 << 10]; 4_096]);
        let _remaining: Vec<Vec<u8>> = std::hint::black_box(blocks.into_iter().step_by(16).collect());
        let before = resident_kib();
        trim_c_heap();
        assert!(resident_kib() + (32 << 10) < before, "{before} KiB before, {} KiB after", resident_kib());
    }
}
