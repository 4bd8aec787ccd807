//! Upper bounds on allocations, syncs and bytes. The allocator counts per thread, so the tests can run in parallel.

mod links;
mod messages;
mod requests;

use wukong_benches::counting::CountingAllocator;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;
