//! States that a batch of runs must reach. A state never reached is a hole in the workload, not good luck.

use std::collections::{BTreeMap, BTreeSet};
use wukong_check::scenario::PopulationKind;
use wukong_check::scenario::line::Value as _;
use wukong_core::counters::Counters;
use wukong_core::error::CloseReason;

macro_rules! coverage_counters {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// What a run saw.
        #[derive(Clone, Debug, Default)]
        pub struct Coverage {
            $($(#[$doc])* pub $name: u64,)*
            /// Of each connection that was let in, what its keys make of an empty payload.
            pub sessions: BTreeSet<String>,
            pub populations: BTreeMap<PopulationKind, u64>,
            /// Reasons of SENDACKs, and of the API's answers.
            pub reasons: BTreeMap<u8, u64>,
            pub connacks: BTreeMap<u8, u64>,
            pub counters: BTreeMap<&'static str, u64>,
            pub closes: BTreeMap<CloseReason, u64>,
            /// Loads that found rows of this kind unreadable.
            pub load_errors: BTreeMap<String, u64>,
            /// Of several nodes.
            pub hits: BTreeMap<&'static str, u64>,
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
    starts,
    crashes,
    crash_mid_drain,
    crash_with_unsynced,
    crash_lost_batches,
    crash_kept_unsynced,
    halts,
    shutdowns,
    /// Those of them after which nothing had to be handed on again.
    shutdowns_flushed,
    shutdown_with_unsynced,
    faults,
    clock_back,
    clock_hour_back,
    clock_hour_ahead,
    syncs,
    batches_merged,
    sync_stalled,
    sync_failed,
    disk_full,
    /// All shards knew that space is low.
    space_low,
    read_failed,
    completions_while_busy,
    deferred_inputs,
    chunked,
    sends,
    resends,
    pipelined,
    retried_after_error,
    garbage,
    json_sends,
    json_errors,
    kicked,
    no_login,
    reconnect_storms,
    oversized,
    changes_undone,
    staged_sets,
    api_resends,
    /// An event that was sent again.
    events_resent,
    disconnects,
    pushes_between_shards,
    long_idle,
    /// Text of messages that were being written went because nobody added to it.
    stream_text_evicted,
    /// Connections whose clients went before their login was answered.
    closed_before_connack,
    /// More SENDs of a connection than may be unanswered, or more bytes of them; more of a channel than one append takes.
    pending_acks_full,
    pending_ack_bytes_full,
    append_bytes_exceeded,
    /// A message whose lifetime was over before its reader read again.
    expired_unread,
    /// A repetition was read before anything was committed in this process.
    resent_before_commit,
    late_starts,
    long_pauses_then_crash,
    /// Pages behind the first one.
    conversation_pages,
    channel_pages,
    list_pages,
    /// Events of one message over more than ten minutes.
    long_streams,
    /// From the history.
    resend_acked_by_dedup,
    resend_acked_after_crash,
    acked_again_after_crash,
    recv_redelivered,
    recv_after_restart,
    conflict_refused,
    message_sync_nonempty,
    conversation_sync_nonempty,
    /// An answer that held as many as it may.
    conversations_full,
    unread_seen,
    unread_cleared,
    unread_set,
    conversation_deleted,
    commands_synced,
    commands_of_several_channels,
    commands_acked,
    command_send_acked,
    batch_partly_refused,
    deltas_accepted,
    events_stored,
    message_finished,
    lane_closed,
    /// What deltas added up to went with a crash.
    stream_lost,
    event_after_close,
    events_read,
    long_list_read,
    call_invalid,
    call_timed_out,
    call_lost,
    members_replaced,
    person_list_changed,
    devices_quit,
    disbanded,
    /// By the model of what was changed when.
    removed_member_refused,
    sent_after_rejoin,
    system_uid_refused,
    recv_of_command,
    recv_not_stored,
    recv_of_audience_command,
    recv_of_system,
    api_deduplicated,
    /// Of receivers, checkers and dead letters.
    hook_responded_twice,
    hook_responded_late,
    hook_accepted_without_response,
    offline_not_stored,
    interceptor_denied,
    interceptor_rewrote,
    dead_letter_rejected,
    dead_letter_max_retry_age,
    dead_letter_retried,
    dead_letter_dropped,
}

impl Coverage {
    pub fn add_counters(&mut self, counters: &Counters) {
        for (name, value) in counters.iter() {
            *self.counters.entry(name).or_default() += value;
        }
    }

    pub fn hit(&mut self, name: &'static str) {
        *self.hits.entry(name).or_default() += 1;
    }

    pub fn record_close(&mut self, reason: CloseReason) {
        *self.closes.entry(reason).or_default() += 1;
    }

    /// Adds what another run saw.
    pub fn merge(&mut self, other: &Self) {
        self.merge_named_counters(other);
        merge_counts(&mut self.counters, &other.counters);
        merge_counts(&mut self.closes, &other.closes);
        merge_counts(&mut self.hits, &other.hits);
        merge_counts(&mut self.load_errors, &other.load_errors);
        merge_counts(&mut self.populations, &other.populations);
        merge_counts(&mut self.reasons, &other.reasons);
        merge_counts(&mut self.connacks, &other.connacks);
    }

    /// All names with their counts.
    #[must_use]
    pub fn all_counts(&self) -> Vec<(String, u64)> {
        let named = self.named_counters().into_iter().map(|(n, v)| (n.to_owned(), v));
        let core = self.counters.iter().map(|(n, v)| (format!("core.{n}"), *v));
        let closes = self.closes.iter().map(|(r, v)| (format!("close.{r:?}"), *v));
        let populations = self.populations.iter().map(|(s, v)| (format!("population.{}", s.show()), *v));
        let reasons = self.reasons.iter().map(|(r, v)| (format!("reason.{r}"), *v));
        let connacks = self.connacks.iter().map(|(r, v)| (format!("connack.{r}"), *v));
        let hits = self.hits.iter().map(|(n, v)| ((*n).to_owned(), *v));
        let load_errors = self.load_errors.iter().map(|(rows, v)| (format!("load_errors.{rows}"), *v));
        named
            .chain(load_errors)
            .chain(hits)
            .chain(core)
            .chain(closes)
            .chain(populations)
            .chain(reasons)
            .chain(connacks)
            .collect()
    }

    #[must_use]
    pub fn count(&self, name: &str) -> u64 {
        self.all_counts().into_iter().find(|(n, _)| n == name).map_or(0, |(_, v)| v)
    }
}

fn merge_counts<K: Ord + Clone>(to: &mut BTreeMap<K, u64>, from: &BTreeMap<K, u64>) {
    for (k, v) in from {
        *to.entry(k.clone()).or_default() += v;
    }
}

/// Must be reached by 200 runs with all fault families.
const REQUIRED: &[&str] = &[
    "crash_mid_drain",
    "crash_with_unsynced",
    "crash_lost_batches",
    "crash_kept_unsynced",
    "halts",
    "shutdowns",
    "shutdowns_flushed",
    "clock_back",
    "clock_hour_back",
    "clock_hour_ahead",
    "batches_merged",
    "sync_stalled",
    "sync_failed",
    "disk_full",
    "space_low",
    "core.space_refusals",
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
    "channel_pages",
    "list_pages",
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
    "core.dedup_hits",
    "core.dedup_loads",
    "core.recv_retries",
    "core.recvacks",
    "core.sendacks_refused",
    "core.sendacks_timed_out",
    "core.connections_lagged",
    "core.lagging_too_many_messages",
    "core.recvs_caught_up",
    "core.recvs_dropped",
    "core.channels_quiesced",
    "core.channels_evicted",
    "core.violations",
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
    "event_after_close",
    "events_read",
    "core.events_sent",
    "unread_seen",
    "unread_cleared",
    "unread_set",
    "conversation_deleted",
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
    "connack.2",
    "connack.19",
];

/// Good to reach; reported, not required.
pub const RARE: &[&str] = &[
    "shutdown_with_unsynced",
    "deferred_inputs",
    "kicked",
    "batch_partly_refused",
    "call_invalid",
    "call_timed_out",
    "reason.22",
    "reason.28",
    "disconnects",
    "core.shard_msgs_credit_waits",
    "core.queue_refusals",
    "core.late_completions",
    "core.untracked_recvs",
    "core.lagging_unreadable",
    "close.ConnectRefused",
    "close.ConnectUnavailable",
    "close.FirstFrameTimeout",
    "close.AuthTimeout",
];

/// The same of clusters, besides.
const REQUIRED_IN_CLUSTERS: &[&str] = &["stalled during fan-out", "rolling restart completed"];

/// What a sweep has to see, and has not.
#[must_use]
pub fn missing_required(coverage: &Coverage) -> Vec<&'static str> {
    let cluster_states = if coverage.hits.contains_key("slot leadership gained") { REQUIRED_IN_CLUSTERS } else { &[] };
    missing(coverage, &[REQUIRED, cluster_states].concat())
}

/// Names of a list that were never seen.
#[must_use]
pub fn missing<'a>(coverage: &Coverage, list: &[&'a str]) -> Vec<&'a str> {
    let counts: BTreeMap<String, u64> = coverage.all_counts().into_iter().collect();
    list.iter().copied().filter(|n| counts.get(*n).copied().unwrap_or_default() == 0).collect()
}
