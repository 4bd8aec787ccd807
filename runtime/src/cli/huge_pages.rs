//! Enables transparent huge pages only for a server that uses a lot of memory.
//!
//! Huge pages save about 2 % of CPU time under load. But the first allocations of each thread then make several MiB
//! resident, which doubles the memory of an idle server.

use std::time::Duration;
use wukong_services::metrics::ProcessStats;
use wukong_util::platform::allow_huge_pages;
use wukong_util::resources::Resources;

/// The resident memory, in bytes, from which huge pages are enabled.
const RESIDENT_BYTES_MIN: u64 = 64 << 20;
/// The available memory, in bytes, below which huge pages stay disabled.
const MEMORY_BYTES_MIN: u64 = 1 << 30;
/// The interval at which the resident memory is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Disables huge pages, and returns a task that enables them again once the memory has grown. Does nothing if the
/// operator has set mimalloc's own variable.
pub fn disable_until_needed() -> impl Future<Output = ()> {
    // If the kernel rejects the call, the server only uses more memory.
    let is_disabled = std::env::var_os("MIMALLOC_ALLOW_THP").is_none() && allow_huge_pages(false).is_ok();
    async move {
        if !is_disabled || Resources::available().memory_bytes < MEMORY_BYTES_MIN {
            return;
        }
        while ProcessStats::read().resident_bytes.is_some_and(|bytes| bytes < RESIDENT_BYTES_MIN) {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
        if let Err(error) = allow_huge_pages(true) {
            tracing::debug!(%error, "failed to enable transparent huge pages");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::thread::transparent_huge_pages_are_disabled;

    #[tokio::test]
    async fn huge_pages_are_enabled_after_the_memory_has_grown() {
        let task = disable_until_needed();
        assert!(transparent_huge_pages_are_disabled().unwrap());
        let _memory = std::hint::black_box(vec![1_u8; RESIDENT_BYTES_MIN as usize]);
        tokio::time::timeout(Duration::from_secs(30), task).await.unwrap();
        assert!(!transparent_huge_pages_are_disabled().unwrap());
    }
}
