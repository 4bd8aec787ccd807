//! The recovery phase and the final checks of a run.
//!
//! All faults end, and clients reconnect and receive their outstanding responses. The clients then send *probe
//! messages*, which show that the server works again. Next, the *final reads* fetch all data through the API. Last, the
//! replicas are compared. A run with `RecoveryLength::Long` also stays idle for a while and then checks that memory was
//! released.
//!
//! Each step is a numbered stage of `Event::Check`. `World::run_check_stage` lists the stages.

use super::ground_truth::last_stored_seq;
use super::replicas::CONVERGENCE_TIMEOUT;
use super::{Event, Phase, World};
use crate::state_machine::{ChannelStatus, SimStateMachine};
use crate::world::client::backend::ONLINE_COMMANDS;
use crate::world::client::{Device, DeviceState};
use std::ops::Range;
use wukong_check::clock::SEC;
use wukong_check::history::{Event as HistoryEvent, requests};
use wukong_check::scenario::fault::FaultKind;
use wukong_check::scenario::{RecoveryLength, Size};
use wukong_core::Input;
use wukong_core::api::{ApiResponse, ConversationState, ConversationSync, MessageSync};
use wukong_core::ids::channel::{MANAGER_UID, SYSTEM_UID};
use wukong_core::limits::{RATE_LIMIT_PAUSE_MAX, SYNC_MESSAGES_MAX};
use wukong_proto::Actor;

/// Time that clients get to receive all outstanding responses, in nanoseconds.
const RECOVERY_TIMEOUT: u64 = 240 * SEC;
/// Limit of the recovery phase while connections keep catching up on missed messages, in nanoseconds.
const CATCH_UP_TIMEOUT: u64 = 3 * RECOVERY_TIMEOUT;
/// Time within which the membership changes must finish, in nanoseconds. It allows for a move that is canceled after a
/// minute and made again, and for the drain of a leaving node.
const CHANGES_TIMEOUT: u64 = 200 * SEC;
/// Maximum time from the end of the faults to the end of the run. Some stages wait for as long as they see progress, so
/// a server that keeps writing would otherwise make the run endless.
const CHECKS_TIMEOUT: u64 = 1_800 * SEC;
/// Time for which the clients stay idle before they send the probe messages, in nanoseconds. All stored messages must
/// reach the connected clients within this time.
const IDLE_BEFORE_PROBES: u64 = 6 * SEC;
/// Time limit for the final reads, in nanoseconds.
const FINAL_READS_TIMEOUT: u64 = 60 * SEC;
/// Time to wait after the clients have recovered, in nanoseconds, so that all stored messages are delivered before the
/// final reads.
const DELIVERY_WAIT: u64 = 8 * SEC;
/// Time for an idle channel to quiesce (10 s) and be evicted from memory (60 s), plus a margin, in nanoseconds.
const EVICTION_WAIT: u64 = 100 * SEC;

/// Number of users that start their final reads per second. If all users of a large run read at once, the server would
/// reject the reads as overload.
const READERS_PER_SECOND: usize = 100;

/// The progress of the recovery phase and the final checks. Times are in nanoseconds.
#[derive(Clone, Debug, Default)]
pub struct RecoveryState {
    /// Time at which the active phase ended.
    pub started_at: u64,
    /// Time by which all clients must have their responses.
    deadline: u64,
    /// Time for which the rate limits may delay the SENDs that were pending when the faults ended. It extends
    /// `deadline` and [`CHECKS_TIMEOUT`].
    rate_limit_delay: u64,
    /// Number of missed messages that the shards had delivered at the last poll.
    caught_up: u64,
    /// Index of the first final read in `History::calls`.
    first_final_read: usize,
    /// Time at which the latest batch of final reads started.
    reads_started_at: u64,
    /// Index of the first user and of the first channel in the next batch of final reads.
    next_reader: usize,
    /// `true` once all clients have recovered and the final checks have started.
    pub recovered: bool,
    /// Time since which the row counts on the disks have not changed, as far as the polls have seen.
    rows_stable_since: u64,
    /// Number of rows in each column family of each disk at the last poll.
    row_counts: Vec<usize>,
    /// `true` once the idle period before the probe messages has started.
    idled_before_probes: bool,
    /// `true` once the probe messages have been sent.
    probed: bool,
    /// `true` if all final reads succeeded.
    pub final_reads_ok: bool,
    /// Time at which the idle check (`check_idle`) started, or 0 if it has not started.
    pub(super) idle_check_started_at: u64,
    /// `true` once the idle check has started to wait until the shards drop the buffered text of streamed messages.
    pub(super) awaits_stream_expiry: bool,
}

/// Maximum delay before a shard's turn during recovery, in nanoseconds.
const TURN_DELAY_MAX: u64 = 100_000;

impl<M: SimStateMachine> World<M> {
    /// Ends the active phase: stops all faults, lifts bans and lets the clients reconnect.
    pub(super) fn start_recovery(&mut self) {
        self.phase = Phase::Recovering;
        self.recovery.started_at = self.now;
        if self.has_unfinished_script() {
            self.report_violation("INV-50", "a device did not finish its script in time".to_owned());
        }
        // In the history, make the active faults end now. Disk stalls and link delays keep their original end time,
        // because the syncs and frames that they delayed are still late. So do pauses under the production
        // runtime, which cannot end them early.
        let continues = |kind| match kind {
            FaultKind::Pause => self.runtime.is_some(),
            _ => matches!(kind, FaultKind::DiskStall | FaultKind::ReadStall | FaultKind::Delay | FaultKind::BitRot),
        };
        let ending_faults = self.history.faults.iter_mut().filter(|(kind, ..)| !continues(*kind));
        ending_faults.for_each(|(_, _, end)| *end = (*end).min(self.now));
        // The server pauses a rate-limited user, but accepts at least one SEND after each pause. Extend the deadline by
        // one pause for each pending SEND of the user who has the most.
        let mut unacked = vec![0; self.history.users.len()];
        for d in &self.devices {
            unacked[d.user as usize] += d.pending.len() as u64 + u64::from(d.pending_resends);
        }
        let unacked = unacked.into_iter().max().unwrap_or(0);
        self.recovery.rate_limit_delay = if self.scenario.node.rate_limit == Size::Large {
            0
        } else {
            unacked * RATE_LIMIT_PAUSE_MAX.as_nanos() as u64
        };
        self.recovery.deadline = self.now + RECOVERY_TIMEOUT + self.recovery.rate_limit_delay;
        self.record_event(HistoryEvent::RecoveryStarted);
        self.end_link_faults();
        self.end_reload_faults();
        self.restore_logins();
        for n in 0..self.nodes.len() {
            let was_low = self.now <= self.nodes[n].storage.low_space_until;
            self.nodes[n].storage.clear_faults();
            if was_low {
                self.notify_disk_space(n);
            }
        }
        // A CPU that is too slow for the workload is also a fault, so end it.
        let (from, to) = self.scenario.time.turn;
        self.scenario.time.turn = (from.min(TURN_DELAY_MAX), to.min(TURN_DELAY_MAX));
        self.end_slowness();
        for n in 0..self.nodes.len() {
            self.nodes[n].armed_crash = None;
            self.end_drain(n);
            self.scrub(n);
            if self.scenario.run.restart {
                self.crash(n, wukong_check::scenario::fault::CrashSurvival::All, SEC);
            }
            for shard in 0..self.running_shard_count(n) {
                self.nodes[n].process.shards[usize::from(shard)].paused_until = 0;
                self.nodes[n].process.shards[usize::from(shard)].force_turn(self.now);
                self.schedule_turn(n, shard);
            }
        }
        for conn in 0..self.conns.len() as u32 {
            self.set_frozen(conn, false);
        }
        for device in 0..self.devices.len() as u32 {
            let d = &mut self.devices[device as usize];
            d.wants_connection |= d.population.is_some() && !matches!(d.state, DeviceState::Disconnected);
            d.wants_connection &= !d.is_impostor;
            match d.state {
                DeviceState::Disconnected => self.schedule_reconnect(device),
                DeviceState::Active(conn) => self.schedule(SEC, Event::Ping { device, conn }),
                DeviceState::Connecting(_) => {}
            }
        }
        self.schedule(2 * SEC, Event::Check { stage: 1 });
    }

    /// Runs one stage of `Event::Check`. A stage that waits schedules itself again until it is complete, and then
    /// starts the next stage.
    ///
    /// The numbers are only identifiers. The stages run in this order:
    /// - 0: keeps the event heap non-empty until the active phase ends.
    /// - 1: waits until clients and nodes have recovered.
    /// - 9: waits for the final reads of the request workload, then measures the cost of requests.
    /// - 2: waits until the pending hook events are delivered, then starts the final reads.
    /// - 8: starts the next batch of final reads.
    /// - 3: waits for the responses to the final reads.
    /// - 5: waits until the replicas have converged.
    /// - 4: closes connections whose client has disappeared (only with `RecoveryLength::Long`).
    /// - 7: checks that memory was released (only with `RecoveryLength::Long`).
    /// - 6: waits until all shards are idle, then finishes the run.
    pub(super) fn run_check_stage(&mut self, stage: u8) {
        if stage > 0 && self.now - self.recovery.started_at > CHECKS_TIMEOUT {
            self.coverage.hit("rate limit extended the run");
        }
        if stage > 0 && self.now - self.recovery.started_at > CHECKS_TIMEOUT + self.recovery.rate_limit_delay {
            let divergence = if self.nodes.len() > 1 { self.find_divergence() } else { None };
            self.report_violation("INV-50", format!("the run is stuck in check stage {stage}: {divergence:?}"));
            self.phase = Phase::Finished;
            return;
        }
        match stage {
            0 => {
                if self.phase == Phase::Active && !self.is_past_active_deadline() {
                    self.schedule(SEC, Event::Check { stage: 0 });
                }
            }
            1 => self.check_recovered(),
            9 if self.has_pending_final_requests() => self.schedule(SEC, Event::Check { stage }),
            2 if self.advance_hook_drain() => self.start_final_reads(),
            2 => self.schedule(SEC, Event::Check { stage }),
            3 => self.check_final_reads(),
            4 => {
                self.close_dead_conns();
                self.schedule(SEC, Event::Check { stage: 7 });
            }
            5 => self.check_convergence(),
            6 => self.check_idle(),
            7 => self.check_memory_released(),
            8 => self.continue_final_reads(),
            9 => self.check_costs(),
            _ => self.phase = Phase::Finished,
        }
    }

    fn is_past_active_deadline(&self) -> bool {
        let has_populations = !self.scenario.populations.is_empty();
        let length = self.scenario.run.min_length();
        self.now >= length && (!has_populations || self.now >= 10 * length)
    }

    /// Extends the deadline if connections have received missed messages since the last poll.
    ///
    /// A connection gets one page per round trip to its client. With tiny pages and a slow client network, a correct
    /// server needs more than `RECOVERY_TIMEOUT` for several thousand messages.
    fn extend_deadline_for_catch_up(&mut self) {
        let shards = self.nodes.iter().flat_map(|node| &node.process.shards);
        let caught_up = shards.map(|shard| shard.machine.counters().conn.recvs_caught_up).sum();
        if std::mem::replace(&mut self.recovery.caught_up, caught_up) < caught_up {
            let extended = (self.now + RECOVERY_TIMEOUT / 2).min(self.recovery.started_at + CATCH_UP_TIMEOUT);
            self.recovery.deadline = self.recovery.deadline.max(extended);
        }
    }

    /// Polls until all clients have their responses and the cluster is healthy, sends the probe messages, and then
    /// starts the final checks. Reports a liveness violation (INV-50) if the deadline passes.
    fn check_recovered(&mut self) {
        let is_waiting = |d: &&Device| {
            d.wants_connection
                && (!matches!(d.state, DeviceState::Active(_)) || !d.pending.is_empty() || d.pending_resends > 0)
        };
        let waiting = self.devices.iter().filter(is_waiting).count();
        let pending_calls = self.retried_calls.iter().filter(|d| !d.done).count()
            + self.requests.pending_calls()
            + usize::from(self.requests.is_deleting_account());
        let shards = self.nodes.iter().flat_map(|node| &node.process.shards);
        let catching_up: usize = shards.map(|s| s.machine.catching_up()).sum();
        let is_healthy = self.is_cluster_healthy();
        let outbox_rows = self.max_row_count(wukong_core::store::keys::table::OUTBOX);
        let pending_change = self.pending_membership_work();
        let is_served =
            waiting == 0 && pending_calls == 0 && outbox_rows == 0 && is_healthy && pending_change.is_none();
        if let Some(work) = pending_change.filter(|_| self.now > self.recovery.started_at + CHANGES_TIMEOUT) {
            self.report_violation("PROGRESS", format!("{} s after the faults ended, {work}", CHANGES_TIMEOUT / SEC));
            self.phase = Phase::Finished;
            return;
        }
        if is_served && catching_up == 0 && !self.has_waiters() {
            // Lagging replicas must catch up without any new message.
            if !self.recovery.probed && !self.poll_convergence() {
                return;
            }
            // Stay idle before sending the probe messages. A new message could make the server deliver earlier messages
            // that it had failed to deliver, which would hide that bug.
            if !std::mem::replace(&mut self.recovery.idled_before_probes, true) {
                self.schedule(IDLE_BEFORE_PROBES, Event::Check { stage: 1 });
                return;
            }
            if !std::mem::replace(&mut self.recovery.probed, true) {
                self.check_dirty_channels_loaded();
                self.send_probes();
                self.schedule(2 * SEC, Event::Check { stage: 1 });
                return;
            }
            self.recovery.recovered = true;
            self.phase = Phase::Checking;
            self.schedule(DELIVERY_WAIT, Event::Check { stage: 9 });
            return;
        }
        if is_served {
            self.extend_deadline_for_catch_up();
        }
        self.renew_tokens();
        // A call that bans a user may have been delayed on another node, and applied after the call that lifted the
        // ban. If clients still wait after 30 s, lift the bans again.
        if self.nodes.len() > 1 && waiting > 0 && (self.now - self.recovery.started_at) / SEC == 30 {
            self.restore_logins();
        }
        if self.now > self.recovery.deadline {
            let cluster_status = if is_healthy {
                format!("{:?}", self.all_shard_statuses())
            } else {
                "a process is down, not linked or not ready, or a slot has no leader".into()
            };
            let example = self.devices.iter().enumerate().find(|(_, d)| is_waiting(d));
            let example = example.map(|(i, d)| {
                let first = d.pending.iter().next();
                format!(
                    "device {i}: {:?}, {} unacknowledged SENDs (first: {first:?}), {} scheduled retries",
                    d.state,
                    d.pending.len(),
                    d.pending_resends
                )
            });
            self.report_violation(
                "INV-50",
                format!(
                    "{waiting} devices and {pending_calls} calls are still waiting, {catching_up} connections \
                     are catching up, and {outbox_rows} outbox rows are pending {} s after the faults ended; \
                     {cluster_status}; {}",
                    (self.now - self.recovery.started_at) / SEC,
                    example.unwrap_or_default()
                ),
            );
            self.phase = Phase::Finished;
            return;
        }
        self.schedule(SEC, Event::Check { stage: 1 });
    }

    /// Returns `true` if the replicas have converged. If they have not converged in time, reports a violation and also
    /// returns `true`. Otherwise, schedules another poll and returns `false`.
    fn poll_convergence(&mut self) -> bool {
        let Some(difference) = self.find_divergence() else { return true };
        if self.rows_changed_within(CONVERGENCE_TIMEOUT) {
            self.schedule(SEC, Event::Check { stage: 1 });
            return false;
        }
        self.report_violation("CONVERGENCE", format!("replicas did not converge while idle: {difference}"));
        true
    }

    /// Returns `true` if a poll has seen the row counts of any disk change within the last `period` nanoseconds. Work
    /// in tiny pages, such as a snapshot in chunks of three rows, takes long but changes them all the time.
    pub(super) fn rows_changed_within(&mut self, period: u64) -> bool {
        let row_counts: Vec<usize> = self.nodes.iter().flat_map(|node| node.storage.disk.row_counts()).collect();
        if self.recovery.row_counts != row_counts {
            self.recovery.row_counts = row_counts;
            self.recovery.rows_stable_since = self.now;
        }
        self.now < self.recovery.rows_stable_since + period
    }

    /// Starts the final reads: every user lists all conversations, and every channel is read page by page from the
    /// start (INV-36).
    fn start_final_reads(&mut self) {
        self.recovery.first_final_read = self.history.calls.len();
        self.read_all_registers();
        self.continue_final_reads();
    }

    fn continue_final_reads(&mut self) {
        let users = self.history.users.len();
        let channels = self.history.channels.len();
        let from = self.recovery.next_reader;
        let to = if users > READERS_PER_SECOND { from + READERS_PER_SECOND } else { usize::MAX };
        self.recovery.next_reader = to;
        self.recovery.reads_started_at = self.now;
        self.read_users(from as u32..to.min(users) as u32);
        self.read_channels(from as u32..to.min(channels) as u32);
        if to < users.max(channels) {
            return self.schedule(SEC, Event::Check { stage: 8 });
        }
        self.schedule(2 * SEC, Event::Check { stage: 3 });
    }

    fn read_users(&mut self, users: Range<u32>) {
        for user in users {
            let uid = self.history.users[user as usize].clone();
            // The listener and the users of the request workload have channels that the history does not know.
            if [SYSTEM_UID, MANAGER_UID, super::retention::LISTENER].contains(&uid.as_str())
                || uid.starts_with(requests::PREFIX)
                || self.start_action("final-reads/user", user.into()).is_none()
            {
                continue;
            }
            let query = ConversationSync { msg_count: 3, ..ConversationSync::default() };
            self.sync_conversations(user, query.clone(), false);
            if self.history.conversations_max.is_some() {
                // One response may not hold all conversations, so also read them page by page, including an empty page
                // at the end.
                let page_size = 2 + i64::from(user % 2);
                for page in 1..=self.history.channels_of(user, false).len() as i64 / page_size + 2 {
                    self.sync_conversations(user, ConversationSync { page, page_size, ..query.clone() }, false);
                }
            }
            self.sync_commands(user);
        }
    }

    fn read_channels(&mut self, channels: Range<u32>) {
        for channel in channels {
            let Some(reader) = self.channel_reader(channel) else { continue };
            // The number of the action comes from the channel's ID, because its index depends on the other actions.
            let number = crc32fast::hash(self.history.channels[channel as usize].key.id.as_bytes());
            if self.start_action("final-reads/channel", number.into()).is_none() {
                continue;
            }
            let last_seq = self.last_written(channel);
            // Choose a page size of just over half the log, so that the read needs two or more pages.
            let page_size = (1 + last_seq / 2).min(SYNC_MESSAGES_MAX as u64);
            for start in (1..=last_seq.max(1)).step_by(page_size as usize) {
                let limit = page_size as i64;
                let query = MessageSync { start, limit, pull_up: true, ..MessageSync::new(Actor::Backend) };
                self.sync_messages(reader, channel, query, start == 1);
            }
        }
    }

    /// Every 16 seconds, issues new tokens to devices that are not logged in yet. If two calls stored different tokens
    /// concurrently, the server may have kept one token while the device uses the other.
    fn renew_tokens(&mut self) {
        let elapsed_secs = (self.now - self.recovery.started_at) / SEC;
        if !self.scenario.node.token_auth || elapsed_secs < 16 || !elapsed_secs.is_multiple_of(16) {
            return;
        }
        // Include devices in `Connecting`. A device with a wrong token spends most of its time in that state, because
        // it waits for the server to close the connection.
        let is_locked_out = |d: &&Device| d.wants_connection && !matches!(d.state, DeviceState::Active(_));
        // The request workload never changes its devices' tokens, and may have made new ones impossible.
        let devices = self.devices.iter().zip(0..).filter(|(_, ix)| !self.requests.has_device(*ix)).map(|(d, _)| d);
        let mut logins: Vec<(u32, u8)> = devices.filter(is_locked_out).map(|d| (d.user, d.flag)).collect();
        logins.sort_unstable();
        logins.dedup();
        for (user, flag) in logins {
            let token = wukong_proto::Text::from(format!("anew {}", self.history.calls.len()));
            self.set_token(user, flag, token, 0);
        }
    }

    /// Returns a user who sees all messages of `channel`: a participant of a two-party channel, or else the system
    /// account. Returns `None` for the `ONLINE_COMMANDS` channel, whose messages are never stored.
    fn channel_reader(&mut self, channel: u32) -> Option<u32> {
        let system = self.history.intern_user(SYSTEM_UID);
        let c = &self.history.channels[channel as usize];
        let participant = c.pair().and_then(|pair| pair.iter().copied().find(|user| *user != system));
        (!c.key.id.starts_with(ONLINE_COMMANDS)).then_some(participant.unwrap_or(system))
    }

    fn check_final_reads(&mut self) {
        let calls = &self.history.calls[self.recovery.first_final_read..];
        let in_flight = calls.iter().filter(|c| c.ended.is_none()).count();
        if in_flight > 0 && self.now < self.recovery.reads_started_at + FINAL_READS_TIMEOUT {
            self.schedule(SEC, Event::Check { stage: 3 });
            return;
        }
        let failed = calls.iter().find(|c| match &c.response {
            Some(ApiResponse::Conversations(list)) => list.iter().any(|c| c.state == ConversationState::Unresolved),
            response => matches!(response, Some(ApiResponse::Refused(_)) | None),
        });
        let failed = failed.map(|c| format!("a final read failed after recovery: {:?} -> {:?}", c.request, c.response));
        self.recovery.final_reads_ok = failed.is_none();
        if let Some(message) = failed {
            self.report_violation("INV-36", message);
        }
        self.check_convergence();
    }

    /// Waits until all replicas have converged, then continues with the memory or idle checks.
    fn check_convergence(&mut self) {
        if let Some(difference) = self.find_divergence() {
            if self.rows_changed_within(CONVERGENCE_TIMEOUT) {
                self.schedule(SEC, Event::Check { stage: 5 });
                return;
            }
            self.report_violation("CONVERGENCE", difference);
        }
        match self.scenario.run.recovery {
            RecoveryLength::Short => {
                self.close_dead_conns();
                self.check_idle();
            }
            RecoveryLength::Long => self.schedule(EVICTION_WAIT, Event::Check { stage: 4 }),
        }
    }

    /// Describes each loaded channel replica with its node, role and progress.
    fn replicas_in_memory(&self) -> Vec<String> {
        let mut descriptions = Vec::new();
        for (n, node) in self.nodes.iter().enumerate() {
            for channel in &self.history.channels {
                let status =
                    node.process.shards.iter().find_map(|sim_shard| sim_shard.machine.channel_status(&channel.key));
                if let Some(ChannelStatus { is_leader, committed, distributed, .. }) = status {
                    let role = if is_leader { "leads" } else { "follows" };
                    descriptions
                        .push(format!("n{n} {role} {} ({distributed} of {committed} distributed)", channel.key.id));
                }
            }
        }
        descriptions
    }

    /// Checks that the shards have released closed connections, offline users and idle channels (INV-41).
    fn check_memory_released(&mut self) {
        let open_conns =
            self.conns.iter().filter(|c| c.incarnation == self.incarnation(c.node) && c.server_open).count();
        // The shards count each online user once, on the leader of the user's slot, regardless of where the user is
        // connected.
        let mut users: Vec<u32> = self
            .conns
            .iter()
            .filter(|c| c.incarnation == self.incarnation(c.node) && c.server_open && c.logged_in && !c.closing)
            .map(|c| self.devices[c.device as usize].user)
            .collect();
        users.sort_unstable();
        users.dedup();
        let statuses = self.all_shard_statuses();
        let sum = |f: fn(&crate::state_machine::ShardStatus) -> usize| statuses.iter().map(f).sum::<usize>();
        let connections = sum(|status| status.connections);
        let online = sum(|status| status.users_online);
        let channels = sum(|status| status.channels);
        if connections != open_conns {
            let message = format!("the shards track {connections} connections, but {open_conns} are open");
            self.report_violation("INV-41", message);
        }
        if online != users.len() {
            let message = format!("the shards count {online} users as online, but {} are connected", users.len());
            self.report_violation("INV-41", message);
        }
        // Clients that are still reading have received everything by now. Output may remain buffered for a client that
        // disappeared without the server noticing.
        let reported_bytes = sum(|c| c.output_buffer_bytes) as u64;
        let buffered_bytes = self.total_buffered_bytes();
        if reported_bytes != buffered_bytes {
            self.report_violation(
                "OUTPUT-BUFFER",
                format!("the shards report {reported_bytes} bytes in output buffers, expected {buffered_bytes}"),
            );
        }
        if channels != 0 {
            let replicas = self.replicas_in_memory().join(", ");
            let message = format!(
                "{channels} channels are still in memory {} s after the last message: {replicas}",
                EVICTION_WAIT / SEC
            );
            self.report_violation("INV-41", message);
        }
        for n in self.membership.members.iter() {
            self.check_heads(n);
        }
        self.coverage.long_idle += 1;
        self.check_idle();
    }

    /// Checks the head rows (the stored summaries of the logs) of the quiesced channels on node `n`. The log end, the
    /// high watermark and the `distributed` watermark must all equal the channel's last seq (INV-14).
    fn check_heads(&mut self, n: usize) {
        for channel in 0..self.history.channels.len() as u32 {
            let disk = &self.nodes[n].storage.disk;
            let key = &self.history.channels[channel as usize].key;
            let Some(head) = super::ground_truth::channel_head(disk, self.scenario.node.slots, key) else { continue };
            let end = |node: usize| {
                last_stored_seq(&self.nodes[node].storage.disk, &self.history, self.scenario.node.slots, channel)
            };
            let last = self.membership.members.iter().map(end).max().unwrap_or_default();
            if head.end.index != last || head.hw != last || head.distributed != last {
                let name = self.history.show_channel(channel);
                let end = head.end.index;
                let hw = head.hw;
                let distributed = head.distributed;
                let message = format!(
                    "{name}: quiesced at seq {last}, but n{n} has end {end}, hw {hw}, distributed {distributed}"
                );
                self.report_violation("INV-14", message);
            }
        }
    }
}

impl<M> super::process::SimShard<M> {
    /// Queues `Input::Deadline` and allows a new turn to be scheduled. After a pause is canceled, the shard can then
    /// run without waiting for the turn that was scheduled for the end of the pause.
    pub(super) fn force_turn(&mut self, now: u64) {
        self.inbox.push_back((now, Input::Deadline));
        self.turn_scheduled = false;
    }
}
