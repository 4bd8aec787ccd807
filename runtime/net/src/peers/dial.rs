//! Dialling one peer for as long as the node runs.

use super::link_manager::LinkManager;
use super::stats::add;
use super::stream::{StreamEnd, dial};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use wukong_api::ids::{LinkClass, NodeId};
use wukong_api::rng::RngStream;

/// The first pause after a failure; doubled with each further one.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// Never returns.
pub(super) async fn dial_loop(manager: Arc<LinkManager>, node: NodeId, addr: String, mut rng: RngStream) {
    let mut backoff = BACKOFF_MIN;
    loop {
        let StreamEnd { was_up, reason } = dial_link(&manager, node, &addr).await;
        if was_up {
            backoff = BACKOFF_MIN;
        } else {
            add(&manager.stats.peer_dials_failed, 1);
            // The first attempts fail in every start, while the other node is still starting. They take some 2 s.
            manager.record_error(node, &reason, backoff == BACKOFF_MAX);
        }
        sleep(with_jitter(backoff, &mut rng)).await;
        backoff = (backoff * 2).min(BACKOFF_MAX);
    }
}

/// Opens the four streams of a link at once. With the first that ends the others end too.
async fn dial_link(manager: &Arc<LinkManager>, node: NodeId, addr: &str) -> StreamEnd {
    let link_id = manager.next_link_id();
    let [control, data, bulk, shard_msg] = LinkClass::ALL.map(|class| dial(manager, node, addr, class, link_id));
    let (control, data, bulk, shard_msg) = (pin!(control), pin!(data), pin!(bulk), pin!(shard_msg));
    tokio::select! {
        biased;
        end = control => end,
        end = data => end,
        end = bulk => end,
        end = shard_msg => end,
    }
}

/// Between a half and the whole: nodes that lost each other together do not come back in step.
fn with_jitter(backoff: Duration, rng: &mut RngStream) -> Duration {
    let half = backoff / 2;
    half + Duration::from_nanos(rng.below(u64::try_from(half.as_nanos()).unwrap_or(u64::MAX).max(1)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jitter_stays_in_upper_half_of_backoff() {
        let mut rng = RngStream::fork(&[3; 32], "x");
        let delays: Vec<Duration> = (0..200).map(|_| with_jitter(BACKOFF_MAX, &mut rng)).collect();
        assert!(delays.iter().all(|delay| (BACKOFF_MAX / 2..=BACKOFF_MAX).contains(delay)));
        assert!(delays.iter().max() > delays.iter().min());
    }
}
