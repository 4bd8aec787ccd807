//! A global allocator that counts allocations per thread and forwards every call to the system allocator.
//!
//! This is the only module of the crate that uses unsafe code.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::ops::AddAssign;

thread_local! {
    static STATS: Cell<AllocStats> = const { Cell::new(AllocStats { allocations: 0, bytes: 0, live_bytes: 0 }) };
}

/// Allocation counts of one thread.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AllocStats {
    /// The number of allocations. A reallocation counts as one if it grows the block.
    pub allocations: u64,
    /// The total bytes requested. A reallocation counts only the bytes that it adds.
    pub bytes: u64,
    /// Bytes allocated minus bytes freed. Negative if more was freed than allocated.
    pub live_bytes: i64,
}

impl AddAssign for AllocStats {
    fn add_assign(&mut self, other: AllocStats) {
        self.allocations += other.allocations;
        self.bytes += other.bytes;
        self.live_bytes += other.live_bytes;
    }
}

/// An allocator that records [`AllocStats`] for each thread.
///
/// Install it in the test or benchmark binary:
/// `#[global_allocator] static ALLOCATOR: CountingAllocator = CountingAllocator;`
pub struct CountingAllocator;

fn record(allocations: u64, bytes: usize, freed: usize) {
    // The thread-local may be unavailable while the thread exits. The counts are no longer needed then.
    let _ = STATS.try_with(|stats| {
        let mut current = stats.get();
        current += AllocStats { allocations, bytes: bytes as u64, live_bytes: bytes as i64 - freed as i64 };
        stats.set(current);
    });
}

// SAFETY: Every method passes its arguments unchanged to the system allocator and returns its result. Counting only
// uses a const-initialized thread-local `Cell`, so it never allocates.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        record(1, layout.size(), 0);
        // SAFETY: The caller upholds the contract of `GlobalAlloc::alloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        record(1, layout.size(), 0);
        // SAFETY: The caller upholds the contract of `GlobalAlloc::alloc_zeroed`.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        record(0, 0, layout.size());
        // SAFETY: The caller upholds the contract of `GlobalAlloc::dealloc`.
        unsafe { System.dealloc(pointer, layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        let (grown, shrunk) = (size.saturating_sub(layout.size()), layout.size().saturating_sub(size));
        record(u64::from(grown > 0), grown, shrunk);
        // SAFETY: The caller upholds the contract of `GlobalAlloc::realloc`.
        unsafe { System.realloc(pointer, layout, size) }
    }
}

/// Returns the allocations that this thread has made since it started.
#[must_use]
pub fn thread_allocs() -> AllocStats {
    STATS.get()
}

/// Runs `work` and returns its result together with the allocations that it made on this thread.
///
/// All counts are zero unless [`CountingAllocator`] is the global allocator.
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
