//! The quiet phase: faults end, clients come back and get their answers, then everything is read and checked.

use super::ground_truth::last_stored_seq;
use super::replicas::CONVERGENCE_TIMEOUT;
use super::{Event, Phase, World};
use crate::state_machine::{ChannelStatus, SimStateMachine};
use crate::world::client::{Device, DeviceState};
use std::ops::Range;
use wukong_check::clock::SEC;
use wukong_check::history::Event as HistoryEvent;
use wukong_check::oracle::pagination::FULL_LIST_LIMIT;
use wukong_check::scenario::fault::FaultKind;
use wukong_check::scenario::{RecoveryLength, Size};
use wukong_core::Input;
use wukong_core::api::{ApiRequest, ApiResponse, ConversationSync, MessageSync};
use wukong_core::ids::channel::{MANAGER_UID, SYSTEM_UID};
use wukong_core::limits::{RATE_LIMIT_PAUSE_MAX, SYNC_MESSAGES_MAX};
use wukong_core::store::lists::ListKind;

/// How long clients may take to get all their answers.
const RECOVERY_TIMEOUT: u64 = 240 * SEC;
/// What is stored has been written to whoever is there within this.
const IDLE_BEFORE_PROBES: u64 = 6 * SEC;
/// How long the final reads may take.
const FINAL_READS_TIMEOUT: u64 = 60 * SEC;
/// After that, everything stored has been delivered.
const DELIVERY_WAIT: u64 = 8 * SEC;
/// Long enough to settle a channel (10 s), evict it (60 s), and some.
const EVICTION_WAIT: u64 = 100 * SEC;

/// Of more users than this only so many read in one second: all at once would be refused as too many.
const READERS_PER_SECOND: usize = 100;

/// Where the quiet phase is.
#[derive(Clone, Debug, Default)]
pub struct RecoveryState {
    started_at: u64,
    /// When all clients must have their answers.
    deadline: u64,
    first_final_read: usize,
    reads_started_at: u64,
    /// So many users, and so many channels, have had their final reads.
    next_reader: usize,
    pub recovered: bool,
    /// Since when nothing is owed to anybody.
    rows_stable_since: Option<u64>,
    /// Rows of each family on each disk at the last look.
    row_counts: Vec<usize>,
    /// Nobody has said anything for a while.
    idled_before_probes: bool,
    /// Everybody has said one thing more.
    probed: bool,
    /// Final reads were answered completely.
    pub final_reads_ok: bool,
    /// Since when shards are looked at until they rest; text in memory has had its time to go.
    pub(super) idle_check_started_at: u64,
    pub(super) awaits_stream_expiry: bool,
}

/// Between two turns of a shard when nothing goes wrong.
const TURN_DELAY_MAX: u64 = 100_000;

impl<M: SimStateMachine> World<M> {
    pub(super) fn start_recovery(&mut self) {
        self.phase = Phase::Recovering;
        self.recovery.started_at = self.now;
        if self.has_unfinished_script() {
            self.report_violation("INV-50", "somebody has not come to the end of their script".to_owned());
        }
        // A sync that hangs goes on hanging, and what is late stays late.
        let ending_faults = self
            .history
            .faults
            .iter_mut()
            .filter(|(kind, ..)| !matches!(kind, FaultKind::DiskStall | FaultKind::Delay));
        ending_faults.for_each(|(_, _, end)| *end = (*end).min(self.now));
        // Of somebody beyond their limits one SEND passes at least in each pause.
        let mut unacked = vec![0; self.history.users.len()];
        for d in &self.devices {
            unacked[d.user as usize] += d.pending.len() as u64 + u64::from(d.pending_resends);
        }
        let unacked = unacked.into_iter().max().unwrap_or(0);
        let rate_limit_delay = if self.scenario.node.rate_limit == Size::Large {
            0
        } else {
            unacked * RATE_LIMIT_PAUSE_MAX.as_nanos() as u64
        };
        self.recovery.deadline = self.now + RECOVERY_TIMEOUT + rate_limit_delay;
        self.record_event(HistoryEvent::RecoveryStarted);
        self.end_link_faults();
        self.restore_logins();
        for n in 0..self.nodes.len() {
            let was_low = self.now < self.nodes[n].storage.low_space_until;
            self.nodes[n].storage.clear_faults();
            if was_low {
                self.notify_disk_space(n);
            }
        }
        // A processor that cannot keep up with its clients is a fault, too.
        let (from, to) = self.scenario.time.turn;
        self.scenario.time.turn = (from.min(TURN_DELAY_MAX), to.min(TURN_DELAY_MAX));
        for n in 0..self.nodes.len() {
            self.nodes[n].armed_crash = None;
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

    pub(super) fn run_check_stage(&mut self, stage: u8) {
        match stage {
            0 => {
                if self.phase == Phase::Active && !self.is_past_active_deadline() {
                    self.schedule(SEC, Event::Check { stage: 0 });
                }
            }
            1 => self.check_recovered(),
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
            _ => self.phase = Phase::Finished,
        }
    }

    fn is_past_active_deadline(&self) -> bool {
        let has_populations = !self.scenario.populations.is_empty();
        let length = self.scenario.run.length.0;
        self.now >= length && (!has_populations || self.now >= 10 * length)
    }

    fn check_recovered(&mut self) {
        let is_waiting = |d: &&Device| {
            d.wants_connection
                && (!matches!(d.state, DeviceState::Active(_)) || !d.pending.is_empty() || d.pending_resends > 0)
        };
        let waiting = self.devices.iter().filter(is_waiting).count();
        let pending_calls = self.retried_calls.iter().filter(|d| !d.done).count();
        let shards = self.nodes.iter().flat_map(|node| &node.process.shards);
        let catching_up: usize = shards.map(|s| s.machine.catching_up()).sum();
        let is_healthy = self.is_cluster_healthy();
        let outbox_rows = self.outbox_row_count();
        if waiting == 0 && pending_calls == 0 && catching_up == 0 && outbox_rows == 0 && is_healthy {
            // Whoever lacks something gets it although nobody says a word.
            if self.scenario.node.anti_entropy && !self.recovery.probed && !self.poll_convergence() {
                return;
            }
            // First nobody says anything: the next message would take along what was forgotten.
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
            self.schedule(DELIVERY_WAIT, Event::Check { stage: 2 });
            return;
        }
        self.renew_tokens();
        // A ban that was on its way through another node may have arrived behind the call that lifts it.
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
                    "device {i}: {:?}, {} unanswered ({first:?}), {} to repeat",
                    d.state,
                    d.pending.len(),
                    d.pending_resends
                )
            });
            self.report_violation(
                "INV-50",
                format!(
                    "{waiting} devices and {pending_calls} calls still wait, {catching_up} connections catch up, and {outbox_rows} rows are owed to users, {} s \
                     after faults ended; {cluster_status}; {}",
                    (self.now - self.recovery.started_at) / SEC,
                    example.unwrap_or_default()
                ),
            );
            self.phase = Phase::Finished;
            return;
        }
        self.schedule(SEC, Event::Check { stage: 1 });
    }

    /// Several nodes have become equal; if not, they are looked at again, until they have had their time.
    fn poll_convergence(&mut self) -> bool {
        let Some(difference) = self.find_divergence() else { return true };
        if self.may_still_converge() {
            self.schedule(SEC, Event::Check { stage: 1 });
            return false;
        }
        self.report_violation("CONVERGENCE", format!("although nobody says anything, {difference}"));
        true
    }

    /// They have not had their time yet, which begins anew as long as rows come to a disk: a snapshot in chunks of three rows takes long.
    fn may_still_converge(&mut self) -> bool {
        if self.poll_row_counts_changed() {
            self.recovery.rows_stable_since = None;
        }
        let since = *self.recovery.rows_stable_since.get_or_insert(self.now);
        self.now < since + CONVERGENCE_TIMEOUT
    }

    /// Whether any disk has other numbers of rows than at the last look.
    pub(super) fn poll_row_counts_changed(&mut self) -> bool {
        let row_counts: Vec<usize> = self.nodes.iter().flat_map(|node| node.storage.disk.row_counts()).collect();
        let changed = self.recovery.row_counts != row_counts;
        self.recovery.row_counts = row_counts;
        changed
    }

    /// Every user lists the conversations and pages every channel from the start (INV-36).
    fn start_final_reads(&mut self) {
        self.recovery.first_final_read = self.history.calls.len();
        if self.nodes.len() > 1 && !self.scenario.node.anti_entropy {
            let channels = 0..self.history.channels.len() as u32;
            // What was acknowledged may be of a generation that is over.
            let has_unacked = |(acked, written)| acked < written || self.history.has_deletes;
            let unacked_channels = channels.filter(|c| has_unacked(self.seq_bounds(*c)));
            self.history.cluster.majority_log_len =
                unacked_channels.filter_map(|c| Some((c, self.majority_log(c).ok()?.len()))).collect();
        }
        self.continue_final_reads();
    }

    fn continue_final_reads(&mut self) {
        let (users, channels) = (self.history.users.len(), self.history.channels.len());
        let from = self.recovery.next_reader;
        let to = if users > READERS_PER_SECOND { from + READERS_PER_SECOND } else { usize::MAX };
        (self.recovery.next_reader, self.recovery.reads_started_at) = (to, self.now);
        self.read_users(from as u32..to.min(users) as u32);
        self.read_channels(from as u32..to.min(channels) as u32);
        if to < users.max(channels) {
            return self.schedule(SEC, Event::Check { stage: 8 });
        }
        self.read_channel_lists();
        self.schedule(2 * SEC, Event::Check { stage: 3 });
    }

    fn read_users(&mut self, users: Range<u32>) {
        for user in users {
            let uid = self.history.users[user as usize].clone();
            if [SYSTEM_UID, MANAGER_UID].contains(&uid.as_str()) {
                continue;
            }
            let user_channels = self.channels_of(user);
            let query = ConversationSync { msg_count: 3, ..ConversationSync::default() };
            self.sync_conversations(user, query.clone(), false);
            if self.history.conversations_max.is_some() {
                // One answer may not hold them all; pages do, the last of them empty.
                let page_size = 2 + i64::from(user % 2);
                for page in 1..=user_channels.len() as i64 / page_size + 2 {
                    self.sync_conversations(user, ConversationSync { page, page_size, ..query.clone() }, false);
                }
            }
            for limit in [FULL_LIST_LIMIT, 2 + user % 2] {
                let request = ApiRequest::UserChannels { uid: uid.clone(), after: None, limit };
                self.call(request, false, user_channels.clone());
            }
            self.call(ApiRequest::ConversationChannels { uid }, false, user_channels);
            self.sync_commands(user);
        }
    }

    fn read_channels(&mut self, channels: Range<u32>) {
        for channel in channels {
            let Some((a, b)) = self.channel_readers(channel) else { continue };
            let (_, last_seq) = self.seq_bounds(channel);
            // At least two pages, and one that would end behind the log.
            let page_size = (1 + last_seq / 2).min(SYNC_MESSAGES_MAX as u64);
            let query = |start, limit, pull_up| MessageSync { start, limit, pull_up, ..MessageSync::default() };
            self.sync_messages(a, channel, query(0, SYNC_MESSAGES_MAX, false), true);
            // Each of them sees messages that are hidden from the other, so both must have read all.
            let extra_reader = Some(a).filter(|_| last_seq > SYNC_MESSAGES_MAX as u64);
            for reader in extra_reader.into_iter().chain([b]) {
                let mut start = 1;
                while start + page_size <= last_seq {
                    self.sync_messages(reader, channel, query(start, page_size as i64, true), false);
                    start += page_size;
                }
                self.sync_messages(reader, channel, query(start, SYNC_MESSAGES_MAX, true), false);
            }
        }
    }

    /// Of two tokens that were stored at once either may be the one that counts: who cannot come in gets another one.
    fn renew_tokens(&mut self) {
        let elapsed_secs = (self.now - self.recovery.started_at) / SEC;
        if !self.scenario.node.token_auth || elapsed_secs < 16 || !elapsed_secs.is_multiple_of(16) {
            return;
        }
        // Whoever is refused stays until the server closes, which is nearly all the time.
        let is_locked_out = |d: &&Device| d.wants_connection && !matches!(d.state, DeviceState::Active(_));
        let mut logins: Vec<(u32, u8)> = self.devices.iter().filter(is_locked_out).map(|d| (d.user, d.flag)).collect();
        logins.sort_unstable();
        logins.dedup();
        for (user, flag) in logins {
            let token = wukong_proto::Text::from(format!("anew {}", self.history.calls.len()));
            self.set_token(user, flag, token, 0);
        }
    }

    /// Two who read a channel in the end; nobody reads what is never stored.
    fn channel_readers(&self, channel: u32) -> Option<(u32, u32)> {
        let c = &self.history.channels[channel as usize];
        if c.key.id.starts_with(crate::world::client::backend::ONLINE_COMMANDS) {
            return None;
        }
        let is_regular_user = |u: u32| ![SYSTEM_UID, MANAGER_UID].contains(&self.history.users[u as usize].as_str());
        match c.users[..] {
            [a, b, ..] => Some(if is_regular_user(a) && is_regular_user(b) {
                (a, b)
            } else if is_regular_user(a) {
                (a, a)
            } else {
                (b, b)
            }),
            [a] => Some((a, a)),
            [] => {
                let users: Vec<u32> = (0..self.history.users.len() as u32).filter(|u| is_regular_user(*u)).collect();
                let n = users.len();
                Some((users[channel as usize % n], users[(channel as usize + 1) % n]))
            }
        }
    }

    /// The lists of all channels with members.
    fn read_channel_lists(&mut self) {
        let keys: Vec<_> = self.history.channels.iter().filter(|c| c.origin.is_none()).map(|c| c.key.clone()).collect();
        use wukong_core::ids::channel_type as t;
        for key in keys.into_iter().filter(|k| !matches!(k.kind, t::PERSON | t::TEMP)) {
            self.call(ApiRequest::ReadChannel { channel: key.clone() }, false, Vec::new());
            for list in ListKind::ALL {
                // Members who never connect are hundreds.
                let small_limit = if self.scenario.groups.iter().any(|g| g.offline > 0) { 200 } else { 2 };
                for limit in [FULL_LIST_LIMIT, small_limit] {
                    let (channel, after) = (key.clone(), wukong_proto::Text::default());
                    self.call(ApiRequest::ReadList { channel, list, after, limit }, false, Vec::new());
                }
            }
        }
    }

    fn check_final_reads(&mut self) {
        let calls = &self.history.calls[self.recovery.first_final_read..];
        let in_flight = calls.iter().filter(|c| c.ended.is_none()).count();
        if in_flight > 0 && self.now < self.recovery.reads_started_at + FINAL_READS_TIMEOUT {
            self.schedule(SEC, Event::Check { stage: 3 });
            return;
        }
        let failed = calls.iter().find(|c| matches!(c.response, Some(ApiResponse::Refused(_)) | None));
        let failed =
            failed.map(|c| format!("a read in the quiet phase was not served: {:?} -> {:?}", c.request, c.response));
        self.recovery.final_reads_ok = failed.is_none();
        if let Some(message) = failed {
            self.report_violation("INV-36", message);
        }
        self.check_convergence();
    }

    /// Several nodes become equal.
    fn check_convergence(&mut self) {
        if let Some(difference) = self.find_divergence() {
            if self.may_still_converge() {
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

    /// Who holds which replica, and how far it is.
    fn replicas_in_memory(&self) -> Vec<String> {
        let mut descriptions = Vec::new();
        for (n, node) in self.nodes.iter().enumerate() {
            for channel in &self.history.channels {
                let status =
                    node.process.shards.iter().find_map(|sim_shard| sim_shard.machine.channel_status(&channel.key));
                if let Some(ChannelStatus { is_leader, committed, distributed, .. }) = status {
                    let role = if is_leader { "leads" } else { "follows" };
                    descriptions
                        .push(format!("n{n} {role} {} ({distributed} of {committed} handed on)", channel.key.id));
                }
            }
        }
        descriptions
    }

    /// Memory that nobody needs was given back (INV-41).
    fn check_memory_released(&mut self) {
        let open_conns =
            self.conns.iter().filter(|c| c.incarnation == self.incarnation(c.node) && c.server_open).count();
        // The leader of their slot counts users, wherever they are connected.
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
        let (connections, online, channels) =
            (sum(|status| status.connections), sum(|status| status.users_online), sum(|status| status.channels));
        if connections != open_conns {
            self.report_violation("INV-41", format!("{connections} connections are remembered, {open_conns} are open"));
        }
        if online != users.len() {
            self.report_violation("INV-41", format!("{online} users count as online, {} are connected", users.len()));
        }
        // Who reads has all by now; a client that is gone reads nothing, and the server may not have noticed yet.
        let (reported_bytes, buffered_bytes) = (sum(|c| c.output_buffer_bytes) as u64, self.total_buffered_bytes());
        if reported_bytes != buffered_bytes {
            self.report_violation(
                "OUTPUT-BUFFER",
                format!("{reported_bytes} bytes count as waiting for clients, and {buffered_bytes} do"),
            );
        }
        if channels != 0 {
            let replicas = self.replicas_in_memory().join(", ");
            let message = format!(
                "{channels} channels are in memory {} s after the last message: {replicas}",
                EVICTION_WAIT / SEC
            );
            self.report_violation("INV-41", message);
        }
        for n in 0..self.nodes.len() {
            self.check_heads(n);
        }
        self.coverage.long_idle += 1;
        self.check_idle();
    }

    /// What a disk says of channels that settled.
    fn check_heads(&mut self, n: usize) {
        let repaired = self.repaired_channels();
        for channel in 0..self.history.channels.len() as u32 {
            let disk = &self.nodes[n].storage.disk;
            let Some(head) = super::ground_truth::channel_head(disk, &self.history, self.scenario.node.slots, channel)
            else {
                continue;
            };
            // A deleted log never quiesces, and its length says nothing about the channel's current generation.
            if self.keeps_deleted_log(n, channel) {
                continue;
            }
            let current_nodes = (0..self.nodes.len()).filter(|node| !self.keeps_deleted_log(*node, channel));
            let end = |node: usize| {
                last_stored_seq(&self.nodes[node].storage.disk, &self.history, self.scenario.node.slots, channel)
            };
            let last = current_nodes.map(end).max().unwrap_or_default();
            let may_lag = !repaired.contains(&channel) && self.may_miss_repair(n, channel, head.end.index + 1);
            let expected_end = if may_lag { head.end.index.min(last) } else { last };
            if head.end.index != expected_end || head.hw != expected_end || head.distributed != expected_end {
                let name = self.history.show_channel(channel);
                let (end, hw, distributed) = (head.end.index, head.hw, head.distributed);
                let message =
                    format!("{name}: settled at {last}, n{n} says end {end} hw {hw} distributed {distributed}");
                self.report_violation("INV-14", message);
            }
        }
    }
}

impl<M> super::process::SimShard<M> {
    /// A turn that waited for the end of a pause comes now.
    pub(super) fn force_turn(&mut self, now: u64) {
        self.inbox.push_back((now, Input::Deadline));
        self.allow_turn();
    }
}
