//! Upper bounds on allocations, syncs and bytes. The allocator counts per thread, so the tests can run in parallel.

mod links;
mod messages;
mod requests;

use wukong_benches::counting::Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;
