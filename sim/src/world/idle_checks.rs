//! The end of the quiet phase: nobody wants anything any more, so nothing is under way, and every sum that bounds what else is taken is
//! nothing again.

use super::{Event, Phase, World};
use crate::disk::Disk;
use crate::state_machine::SimStateMachine;
use wukong_check::clock::SEC;
use wukong_check::history::ConnIx;
use wukong_check::scenario::RecoveryLength;
use wukong_check::scenario::fault::FaultKind;
use wukong_core::CloseCause;
use wukong_core::ids::slot_of;
use wukong_core::limits::{STREAM_IDLE_TIMEOUT, STREAM_SWEEP_INTERVAL};
use wukong_core::store::{Family, keys};

/// Shards have this long to come to rest: rows of lists may still have to go, page by page.
const IDLE_CHECK_TIMEOUT: u64 = 30 * SEC;
/// Text of messages that nobody adds to goes within this.
const STREAM_EXPIRY_WAIT: u64 = (STREAM_IDLE_TIMEOUT.as_secs() + 2 * STREAM_SWEEP_INTERVAL.as_secs()) * SEC;

/// What clients leave behind who did not acknowledge all they got: it is gone after some repetitions only.
const UNACKED_RECV_LABELS: [&str; 2] = ["RECVs without RECVACK", "bytes of unacknowledged RECVs"];

impl<M: SimStateMachine> World<M> {
    /// Clients that are gone, and of which the server has not heard, are noticed: what waits for them is for nobody.
    pub(super) fn close_dead_conns(&mut self) {
        if self.runtime.is_some() {
            // Nobody looks into its shards.
            return;
        }
        for conn in 0..self.conns.len() as ConnIx {
            let c = &self.conns[conn as usize];
            if c.server_open && !c.client_open && !c.closing && c.incarnation == self.incarnation(c.node) {
                self.notify_conn_closed(conn, CloseCause::Peer);
            }
        }
    }

    /// A channel that may owe something is in memory, although nobody has asked for it since the start (INV-14).
    pub(super) fn check_dirty_channels_loaded(&mut self) {
        // One that could not be read waits until it is wanted. Several nodes are compared instead.
        let had_read_errors =
            self.history.faults.iter().any(|(kind, ..)| matches!(kind, FaultKind::LoadError | FaultKind::ReadError));
        let ([node], None, false) = (&self.nodes[..], &self.runtime, had_read_errors) else { return };
        let unloaded = self.history.channels.iter().map(|c| &c.key).find(|key| {
            let dirty = keys::dirty(slot_of(&key.id, self.scenario.node.slots), key);
            node.storage.disk.row(Family::Raft, &dirty).is_some()
                && node.process.shards.iter().all(|sim_shard| sim_shard.machine.channel_status(key).is_none())
        });
        if let Some(key) = unloaded {
            self.report_violation("INV-14", format!("{} may owe something, and nobody sees to it", key.id));
        }
    }

    /// Looks again and again until every shard is at rest.
    pub(super) fn check_idle(&mut self) {
        self.recovery.idle_check_started_at =
            if self.recovery.idle_check_started_at == 0 { self.now } else { self.recovery.idle_check_started_at };
        let is_long_recovery = self.scenario.run.recovery == RecoveryLength::Long;
        let shards = usize::from(self.scenario.node.shards);
        let leftovers: Vec<String> = self
            .nodes
            .iter()
            .flat_map(|node| &node.process.shards)
            .enumerate()
            .flat_map(|(shard, sim_shard)| {
                sim_shard.machine.in_flight().into_iter().map(move |(name, count)| (shard, name, count))
            })
            .filter(|(_, name, _)| is_long_recovery || !UNACKED_RECV_LABELS.contains(name))
            .map(|(shard, name, count)| format!("{count} {name} at n{} shard {}", shard / shards, shard % shards))
            .chain(self.obsolete_lists_left())
            .chain(self.find_registry_mismatch())
            .collect();
        if leftovers.is_empty() {
            return self.check_stream_buffers(is_long_recovery);
        }
        // Where two rows are a page much takes long; but it ends.
        let is_progressing =
            self.poll_row_counts_changed() && self.now < self.recovery.idle_check_started_at + 10 * IDLE_CHECK_TIMEOUT;
        if is_progressing || self.now < self.recovery.idle_check_started_at + IDLE_CHECK_TIMEOUT {
            return self.schedule(SEC / 2, Event::Check { stage: 6 });
        }
        self.report_violation("IDLE", format!("nobody wants anything, and there are still {}", leftovers.join(", ")));
        self.phase = Phase::Finished;
    }

    /// The registries of all nodes name each connection that was let in and is open once, and none that has ended (INV-25 to 27).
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
            let state = if open { "open" } else { "ended" };
            (!allowed.contains(&entries))
                .then(|| format!("{entries} entries in registries for the {state} {}", self.history.show_conn(conn)))
        })
    }

    /// Lists of which the rows are still to go, as the disk of a node alone has them.
    fn obsolete_lists_left(&self) -> Option<String> {
        let [_] = &self.nodes[..] else { return None };
        Some(self.max_row_count(keys::table::OBSOLETE_LIST))
            .filter(|count| *count > 0)
            .map(|count| format!("{count} lists on the disk that have to go"))
    }

    /// Commands of which users do not have the rows yet, where there are most.
    pub(super) fn outbox_row_count(&self) -> usize {
        self.max_row_count(keys::table::OUTBOX)
    }

    fn max_row_count(&self, table: u8) -> usize {
        let count_on_disk = |disk: &Disk| {
            let count_in_slot = |[a, b]: [u8; 2]| disk.rows(Family::Meta, &[a, b, table], &[a, b, table + 1]).count();
            (0..=self.scenario.node.slots).map(u16::to_be_bytes).map(count_in_slot).sum()
        };
        self.nodes.iter().map(|node| count_on_disk(&node.storage.disk)).max().unwrap_or(0)
    }

    /// What messages that were being written have in memory goes when nobody adds to them for long.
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
            self.report_violation(
                "IDLE",
                format!("{bytes} bytes of text are in memory that nobody has added to for long"),
            );
            self.phase = Phase::Finished;
        }
    }
}
