//! The dial loops. Each one opens the link (the long-lived connection) to one other node, and reopens the link whenever
//! it goes down.

use super::link_manager::LinkManager;
use super::stats::add;
use super::stream::{StreamEnd, dial};
use crate::io_threads::{IoThreads, TaskGuard};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::sleep;
use wukong_api::ids::{LinkClass, NodeId};
use wukong_api::limits::STORE_CHECK_WAIT;
use wukong_api::rng::RngStream;

/// Initial backoff after a failed dial. It doubles with each further failure, up to [`BACKOFF_MAX`].
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(2);

// A node that starts must still wait for this node after a dial has timed out and the backoff has passed. One second
// remains for the handshake.
const _: () =
    assert!(super::CONNECT_TIMEOUT.as_millis() + BACKOFF_MAX.as_millis() + 1_000 <= STORE_CHECK_WAIT.as_millis());

/// Keeps one dial loop in `tasks` for each node that this node dials. Never returns. The caller must abort the tasks.
pub(super) async fn run_dial_loops(
    manager: &Arc<LinkManager>,
    threads: &IoThreads,
    tasks: &mut BTreeMap<NodeId, JoinHandle<()>>,
) {
    loop {
        let nodes = manager.nodes_to_dial();
        tasks.retain(|node, task| {
            let is_needed = nodes.contains(node) && !task.is_finished();
            if !is_needed {
                task.abort();
            }
            is_needed
        });
        for node in nodes {
            tasks.entry(node).or_insert_with(|| tokio::spawn(dial_loop(manager.clone(), threads.clone(), node)));
        }
        manager.peers_changed.notified().await;
    }
}

/// Dials `node`, serves the link, and redials with exponential backoff when the link ends. Returns if `node` is no
/// longer a peer.
async fn dial_loop(manager: Arc<LinkManager>, threads: IoThreads, node: NodeId) {
    let mut rng = RngStream::fork(&manager.seed, &format!("peer dial {node}"));
    let mut backoff = BACKOFF_MIN;
    while let Some(addr) = manager.addr(node) {
        let StreamEnd { was_up, reason } = dial_link(&manager, &threads, node, &addr).await;
        if was_up {
            backoff = BACKOFF_MIN;
        } else {
            add(&manager.stats.peer_dials_failed, 1);
            // Warn only once the backoff has reached its maximum, after about 2 s. The first attempts routinely fail at
            // startup, while the other node is still starting.
            manager.record_error(node, &reason, backoff == BACKOFF_MAX);
        }
        sleep(with_jitter(backoff, &mut rng)).await;
        backoff = (backoff * 2).min(BACKOFF_MAX);
    }
}

/// Opens and serves the five streams of a link (one per [`LinkClass`]), each in its own task. When one stream ends, the
/// others are dropped.
async fn dial_link(manager: &Arc<LinkManager>, threads: &IoThreads, node: NodeId, addr: &str) -> StreamEnd {
    let link_id = manager.next_link_id();
    let (end_tx, mut ends) = mpsc::channel(1);
    let _streams = LinkClass::ALL.map(move |class| {
        let manager = manager.clone();
        let addr = addr.to_owned();
        let end_tx = end_tx.clone();
        TaskGuard(threads.spawn(async move {
            // Only the first end is needed.
            let _ = end_tx.try_send(dial(&manager, node, &addr, class, link_id).await);
        }))
    });
    ends.recv().await.unwrap_or_else(|| StreamEnd::before_link_up("this node is shutting down"))
}

/// Returns a random delay between half of `backoff` and `backoff`, so that nodes that were disconnected at the same
/// time do not reconnect at the same time.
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
