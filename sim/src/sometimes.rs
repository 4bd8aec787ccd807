//! Coverage counters and "sometimes" assertions: states that a sweep (a series of runs with many seeds) must reach at
//! least once.
//!
//! If a required state is never reached, the workload has a gap and the sweep fails.
//!
//! The counter descriptions use these terms:
//!
//! - A *population* is a set of simulated users with the same behavior.
//! - A *backend* is a simulated client of the HTTP API.
//! - A *load* is a read from storage.
//! - A *command* is a message with the `sync_once` flag.
//! - A *stream event* is an update to a message that was already sent. The events of a message are grouped in *lanes*.
//! - A *dead letter* is a hook event that the server has stopped retrying.

use crate::register_kind::Kind;
use crate::variants;
use std::collections::{BTreeMap, BTreeSet};
use wukong_check::generator;
use wukong_check::scenario::PopulationKind;
use wukong_check::scenario::line::Value as _;
use wukong_check::scenario::phase::ProtocolPhase;
use wukong_core::error::CloseReason;
use wukong_core::instrument::Site;
use wukong_core::{Counters, Input};

/// Defines [`Coverage`] with one `u64` field per listed name.
macro_rules! coverage_counters {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// Counts how often one or more runs reached each state of interest.
        #[derive(Clone, Debug, Default)]
        pub struct Coverage {
            $($(#[$doc])* pub $name: u64,)*
            /// A fingerprint of each authenticated connection's session keys: the ciphertext of an empty payload. Used
            /// to detect reused session keys.
            pub sessions: BTreeSet<String>,
            /// Number of populations of each kind.
            pub populations: BTreeMap<PopulationKind, u64>,
            /// Number of SENDACKs and API send responses, by reason code.
            pub reasons: BTreeMap<u8, u64>,
            /// Number of CONNACKs, by reason code.
            pub connacks: BTreeMap<u8, u64>,
            /// The core's own counters, summed over all shards.
            pub counters: Counters,
            /// Number of connections that the core closed, by reason.
            pub closes: BTreeMap<CloseReason, u64>,
            /// Number of injected load errors, by row kind.
            pub load_errors: BTreeMap<String, u64>,
            /// Counters recorded with [`Coverage::hit`], by name. Most of them count states of multi-node runs.
            pub hits: BTreeMap<&'static str, u64>,
            /// Counters recorded with [`Coverage::count_variant`], by the names of the enum and of the variant.
            pub variants: BTreeMap<(&'static str, &'static str), u64>,
        }

        impl Coverage {
            fn named_counters(&self) -> Vec<(&'static str, u64)> {
                vec![$((stringify!($name), self.$name),)*]
            }

            fn merge_named_counters(&mut self, other: &Self) {
                $(self.$name += other.$name;)*
            }
        }
    };
}

coverage_counters! {
    /// Process starts.
    starts,
    /// Process exits of any kind, including graceful shutdowns.
    crashes,
    /// Crashes that were triggered while a shard's outputs were being processed, or by a disk sync.
    crash_mid_drain,
    /// Crashes while the disk had unsynced write batches.
    crash_with_unsynced,
    /// Crashes that lost at least one write batch.
    crash_lost_batches,
    /// Crashes in which at least one unsynced write batch survived.
    crash_kept_unsynced,
    /// Crashes that kept a write batch of one shard and lost an earlier batch of another shard.
    crash_reordered_shards,
    /// Process exits because a shard halted after a storage failure.
    halts,
    /// Graceful shutdowns.
    shutdowns,
    /// Graceful shutdowns that left nothing to redeliver.
    shutdowns_flushed,
    /// Graceful shutdowns that left unsynced write batches.
    shutdown_with_unsynced,
    /// Faults that started.
    faults,
    /// Backward jumps of the wall clock.
    clock_back,
    /// Backward jumps of the wall clock by exactly one hour.
    clock_hour_back,
    /// Forward jumps of the wall clock by exactly one hour.
    clock_hour_ahead,
    /// Successful disk syncs.
    syncs,
    /// Disk syncs that covered more than one write batch.
    batches_grouped,
    /// Syncs that a disk stall delayed.
    sync_stalled,
    /// Syncs that failed.
    sync_failed,
    /// Writes that failed because the disk was full.
    disk_full,
    /// Transitions to the state in which all shards know that disk space is low.
    space_low,
    /// Loads that failed during a `read-error` fault.
    read_failed,
    /// Inputs that were deferred because a shard applied backpressure.
    deferred_inputs,
    /// Client writes that were split into several chunks.
    chunked,
    /// SENDs that clients wrote, including resends.
    sends,
    /// Unacknowledged SENDs that a client sent again after it reconnected.
    resends,
    /// SENDs written before CONNACK arrived.
    pipelined,
    /// Messages that a client application sent again as a new SEND, usually after a transient error.
    retried_after_error,
    /// Malformed frames that clients sent.
    garbage,
    /// SENDs over JSON-RPC.
    json_sends,
    /// JSON-RPC error replies to deliberately invalid requests.
    json_errors,
    /// DISCONNECT frames that told a client that it was kicked.
    kicked,
    /// Connections that sent nothing or an incomplete CONNECT.
    no_login,
    /// Occasions on which all connections of a population were aborted at once.
    reconnect_storms,
    /// SENDs whose payload exceeded the size limit.
    oversized,
    /// Changes that a backend reverted.
    changes_undone,
    /// Member list replacements that were too large for one entry of the slot's log, so that the server had to stage
    /// them in parts.
    staged_sets,
    /// Messages that a backend sent again with the same `client_msg_no`.
    api_resends,
    /// Stream events that a backend sent again.
    events_resent,
    /// DISCONNECT frames that the server wrote.
    disconnects,
    /// Pushes sent from one shard to another.
    pushes_between_shards,
    /// Runs that ended with an idle period long enough for all channels to be unloaded from memory.
    long_idle,
    /// Runs in which the text of unfinished streams was evicted from memory after the idle timeout.
    stream_text_evicted,
    /// Connections that the client closed before CONNACK arrived.
    closed_before_connack,
    /// SENDs that exceeded a connection's limit on the number of pending SENDs.
    pending_acks_full,
    /// SENDs that exceeded a connection's limit on the bytes of pending SENDs.
    pending_ack_bytes_full,
    /// SENDs after which a channel had more pending bytes than fit in one append.
    append_bytes_exceeded,
    /// Messages that expired while a recipient was not reading.
    expired_unread,
    /// Resends of an already stored message that arrived after a restart, before the new process had stored any
    /// message.
    resent_before_commit,
    /// Process starts in which one shard started later than the others.
    late_starts,
    /// Pauses of more than 10 s that were followed by a crash within 1 s.
    long_pauses_then_crash,
    /// Non-empty pages of conversations after the first page.
    conversation_pages,
    /// Stream events appended more than the stream idle timeout (10 minutes) after the first event of their message.
    long_streams,
    /// Successful SENDACKs for a message that had already been acknowledged.
    resend_acked_by_dedup,
    /// Successful SENDACKs for a message that was stored before the latest process start.
    resend_acked_after_crash,
    /// Successful SENDACKs for a message that had already been acknowledged before the latest process start.
    acked_again_after_crash,
    /// RECVs of a message that the same connection had already received.
    recv_redelivered,
    /// RECVs of a message that was first delivered before the latest process start.
    recv_after_restart,
    /// SENDACKs with reason 28 (idempotency conflict) or 11 (not allowed to send).
    conflict_refused,
    /// Message sync responses with at least one message.
    message_sync_nonempty,
    /// Conversation sync responses with at least one conversation.
    conversation_sync_nonempty,
    /// Conversation sync responses with the maximum number of conversations.
    conversations_full,
    /// Conversation sync responses with a partly read conversation.
    unread_seen,
    /// Command sync responses with at least one command.
    commands_synced,
    /// Command sync responses with commands from more than one channel.
    commands_of_several_channels,
    /// Successful calls that acknowledged commands.
    commands_acked,
    /// Successful SENDACKs for commands.
    command_send_acked,
    /// Accepted `stream.delta` events.
    deltas_accepted,
    /// Accepted stream events other than `stream.delta`. These events are stored.
    events_stored,
    /// Accepted stream events that finished a streamed message.
    message_finished,
    /// Accepted stream events whose response showed the lane as closed.
    lane_closed,
    /// Accepted stream events whose response showed that text of the lane was lost, for example in a crash.
    stream_lost,
    /// Stream events rejected because their message was not stored.
    event_without_message,
    /// Stream events rejected because the stream was already closed.
    event_after_close,
    /// Reads of stream events that returned at least one lane.
    events_read,
    /// Reads of a member, deny or allow list that returned more than 512 entries.
    long_list_read,
    /// API calls rejected as invalid.
    call_invalid,
    /// API calls that timed out.
    call_timed_out,
    /// API calls that got no response because the process exited.
    call_lost,
    /// Successful replacements of a member list.
    members_replaced,
    /// Successful changes of a user's deny or allow list.
    person_list_changed,
    /// Successful calls that logged out devices.
    devices_quit,
    /// Successful calls that disbanded a channel.
    disbanded,
    /// SENDs rejected because the sender was not a member. Counts only senders who may have been one.
    removed_member_refused,
    /// Accepted SENDs from a user whose earlier SEND to the channel was rejected as that of a non-member.
    sent_after_rejoin,
    /// SENDs from a system account that were rejected with reason 19 (banned) or 24 (disbanded).
    system_uid_refused,
    /// RECVs of commands.
    recv_of_command,
    /// RECVs of `no_persist` messages.
    recv_not_stored,
    /// RECVs of commands that were sent to a list of users.
    recv_of_audience_command,
    /// RECVs of messages from the built-in system account.
    recv_of_system,
    /// API send calls that repeated an earlier call's message, where both calls returned a seq.
    api_deduplicated,
    /// Hook calls to which the hook receiver responded twice.
    hook_responded_twice,
    /// Hook calls to which the hook receiver responded after the timeout.
    hook_responded_late,
    /// Hook calls that the hook receiver accepted without responding.
    hook_accepted_without_response,
    /// Events in `offline` hook feeds that are about `no_persist` messages.
    offline_not_stored,
    /// Interceptor calls that rejected the message.
    interceptor_denied,
    /// Interceptor calls that replaced the payload.
    interceptor_rewrote,
    /// Dead letters created because the hook receiver kept rejecting a hook event.
    dead_letter_rejected,
    /// Dead letters created because a hook event exceeded the maximum retry age.
    dead_letter_max_retry_age,
    /// Dead letters that the operator retried.
    dead_letter_retried,
    /// Dead letters that the operator dropped.
    dead_letter_dropped,
}

impl Coverage {
    /// Increments the counter `name` in [`Self::hits`].
    pub fn hit(&mut self, name: &'static str) {
        *self.hits.entry(name).or_default() += 1;
    }

    /// Counts one occurrence of a variant of the enum that `group` names.
    pub fn count_variant(&mut self, group: &'static str, variant: &'static str) {
        *self.variants.entry((group, variant)).or_default() += 1;
    }

    /// Counts an input of a shard, and its request if it is an API call.
    pub fn count_input(&mut self, input: &Input) {
        self.count_variant("input", variants::input_name(input));
        if let Input::Call { request, .. } = input {
            self.count_variant("request", generator::kind_of(request));
        }
    }

    /// Counts a connection that the core closed for `reason`.
    pub fn record_close(&mut self, reason: CloseReason) {
        *self.closes.entry(reason).or_default() += 1;
    }

    /// Adds the counts of another run. `sessions` is not merged.
    pub fn merge(&mut self, other: &Self) {
        self.merge_named_counters(other);
        self.counters.add(&other.counters);
        merge_counts(&mut self.closes, &other.closes);
        merge_counts(&mut self.hits, &other.hits);
        merge_counts(&mut self.variants, &other.variants);
        merge_counts(&mut self.load_errors, &other.load_errors);
        merge_counts(&mut self.populations, &other.populations);
        merge_counts(&mut self.reasons, &other.reasons);
        merge_counts(&mut self.connacks, &other.connacks);
    }

    /// Returns the name and value of every counter. Counters from maps get a prefix such as `core.` or `reason.`,
    /// except those in `hits`.
    #[must_use]
    pub fn all_counts(&self) -> Vec<(String, u64)> {
        let named = self.named_counters().into_iter().map(|(n, v)| (n.to_owned(), v));
        let core = self.counters.iter().map(|counter| (format!("core.{}", counter.name), counter.value));
        let closes = self.closes.iter().map(|(r, v)| (format!("close.{r:?}"), *v));
        let populations = self.populations.iter().map(|(s, v)| (format!("population.{}", s.show()), *v));
        let reasons = self.reasons.iter().map(|(r, v)| (format!("reason.{r}"), *v));
        let connacks = self.connacks.iter().map(|(r, v)| (format!("connack.{r}"), *v));
        let hits = self.hits.iter().map(|(n, v)| ((*n).to_owned(), *v));
        let load_errors = self.load_errors.iter().map(|(rows, v)| (format!("load_errors.{rows}"), *v));
        let variants = self.variants.iter().map(|((group, variant), v)| (format!("{group}.{variant}"), *v));
        named
            .chain(variants)
            .chain(load_errors)
            .chain(hits)
            .chain(core)
            .chain(closes)
            .chain(populations)
            .chain(reasons)
            .chain(connacks)
            .collect()
    }

    /// Returns the value of the counter `name`, as named by [`Self::all_counts`], or 0 if there is no such counter.
    #[must_use]
    pub fn count(&self, name: &str) -> u64 {
        self.all_counts().into_iter().find(|(n, _)| n == name).map_or(0, |(_, v)| v)
    }
}

pub(crate) fn merge_counts<K: Ord + Clone>(to: &mut BTreeMap<K, u64>, from: &BTreeMap<K, u64>) {
    for (k, v) in from {
        *to.entry(k.clone()).or_default() += v;
    }
}

/// Returns the name under which [`Coverage::all_counts`] lists a field of [`Counters`]. Does not compile if there is no
/// such field.
macro_rules! core_counter {
    ($group:ident.$name:ident) => {{
        let _ = std::mem::offset_of!(Counters, $group.$name);
        concat!("core.", stringify!($name))
    }};
}

/// Counters that must be above 0 after 200 runs with all kinds of faults.
const REQUIRED: &[&str] = &[
    core_counter!(slot.membership_cache_hits),
    "sync stored its stamps in one row",
    "channel read from its head row alone",
    "slot filter listed a log with deletions",
    "crash_mid_drain",
    "crash_with_unsynced",
    "crash_lost_batches",
    "crash_kept_unsynced",
    "crash_reordered_shards",
    "halts",
    "shutdowns",
    "shutdowns_flushed",
    "clock_back",
    "clock_hour_back",
    "clock_hour_ahead",
    "batches_grouped",
    "sync_stalled",
    "sync_failed",
    "disk_full",
    "space_low",
    core_counter!(overload.space_refusals),
    "read_failed",
    "chunked",
    "resends",
    "pipelined",
    "retried_after_error",
    "garbage",
    "json_sends",
    "json_errors",
    "pushes_between_shards",
    "long_idle",
    "closed_before_connack",
    "pending_acks_full",
    "pending_ack_bytes_full",
    "append_bytes_exceeded",
    "expired_unread",
    "resent_before_commit",
    "late_starts",
    "long_pauses_then_crash",
    "conversation_pages",
    "long_streams",
    "load_errors.members",
    "load_errors.log",
    "load_errors.outbox",
    "resend_acked_by_dedup",
    "resend_acked_after_crash",
    "recv_redelivered",
    "recv_after_restart",
    "conflict_refused",
    "message_sync_nonempty",
    "conversation_sync_nonempty",
    "conversations_full",
    core_counter!(channel.dedup_hits),
    core_counter!(channel.dedup_loads),
    core_counter!(conn.recv_retries),
    core_counter!(conn.recvacks),
    core_counter!(conn.sendacks_refused),
    core_counter!(conn.sendacks_timed_out),
    core_counter!(conn.connections_lagged),
    core_counter!(conn.lagging_too_many_messages),
    core_counter!(conn.recvs_caught_up),
    core_counter!(conn.recvs_dropped),
    core_counter!(channel.channels_quiesced),
    core_counter!(channel.channels_evicted),
    core_counter!(channel.channels_evicted_early),
    core_counter!(channel.activation_refusals),
    core_counter!(conn.violations),
    "close.Idle",
    "close.PeerDisconnect",
    "close.Violation",
    "close.Kicked",
    "close.Stopping",
    "close.SlowReader",
    "close.Lagging",
    "no_login",
    "reconnect_storms",
    "oversized",
    "changes_undone",
    "staged_sets",
    "api_resends",
    "events_resent",
    "deltas_accepted",
    "events_stored",
    "message_finished",
    "lane_closed",
    "stream_lost",
    "event_without_message",
    "event_after_close",
    "events_read",
    core_counter!(conn.events_sent),
    "unread_seen",
    "commands_synced",
    "commands_of_several_channels",
    "commands_acked",
    "command_send_acked",
    "long_list_read",
    "call_lost",
    "members_replaced",
    "person_list_changed",
    "devices_quit",
    "disbanded",
    "removed_member_refused",
    "sent_after_rejoin",
    "system_uid_refused",
    "recv_of_command",
    "recv_not_stored",
    "recv_of_audience_command",
    "recv_of_system",
    "api_deduplicated",
    core_counter!(conn.presence_resyncs),
    core_counter!(router.lease_waits),
    core_counter!(router.leader_requests),
    core_counter!(router.sends_retried),
    core_counter!(channel.pushes_from_log),
    "push to a cached member list",
    "cached member list edited",
    "member of a cached list logged in",
    "hook_responded_twice",
    "hook_responded_late",
    "hook_accepted_without_response",
    "offline_not_stored",
    "interceptor_denied",
    "interceptor_rewrote",
    "dead_letter_rejected",
    "dead_letter_max_retry_age",
    "dead_letter_retried",
    "dead_letter_dropped",
    "channel replayed",
    "revoked JWT rejected",
    "JWT session renewed",
    "connected device ended",
    "connected device with a JWT ended",
    "backend sent beyond the byte budget",
    "deleted account erased",
    "close.TokenExpired",
    "row redacted",
    "subscription revoked",
    "hint sent as command",
    "marked as read on a connection",
    "SUB rejected",
    core_counter!(receipts.receipt_notifications),
    "login with replaced token",
    "request costs checked",
    "recording replayed",
    "timeline checked",
    "invalid handshake refused",
    "ignored frame sent",
    "hostile SEND rejected",
    "population.chat",
    "population.hot-channel",
    "population.storm",
    "population.multi-device",
    "population.abuse",
    "reason.3",
    "reason.4",
    "reason.5",
    "reason.9",
    "reason.11",
    "reason.13",
    "reason.15",
    "reason.16",
    "reason.19",
    "reason.23",
    "reason.24",
    "reason.25",
    "reason.100",
    "connack.2",
    "connack.19",
];

/// The coverage points that a sweep (a batch of runs) with the retention workload must hit at least once.
const RETENTION_REQUIRED: &[&str] = &[
    "deleted by API call",
    "deleted by count",
    "deleted by bytes",
    "deleted by age",
    "deleted by expiry",
    "read across deleted range",
    "read from deleted prefix",
    "resend of deleted message deduplicated",
    "resend of pruned message stored again",
    "resend of erased message stored again",
    "event of deleted message rejected",
    "stream end in channel with deletions",
    "dead letter in channel with deletions",
    "rows pruned",
    "push in channel with deletions",
    "wrong clock detected",
    "clock trusted again",
];

/// The kinds of waiters that the fairness oracle must have checked in every sweep.
const LOCAL_WAITERS: &[&str] = &["local-send", "local-push", "local-delivery"];
/// The further kinds of waiters in a sweep of multi-node runs.
const REMOTE_WAITERS: &[&str] = &["remote-send", "remote-push", "remote-delivery", "link"];

/// Counters of rare states. A sweep reports the ones that stay at 0, but does not fail.
pub const RARE: &[&str] = &[
    "shutdown_with_unsynced",
    "deferred_inputs",
    "kicked",
    "call_invalid",
    "call_timed_out",
    "reason.22",
    "reason.28",
    "disconnects",
    core_counter!(overload.queue_refusals),
    core_counter!(store.late_completions),
    core_counter!(conn.untracked_recvs),
    core_counter!(conn.lagging_unreadable),
    "close.ConnectRefused",
    "close.ConnectUnavailable",
    "close.FirstFrameTimeout",
    "close.AuthTimeout",
];

/// Additional counters that must be above 0 after a sweep of multi-node runs.
const REQUIRED_IN_CLUSTERS: &[&str] = &[
    "JWT session survived a leader change",
    "slots shared a confirmation round",
    "heartbeat overtook a shared confirmation round",
    "bulk sync replaced the head requests of a read",
    "member list sent as a reference",
    "stalled during fan-out",
    core_counter!(router.remote_msgs_merged),
    "several records acknowledged",
    "steady acknowledgment committed",
    "in-sync channels checked",
    core_counter!(bulk_sync.sync_channels_copied),
    core_counter!(bulk_sync.sync_channels_woken),
    "rolling restart completed",
    "drain finished",
    "drain skipped",
    core_counter!(conn.connections_drained),
    "feature level raised",
    "rollback detected",
    core_counter!(conn.subscription_resyncs),
    "read at deposed leader",
    "head request at dirty voter",
    "leader lacked a committed message",
    "quorums checked",
    "impairment checked",
    "unreliable link checked",
    "all quorums kept without a majority",
    "quorums on both sides of a split",
    "corruption found",
    "corrupt message replaced",
    "corrupt head row replaced",
    "corrupt head row deleted",
    "corrupt slot stopped",
    "stray frame ignored",
    "settings revision stored",
    core_counter!(shard.entries_deferred),
    "copies from earlier epochs checked",
];

/// The checks of membership changes, each with the minimum number of cases in a sweep that has such changes. These are
/// safety checks, so they exempt no case.
pub const MEMBERSHIP_FLOORS: &[(&str, u64)] = &[
    ("configurations checked", 100),
    ("replica deletions checked", 15),
    ("votes checked", 100),
    ("admissions checked", 10),
    ("worker IDs checked", 200),
    ("topologies checked", 100),
    ("final placements checked", 20),
];

/// Counters that must be above 0 after a sweep with membership changes.
const REQUIRED_WITH_CHANGES: &[&str] = &[
    "node removed",
    "store replaced",
    "store repaired",
    "replica created",
    "replica created again",
    "move committed",
    "sole voter joined by others",
    "moved to sole voter",
    "moved to five voters",
    "moved while a voter was down",
    "retirement learned",
    "old disk returned",
    "retired process reconnected",
    "start with stale topology",
    "empty store waited for replacement",
    "change rejected",
    "accepted change repeated",
    "close.NotActive",
    core_counter!(bulk_sync.sync_barriers_passed),
    core_counter!(slot.replicas_deleted),
];

/// Counters of rare states of membership changes. A sweep reports the ones that stay at 0, but does not fail.
pub const RARE_WITH_CHANGES: &[&str] =
    &["move canceled", "move redirected", "learner removed", "leader removed by move", "change with unknown outcome"];

/// Returns whether any of the runs had membership changes.
#[must_use]
pub fn has_changes(coverage: &Coverage) -> bool {
    coverage.hits.contains_key("change started")
}

/// Returns the names of the states of membership changes that were not reached, and of the checks below their floors.
/// A fault must have started on every phase of a change.
fn missing_with_changes(coverage: &Coverage) -> Vec<String> {
    let is_counted = |name: &&str| coverage.variants.keys().any(|(_, variant)| variant == name);
    let phases = ProtocolPhase::MEMBERSHIP.iter().map(|phase| phase.name());
    let unseen = variants::MEMBERSHIP_ONLY.iter().copied().chain(phases).filter(|name| !is_counted(name));
    let below_floor = MEMBERSHIP_FLOORS.iter().filter(|(name, floor)| coverage.count(name) < *floor);
    let all = missing(coverage, REQUIRED_WITH_CHANGES).into_iter().chain(unseen);
    all.chain(below_floor.map(|(name, _)| *name)).map(str::to_owned).collect()
}

/// The requests that only other workloads send with valid arguments. The model must check a success of all others.
const ONLY_REJECTED_REQUESTS: [&str; 5] =
    ["DropDeadLetter", "Import", "ReadDeadLetter", "RetryDeadLetter", "TransferSlot"];

/// The requests that need the directory, which only the scenarios of `--requests` enable.
const DIRECTORY_REQUESTS: [&str; 1] = ["SearchDirectory"];

/// The counters that must be above 0 after a sweep of scenarios that have only requests.
const REQUIRED_WITH_ONLY_REQUESTS: &[&str] = &[
    "call exceeded the byte budget",
    "deleted account erased",
    "erasure of an account interrupted",
    "message to a deleted account rejected",
];

/// Like [`missing_required`], for scenarios that have only requests.
#[must_use]
pub fn missing_with_only_requests(coverage: &Coverage) -> Vec<String> {
    let requests = DIRECTORY_REQUESTS.into_iter().filter(|name| !coverage.variants.contains_key(&("success", *name)));
    let states = missing(coverage, REQUIRED_WITH_ONLY_REQUESTS).into_iter().map(str::to_owned);
    requests.map(|name| format!("success.{name}")).chain(states).collect()
}

/// Returns the names of the required counters that are still 0. Every input, request and kind of register is required.
/// In a cluster, a fault must also have started on every protocol phase. If some runs had membership changes, the
/// result includes `missing_with_changes`.
#[must_use]
pub fn missing_required(coverage: &Coverage) -> Vec<String> {
    // Only multi-node runs record this counter.
    let is_cluster = coverage.hits.contains_key("slot leadership gained");
    let (cluster_states, phases) =
        if is_cluster { (REQUIRED_IN_CLUSTERS, ProtocolPhase::COMMON) } else { (&[][..], &[][..]) };
    let required_variants = (variants::INPUTS.iter().map(|name| ("input", *name)))
        .chain(generator::KINDS.iter().map(|name| ("request", *name)))
        .chain(
            generator::KINDS
                .iter()
                .filter(|name| !ONLY_REJECTED_REQUESTS.contains(name) && !DIRECTORY_REQUESTS.contains(name))
                .map(|name| ("success", *name)),
        )
        .chain(Kind::ALL.map(|(_, name)| ("register", name)))
        .chain(Site::ALL.iter().filter(|_| has_changes(coverage)).map(|(_, name)| ("site", *name)))
        .chain(phases.iter().chain(ProtocolPhase::SATURATION).map(|phase| ("phase", phase.name())))
        .chain(LOCAL_WAITERS.iter().chain(REMOTE_WAITERS.iter().filter(|_| is_cluster)).map(|name| ("waiter", *name)))
        .filter(|(_, name)| !variants::MEMBERSHIP_ONLY.contains(name))
        .filter(|(_, name)| is_cluster || !variants::CLUSTER_ONLY.contains(name));
    let missing_variants = required_variants.filter(|key| !coverage.variants.contains_key(key));
    let states = missing(coverage, &[REQUIRED, RETENTION_REQUIRED, cluster_states].concat());
    states
        .into_iter()
        .map(str::to_owned)
        .chain(missing_variants.map(|(group, name)| format!("{group}.{name}")))
        .chain(if has_changes(coverage) { missing_with_changes(coverage) } else { Vec::new() })
        .collect()
}

/// Returns the names in `list` whose counters are 0 or do not exist.
#[must_use]
pub fn missing<'a>(coverage: &Coverage, list: &[&'a str]) -> Vec<&'a str> {
    let counts: BTreeMap<String, u64> = coverage.all_counts().into_iter().collect();
    list.iter().copied().filter(|n| counts.get(*n).copied().unwrap_or_default() == 0).collect()
}
