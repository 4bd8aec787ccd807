//! Returns the memory that RocksDB and SQLite have freed to the operating system.
//!
//! Both use the C allocator. glibc assigns threads to separate arenas, and shrinks an arena only at its end. Many
//! threads fill the block cache, so the arenas together grow beyond the size of that cache.

use std::time::Duration;
use wukong_util::platform::trim_c_heap;
use wukong_util::resources::Resources;

const TRIM_INTERVAL: Duration = Duration::from_secs(10);

/// Trims the heap periodically on a small host. Returns at once on a large one, which has memory to spare, and whose
/// large arenas a trim would lock for longer.
pub async fn trim_periodically() {
    if Resources::available().buffer_divisor() == 1 {
        return;
    }
    loop {
        tokio::time::sleep(TRIM_INTERVAL).await;
        trim_c_heap();
    }
}
