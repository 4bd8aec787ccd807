//! Runs the independent per-slot scans of an erasure concurrently.

use super::limits;
use futures_util::{StreamExt, stream};
use wukong_api::error::Refusal;

/// Runs at most [`limits::CONCURRENT_SCANS_MAX`] of `scans` at a time, and returns the sum of their counts.
///
/// Returns the error of the first scan in the list that fails, and cancels the later ones.
pub(super) async fn sum_scans<F: Future<Output = Result<u64, Refusal>>>(scans: Vec<F>) -> Result<u64, Refusal> {
    let (mut counts, mut total) = (stream::iter(scans).buffered(limits::CONCURRENT_SCANS_MAX), 0);
    while let Some(count) = counts.next().await {
        total += count?;
    }
    Ok(total)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;
    use tokio::task::yield_now;

    #[tokio::test]
    async fn scans_run_concurrently_up_to_the_limit() {
        let (running, peak) = (&Cell::new(0_usize), &Cell::new(0_usize));
        let scan = |_| async move {
            running.set(running.get() + 1);
            peak.set(peak.get().max(running.get()));
            yield_now().await;
            running.set(running.get() - 1);
            Ok(2)
        };
        assert!(matches!(sum_scans(Vec::from_iter((0..64).map(scan))).await, Ok(128)));
        assert_eq!(peak.get(), limits::CONCURRENT_SCANS_MAX);
    }

    #[tokio::test]
    async fn error_of_the_first_failed_scan_ends_the_scans() {
        let started = &Cell::new(0_usize);
        let scan = |index: usize| async move {
            started.set(started.get() + 1);
            if index == 0 {
                yield_now().await;
                return Err(Refusal::Timeout);
            }
            Err(Refusal::Busy)
        };
        assert!(matches!(sum_scans(Vec::from_iter((0..64).map(scan))).await, Err(Refusal::Timeout)));
        assert!(started.get() <= limits::CONCURRENT_SCANS_MAX);
    }
}
