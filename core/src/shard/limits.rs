//! Limits of the shard's event loop, shutdown and slot transfers.

pub(crate) use crate::limits::*;

use crate::cluster::slot_move::limits::MOVE_TICK;
use crate::config::limits::{OUTBOUND_BYTES_MAX, OUTBOUND_LAGGING_BYTES};
use crate::conn::limits::RECV_OVERHEAD_MAX;
use crate::router::limits::LEASE_DURATION;
use crate::slot::limits::{LEASE_EXPIRY, LEASE_EXPIRY_AFTER_ELECTION, LEASE_QUORUM_TIMEOUT};
use crate::store::limits::{EVENT_IDS_MAX, EVENT_LANES_MAX};
use core::time::Duration;

/// Maximum total size of the frames that a shard holds for a link that is not open yet. Above it, the link is reset.
/// The flow control windows of a link keep a correct peer below this size.
pub const LINK_HELD_BYTES_MAX: usize = 64 * MIB;
/// Time after which a batch of reads responds with the results that it has. It is below `PAGE_ITEM_TIMEOUT`.
pub const READ_BATCH_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum size in bytes of the messages and events in the response to a batch of reads.
pub const READ_BATCH_BYTES_MAX: usize = 8 * MIB;
/// Time that connections closed at the end of `SHUTDOWN_GRACE` have to read their remaining output.
pub const SHUTDOWN_CLOSE_TIMEOUT: Duration = Duration::from_millis(500);
/// Delay before the shutdown flush revisits channels that were still pushing messages to their recipients.
pub const SHUTDOWN_FLUSH_INTERVAL: Duration = Duration::from_millis(20);
/// Backlog at which a shard stops accepting input until it has caught up. The backlog is the length of the shard's run
/// queue (its scheduled work) plus the number of unprocessed messages that the shard has sent to itself.
pub const RUN_QUEUE_THRESHOLD: usize = 65_536;
/// Interval at which the progress of a slot transfer is checked.
pub const TRANSFER_TICK: Duration = Duration::from_millis(10);
/// Part of `SHUTDOWN_GRACE` that is used to transfer slots to other nodes while clients stay connected.
pub const SHUTDOWN_TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);
/// Part of `SHUTDOWN_TRANSFER_TIMEOUT` for which the transfers wait for hook calls.
pub const SHUTDOWN_HOOK_WAIT: Duration = Duration::from_secs(2);
/// Maximum time for which an operator's transfer waits for hook calls. The request must not time out.
pub const OPERATOR_HOOK_WAIT: Duration = Duration::from_secs(CALL_TIMEOUT.as_secs() / 2);
/// Maximum time for which any other planned leader change waits for hook calls. By default, they time out earlier.
///
/// It is well below `BALANCE_BACKOFF`, so that a move continues without a transfer before it tries a target again.
pub const PLANNED_HOOK_WAIT: Duration = Duration::from_secs(20);
/// Interval of the rebalancing check while a slot is waiting to return to its preferred leader.
pub const BALANCE_TICK: Duration = Duration::from_millis(250);
/// Backoff after a failed slot transfer.
pub const BALANCE_BACKOFF: Duration = Duration::from_secs(30);
/// Backoff after the first transfer of a slot that ends because its target hangs. One slow sync can cause that.
pub const FIRST_HANG_BACKOFF: Duration = Duration::from_secs(3);
/// Time for which a leader rejects stream events after each attempt to propose its own removal. It covers the time
/// until the next attempt.
pub const REMOVAL_STREAM_PAUSE: Duration = MOVE_TICK.saturating_mul(2);
/// Maximum number of concurrent rebalancing transfers per shard.
pub const BALANCE_CONCURRENCY: usize = 2;

const _: () = {
    // Two values must each fit in one append batch: the row with a message's stream events, and a log entry with the
    // full content (snapshot) of all streams of a message.
    let names =
        (EVENT_LANES_MAX + 1) * (4 * EVENT_NAME_MAX + EVENT_ERROR_MAX + 64) + EVENT_IDS_MAX * (EVENT_NAME_MAX + 16);
    assert!(EVENT_SNAPSHOT_BYTES_MAX + names <= APPEND_BYTES_MAX);
    // Output that is in flight when a connection starts lagging must fit: a catch-up page (a quarter of the threshold)
    // and one encoded message of maximum size.
    assert!(
        OUTBOUND_LAGGING_BYTES + OUTBOUND_LAGGING_BYTES / 4 + 3 * PAYLOAD_MAX / 2 + RECV_OVERHEAD_MAX
            < OUTBOUND_BYTES_MAX
    );
    // The lease margins must allow for a drift of 2% in each of the two clocks.
    assert!(LEASE_EXPIRY.as_millis() * 98 >= LEASE_DURATION.as_millis() * 102);
    assert!(
        LEASE_EXPIRY_AFTER_ELECTION.as_millis() * 98
            >= (LEASE_QUORUM_TIMEOUT.as_millis() + LEASE_DURATION.as_millis()) * 102
    );
};
