//! The last checks of a run. When the workload has stopped, nothing may be in flight, and every counter that is used
//! for admission control must be back at zero.
//!
//! Some checks depend on the scenario's [`RecoveryLength`]. With a *long recovery*, the run stays idle long enough for
//! retries to end and for idle channels to be evicted from memory. With a *short recovery*, the run skips that wait.

use super::{Event, Phase, World};
use crate::disk::Disk;
use crate::state_machine::SimStateMachine;
use wukong_check::clock::SEC;
use wukong_check::history::{ConnIx, Event as HistoryEvent};
use wukong_check::scenario::RecoveryLength;
use wukong_check::scenario::fault::FaultKind;
use wukong_core::CloseCause;
use wukong_core::channel::limits::{STREAM_IDLE_TIMEOUT, STREAM_SWEEP_INTERVAL};
use wukong_core::ids::slot_of;
use wukong_core::store::{Family, keys};

/// Time that the shards get to become idle, in nanoseconds. They may still be deleting the entries of replaced member,
/// deny and allow lists, a few rows at a time.
const IDLE_CHECK_TIMEOUT: u64 = 30 * SEC;
/// Time within which the buffered text of an inactive streamed message is evicted, in nanoseconds.
const STREAM_EXPIRY_WAIT: u64 = (STREAM_IDLE_TIMEOUT.as_secs() + 2 * STREAM_SWEEP_INTERVAL.as_secs()) * SEC;

/// Labels of the in-flight counters for RECVs that clients did not acknowledge. These counters reach zero only after
/// the server has resent the RECVs several times. A short recovery does not wait that long, so it ignores them.
///
/// The labels must match those that the core's `in_flight` returns.
const UNACKED_RECV_LABELS: [&str; 2] = ["RECVs without RECVACK", "bytes of unacknowledged RECVs"];

impl<M: SimStateMachine> World<M> {
    /// Closes the server side of connections whose client disappeared without notice, so that their buffers are
    /// released.
    pub(super) fn close_dead_conns(&mut self) {
        if self.runtime.is_some() {
            // When the production runtime runs the shards, they are not checked for unreleased resources.
            return;
        }
        for conn in 0..self.conns.len() as ConnIx {
            let c = &self.conns[conn as usize];
            if c.server_open && !c.client_open && !c.closing && c.incarnation == self.incarnation(c.node) {
                self.notify_conn_closed(conn, CloseCause::Peer);
            }
        }
    }

    /// Checks that every dirty channel is loaded into memory (INV-14). A channel is *dirty* if a marker row on disk
    /// says that its head row may be behind its log. Such a channel may have undelivered messages, so the node must
    /// load it after a restart even if no request uses it.
    pub(super) fn check_dirty_channels_loaded(&mut self) {
        // A cluster has the check for replica convergence instead.
        let ([node], None, h) = (&self.nodes[..], &self.runtime, &self.history) else { return };
        // A channel that this process has failed to load stays unloaded until a request needs it.
        let boot = h.events.iter().rfind(|(_, event)| matches!(event, HistoryEvent::Boot { .. }));
        let errors = h.fault_periods(&[FaultKind::LoadError, FaultKind::ReadError]);
        if h.exempts("INV-14: read error", boot.is_some_and(|(at, _)| errors.overlaps(*at, self.now))) {
            return;
        }
        let unloaded = self.history.channels.iter().map(|c| &c.key).find(|key| {
            let dirty = keys::dirty(slot_of(&key.id, self.scenario.node.slots), key);
            node.storage.disk.row(Family::Raft, &dirty).is_some()
                && node.process.shards.iter().all(|sim_shard| sim_shard.machine.channel_status(key).is_none())
        });
        if let Some(key) = unloaded {
            let message = format!("channel {} may have undelivered messages, but no shard has loaded it", key.id);
            self.report_violation("INV-14", message);
        }
    }

    /// Polls until every shard is idle, and reports a violation if that takes too long. This is stage 6 of
    /// `run_check_stage`, so scheduling that stage repeats the poll.
    pub(super) fn check_idle(&mut self) {
        self.recovery.idle_check_started_at =
            if self.recovery.idle_check_started_at == 0 { self.now } else { self.recovery.idle_check_started_at };
        let is_long_recovery = self.scenario.run.recovery == RecoveryLength::Long;
        let shards = usize::from(self.scenario.node.shards);
        let leftovers: Vec<String> = self
            .nodes
            .iter()
            .enumerate()
            .flat_map(|(n, node)| (n * shards..).zip(&node.process.shards))
            .flat_map(|(shard, sim_shard)| {
                sim_shard.machine.in_flight().into_iter().map(move |(name, count)| (shard, name, count))
            })
            .filter(|(_, name, _)| is_long_recovery || !UNACKED_RECV_LABELS.contains(name))
            .map(|(shard, name, count)| format!("{count} {name} at n{} shard {}", shard / shards, shard % shards))
            .chain(self.describe_undeleted_lists())
            .chain(self.find_registry_mismatch())
            .chain(self.find_held_snapshot())
            .collect();
        if leftovers.is_empty() {
            return self.check_stream_buffers(is_long_recovery);
        }
        // Some scenarios let the server delete only two rows per step, which makes cleanup slow. While the row counts
        // on the disks still change, wait up to ten times as long. A lazy write can take a second to change them.
        let is_progressing = self.rows_changed_within(2 * SEC)
            && self.now < self.recovery.idle_check_started_at + 10 * IDLE_CHECK_TIMEOUT;
        if is_progressing || self.now < self.recovery.idle_check_started_at + IDLE_CHECK_TIMEOUT {
            return self.schedule(SEC / 2, Event::Check { stage: 6 });
        }
        let message = format!("the workload has stopped, but the server is not idle: {}", leftovers.join(", "));
        self.report_violation("IDLE", message);
        self.phase = Phase::Finished;
    }

    /// Describes a running node that still holds a snapshot, which would keep deleted rows on its disk.
    fn find_held_snapshot(&self) -> Option<String> {
        let holds_snapshot = |n: &usize| self.is_up(*n) && self.nodes[*n].storage.disk.held_snapshot_count() > 0;
        (0..self.nodes.len()).find(holds_snapshot).map(|n| format!("a snapshot at n{n}"))
    }

    /// Checks that the presence registries (the slots' records of who is online) contain each open, logged-in
    /// connection exactly once, and no closed connection (INV-25 to INV-27). Describes the first mismatch, if any.
    fn find_registry_mismatch(&self) -> Option<String> {
        if self.runtime.is_some() {
            return None;
        }
        let mut entries = vec![0; self.conns.len()];
        let shards = self.nodes.iter().flat_map(|node| &node.process.shards);
        shards
            .flat_map(|sim_shard| sim_shard.machine.registered_conns())
            .for_each(|conn_id| entries[conn_id.0 as usize] += 1);
        (0..).zip(self.conns.iter().zip(entries)).find_map(|(conn, (c, entries))| {
            let open = c.server_open && c.incarnation == self.incarnation(c.node);
            let allowed = usize::from(open && c.logged_in && !c.closing)..=usize::from(open);
            let state = if open { "open" } else { "closed" };
            (!allowed.contains(&entries))
                .then(|| format!("{entries} registry entries for the {state} {}", self.history.show_conn(conn)))
        })
    }

    /// Describes how many replaced member, deny and allow lists a standalone node has not finished deleting. Returns
    /// `None` if there are none, and always in a cluster.
    fn describe_undeleted_lists(&self) -> Option<String> {
        let [_] = &self.nodes[..] else { return None };
        Some(self.max_row_count(keys::table::OBSOLETE_LIST))
            .filter(|count| *count > 0)
            .map(|count| format!("{count} obsolete lists on disk"))
    }

    /// Returns the highest number of rows that any member has in `table`.
    pub(super) fn max_row_count(&self, table: u8) -> usize {
        let count_on_disk = |disk: &Disk| {
            let count_in_slot = |[a, b]: [u8; 2]| disk.rows(Family::Meta, &[a, b, table], &[a, b, table + 1]).count();
            (0..=self.scenario.node.slots).map(u16::to_be_bytes).map(count_in_slot).sum()
        };
        self.membership.members.iter().map(|n| count_on_disk(&self.nodes[n].storage.disk)).max().unwrap_or(0)
    }

    /// Finishes the run. After a long recovery, first checks that the shards evict the text that they buffer for
    /// inactive streamed messages. If some text is still buffered, waits once for `STREAM_EXPIRY_WAIT` and repeats
    /// `check_idle`.
    fn check_stream_buffers(&mut self, is_long_recovery: bool) {
        let bytes: usize =
            self.nodes.iter().flat_map(|node| &node.process.shards).map(|s| s.machine.stream_bytes()).sum();
        if !is_long_recovery || bytes == 0 {
            self.coverage.stream_text_evicted += u64::from(self.recovery.awaits_stream_expiry);
            self.phase = Phase::Finished;
        } else if !std::mem::replace(&mut self.recovery.awaits_stream_expiry, true) {
            self.recovery.idle_check_started_at = 0;
            self.schedule(STREAM_EXPIRY_WAIT, Event::Check { stage: 6 });
        } else {
            let message = format!("{bytes} bytes of streamed text are still in memory after the stream idle timeout");
            self.report_violation("IDLE", message);
            self.phase = Phase::Finished;
        }
    }
}
