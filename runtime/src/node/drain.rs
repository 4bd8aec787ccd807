//! Waits for the shards to drain their clients before a shutdown, and logs the progress.

use super::Node;
use std::time::Duration;
use tokio::time::Instant;
use wukong_api::limits::DRAIN_STALL_MARGIN;
use wukong_api::state_machine::DrainState;
use wukong_net::inbox::Control;

/// Interval at which the node checks whether the drain is over.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Interval between two log lines about the progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

impl Node {
    /// Stops accepting clients and closes the existing connections gradually, within the configured `drain_time`. The
    /// caller must then call [`Self::shutdown`].
    pub async fn drain(&self, drain_time: Duration) {
        if self.links.is_none() || drain_time.is_zero() {
            return;
        }
        self.inboxes.iter().for_each(|inbox| inbox.push_control(Control::Drain));
        let started_at = Instant::now();
        let mut next_report = started_at;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let states: Vec<DrainState> = self.states.iter().map(|state| state.borrow().drain).collect();
            let elapsed = started_at.elapsed();
            if states.contains(&DrainState::Skipped) {
                return tracing::info!("not draining, because no other node is ready");
            }
            if DrainState::is_over(&states) {
                return tracing::info!(?elapsed, "drained the clients");
            }
            if elapsed >= drain_time + DRAIN_STALL_MARGIN {
                return tracing::warn!(?elapsed, "ending the drain, because a shard is not responding");
            }
            // The first line waits for all shards, so that it shows the full count.
            let is_complete = !states.contains(&DrainState::NotStarted) || elapsed >= PROGRESS_INTERVAL;
            if is_complete && Instant::now() >= next_report {
                let connections: usize = states.iter().copied().map(open_sessions).sum();
                tracing::info!(connections, ?drain_time, "draining: moving the clients to other nodes");
                next_report += PROGRESS_INTERVAL;
            }
        }
    }
}

const fn open_sessions(state: DrainState) -> usize {
    if let DrainState::Running { sessions } = state { sessions } else { 0 }
}
