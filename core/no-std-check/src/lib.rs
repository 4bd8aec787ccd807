//! A build-only check that `wukong-core`, `wukong-proto` and their dependencies do not link `std`.
//!
//! `#![no_std]` does not apply to dependencies, so a default feature of one dependency can bring in clocks, threads or
//! entropy. This library defines a panic handler and an allocator. `std` also defines a panic handler, so the build
//! fails with E0152 (duplicate lang item) if any dependency links `std`. This code never runs.
//!
//! `scripts/no-std-check.sh` builds this library. With `--self-test`, the script also verifies that linking `std`
//! fails the build.
#![no_std]

extern crate alloc;

// An unused dependency is not linked, so both crates must be imported. `wukong-flight` links the whole core.
use wukong_flight as _;
use wukong_proto as _;

use core::alloc::{GlobalAlloc, Layout};

#[panic_handler]
fn panic(_: &core::panic::PanicInfo<'_>) -> ! {
    loop {}
}

/// An allocator that fails every allocation.
struct FailingAllocator;

// SAFETY: `alloc` always returns null, which `GlobalAlloc` defines as allocation failure. No memory is ever allocated,
// so `dealloc` has nothing to free.
unsafe impl GlobalAlloc for FailingAllocator {
    unsafe fn alloc(&self, _: Layout) -> *mut u8 {
        core::ptr::null_mut()
    }
    unsafe fn dealloc(&self, _: *mut u8, _: Layout) {}
}

#[global_allocator]
static ALLOCATOR: FailingAllocator = FailingAllocator;
