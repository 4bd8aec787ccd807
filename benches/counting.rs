//! An allocator that counts, and the one place with unsafe code: it passes every call on to the system's.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::ops::AddAssign;

thread_local! {
    static STATS: Cell<AllocStats> = const { Cell::new(AllocStats { allocations: 0, bytes: 0, live_bytes: 0 }) };
}

/// What the current thread allocated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AllocStats {
    /// Allocations, a growing reallocation included.
    pub allocations: u64,
    /// Bytes asked for by them; of a reallocation, what it added.
    pub bytes: u64,
    /// Bytes allocated less bytes freed.
    pub live_bytes: i64,
}

impl AddAssign for AllocStats {
    fn add_assign(&mut self, other: AllocStats) {
        self.allocations += other.allocations;
        self.bytes += other.bytes;
        self.live_bytes += other.live_bytes;
    }
}

/// The counting allocator; a program that wants counts installs it:
/// `#[global_allocator] static ALLOCATOR: Counting = Counting;`
pub struct CountingAllocator;

fn record(allocations: u64, bytes: usize, freed: usize) {
    // During the end of a thread its count is gone, and nobody asks.
    let _ = STATS.try_with(|stats| {
        let mut current = stats.get();
        current += AllocStats { allocations, bytes: bytes as u64, live_bytes: bytes as i64 - freed as i64 };
        stats.set(current);
    });
}

// SAFETY: every method hands its arguments unchanged to the system's allocator and returns its answer; counting
// touches a thread-local cell that is initialised at compile time and so never allocates.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        record(1, layout.size(), 0);
        // SAFETY: as promised by our caller.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        record(1, layout.size(), 0);
        // SAFETY: as promised by our caller.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        record(0, 0, layout.size());
        // SAFETY: as promised by our caller.
        unsafe { System.dealloc(pointer, layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        let (grown, shrunk) = (size.saturating_sub(layout.size()), layout.size().saturating_sub(size));
        record(u64::from(grown > 0), grown, shrunk);
        // SAFETY: as promised by our caller.
        unsafe { System.realloc(pointer, layout, size) }
    }
}

/// What `work` allocates on this thread. Zeros where [`Counting`] is not installed.
pub fn count_allocs<T>(work: impl FnOnce() -> T) -> (T, AllocStats) {
    let before = STATS.get();
    let result = work();
    let after = STATS.get();
    let stats = AllocStats {
        allocations: after.allocations - before.allocations,
        bytes: after.bytes - before.bytes,
        live_bytes: after.live_bytes - before.live_bytes,
    };
    (result, stats)
}
