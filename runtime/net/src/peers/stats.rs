//! Counters for the links between nodes, exported as the `wukongim_peer_*` metrics.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

macro_rules! stats {
    ($($(#[doc = $doc:literal])+ $name:ident,)*) => {
        /// Monotonic counters since the process started, updated by the stream tasks and the reactors.
        #[derive(Debug, Default)]
        pub(super) struct PeerCounters { $(pub $name: AtomicU64,)* }

        wukong_api::counters! {
            /// A snapshot of the link counters.
            PeerStats: $($(#[doc = $doc])+ $name,)*
        }

        impl PeerCounters {
            pub fn snapshot(&self) -> PeerStats {
                PeerStats { $($name: self.$name.load(Relaxed),)* }
            }
        }
    };
}

stats! {
    /// Times that a link to another node came up.
    peer_links_up,
    /// Times that a link to another node went down.
    peer_links_down,
    /// Failed attempts to open a link.
    peer_dials_failed,
    /// Streams that this node rejected during the handshake.
    peer_streams_refused,
    /// Unauthenticated connections closed because they timed out, sent too much data, or were the oldest at a
    /// connection limit.
    peer_unauthenticated_closed,
    /// Frames queued for sending to other nodes.
    peer_frames_out,
    /// Bytes of frames queued for sending to other nodes.
    peer_bytes_out,
    /// Frames received from other nodes and delivered to the shards.
    peer_frames_in,
    /// Bytes of frames received from other nodes and delivered to the shards.
    peer_bytes_in,
    /// Outbound frames dropped because the link to their node was down.
    peer_frames_without_link,
    /// Outbound data, bulk and shard message frames dropped because the send queue was full.
    peer_frames_dropped,
    /// Links closed because the control queue was full.
    peer_control_overflows,
    /// Links closed because the peer sent a frame without a valid destination shard.
    peer_violations,
    /// Times that reading from a stream was paused because a shard's inbox was over its limit.
    peer_reads_paused,
}

pub(super) fn add(counter: &AtomicU64, n: usize) {
    counter.fetch_add(n as u64, Relaxed);
}
