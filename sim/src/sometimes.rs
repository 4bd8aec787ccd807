//! States that a batch of runs must reach. A state never reached is a hole in the workload, not good luck.

use std::collections::{BTreeMap, BTreeSet};
use wukong_check::scenario::Sort;
use wukong_check::scenario::line::Value as _;
use wukong_core::counters::Counters;
use wukong_core::error::CloseReason;

macro_rules! seen {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// What a run saw.
        #[derive(Clone, Debug, Default)]
        pub struct Seen {
            $($(#[$doc])* pub $name: u64,)*
            /// Of each connection that was let in, what its keys make of an empty payload.
            pub sessions: BTreeSet<String>,
            pub populations: BTreeMap<Sort, u64>,
            /// Reasons of SENDACKs, and of the API's answers.
            pub reasons: BTreeMap<u8, u64>,
            pub connacks: BTreeMap<u8, u64>,
            pub counters: BTreeMap<&'static str, u64>,
            pub closes: BTreeMap<CloseReason, u64>,
            /// Loads that found rows of this kind unreadable.
            pub missed: BTreeMap<String, u64>,
            /// Of several nodes.
            pub hits: BTreeMap<&'static str, u64>,
        }

        impl Seen {
            fn own(&self) -> Vec<(&'static str, u64)> {
                vec![$((stringify!($name), self.$name),)*]
            }

            fn add_own(&mut self, other: &Self) {
                $(self.$name += other.$name;)*
            }
        }
    };
}

seen! {
    starts,
    crashes,
    crash_mid_drain,
    crash_with_unsynced,
    crash_lost_batches,
    crash_kept_unsynced,
    halts,
    stops,
    /// Those of them after which nothing had to be handed on again.
    stops_sealed,
    stop_with_unsynced,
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
    held_inputs,
    chunked,
    sends,
    resends,
    pipelined,
    retried_after_error,
    garbage,
    json_sends,
    json_errors,
    kicked,
    mute,
    storms,
    oversized,
    taken_back,
    staged_sets,
    api_resends,
    /// An event that was sent again.
    events_repeated,
    disconnects,
    pushes_between_shards,
    long_quiet,
    /// Text of messages that were being written went because nobody added to it.
    text_forgotten,
    /// Connections whose clients went before their login was answered.
    hung_up,
    /// More SENDs of a connection than may be unanswered, or more bytes of them; more of a channel than one append takes.
    owed_full,
    owed_bytes_full,
    ready_behind_append,
    /// A message whose lifetime was over before its reader read again.
    expired_unread,
    /// A repetition was read before anything was committed in this process.
    repeated_before_commit,
    late_starts,
    long_pauses_then_crash,
    /// Pages behind the first one.
    conversation_pages,
    channel_pages,
    list_pages,
    /// Events of one message over more than ten minutes.
    long_stories,
    /// From the history.
    resend_answered_by_dedup,
    resend_after_crash_answered,
    acked_after_crash,
    recv_repeated,
    recv_after_restart,
    conflict_refused,
    sync_answered,
    conversation_answered,
    /// An answer that held as many as it may.
    conversations_full,
    unread_seen,
    unread_cleared,
    unread_set,
    conversation_deleted,
    commands_handed_out,
    commands_of_several_channels,
    commands_acked,
    command_acked,
    batch_partly_refused,
    deltas_taken,
    events_stored,
    message_finished,
    lane_closed,
    /// What deltas added up to went with a crash.
    stream_lost,
    event_behind_the_end,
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
    system_account_stopped,
    recv_of_command,
    recv_not_stored,
    recv_of_list,
    recv_of_system,
    api_deduplicated,
    /// Of receivers, checkers and dead letters.
    hook_answered_twice,
    hook_answered_late,
    hook_accepted_unanswered,
    offline_not_stored,
    check_denied,
    check_changed,
    letter_rejected,
    letter_by_horizon,
    letter_retried,
    letter_dropped,
}

impl Seen {
    pub fn add_counters(&mut self, counters: &Counters) {
        for (name, value) in counters.iter() {
            *self.counters.entry(name).or_default() += value;
        }
    }

    pub fn hit(&mut self, name: &'static str) {
        *self.hits.entry(name).or_default() += 1;
    }

    pub fn closed(&mut self, reason: CloseReason) {
        *self.closes.entry(reason).or_default() += 1;
    }

    /// Adds what another run saw.
    pub fn add(&mut self, other: &Self) {
        self.add_own(other);
        add(&mut self.counters, &other.counters);
        add(&mut self.closes, &other.closes);
        add(&mut self.hits, &other.hits);
        add(&mut self.missed, &other.missed);
        add(&mut self.populations, &other.populations);
        add(&mut self.reasons, &other.reasons);
        add(&mut self.connacks, &other.connacks);
    }

    /// All names with their counts.
    #[must_use]
    pub fn all(&self) -> Vec<(String, u64)> {
        let own = self.own().into_iter().map(|(n, v)| (n.to_owned(), v));
        let core = self.counters.iter().map(|(n, v)| (format!("core.{n}"), *v));
        let closes = self.closes.iter().map(|(r, v)| (format!("close.{r:?}"), *v));
        let populations = self.populations.iter().map(|(s, v)| (format!("population.{}", s.show()), *v));
        let reasons = self.reasons.iter().map(|(r, v)| (format!("reason.{r}"), *v));
        let connacks = self.connacks.iter().map(|(r, v)| (format!("connack.{r}"), *v));
        let hits = self.hits.iter().map(|(n, v)| ((*n).to_owned(), *v));
        let missed = self.missed.iter().map(|(rows, v)| (format!("missed.{rows}"), *v));
        own.chain(missed)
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
        self.all().into_iter().find(|(n, _)| n == name).map_or(0, |(_, v)| v)
    }
}

fn add<K: Ord + Clone>(to: &mut BTreeMap<K, u64>, from: &BTreeMap<K, u64>) {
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
    "stops",
    "stops_sealed",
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
    "long_quiet",
    "hung_up",
    "owed_full",
    "owed_bytes_full",
    "ready_behind_append",
    "expired_unread",
    "repeated_before_commit",
    "late_starts",
    "long_pauses_then_crash",
    "conversation_pages",
    "channel_pages",
    "list_pages",
    "long_stories",
    "missed.members",
    "missed.log",
    "missed.owed",
    "resend_answered_by_dedup",
    "resend_after_crash_answered",
    "recv_repeated",
    "recv_after_restart",
    "conflict_refused",
    "sync_answered",
    "conversation_answered",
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
    "core.channels_settled",
    "core.channels_evicted",
    "core.violations",
    "close.Idle",
    "close.PeerDisconnect",
    "close.Violation",
    "close.Kicked",
    "close.Stopping",
    "close.SlowReader",
    "close.Lagging",
    "mute",
    "storms",
    "oversized",
    "taken_back",
    "staged_sets",
    "api_resends",
    "events_repeated",
    "deltas_taken",
    "events_stored",
    "message_finished",
    "lane_closed",
    "stream_lost",
    "event_behind_the_end",
    "events_read",
    "core.events_told",
    "unread_seen",
    "unread_cleared",
    "unread_set",
    "conversation_deleted",
    "commands_handed_out",
    "commands_of_several_channels",
    "commands_acked",
    "command_acked",
    "long_list_read",
    "call_lost",
    "members_replaced",
    "person_list_changed",
    "devices_quit",
    "disbanded",
    "removed_member_refused",
    "sent_after_rejoin",
    "system_account_stopped",
    "recv_of_command",
    "recv_not_stored",
    "recv_of_list",
    "recv_of_system",
    "api_deduplicated",
    "hook_answered_twice",
    "hook_answered_late",
    "hook_accepted_unanswered",
    "offline_not_stored",
    "check_denied",
    "check_changed",
    "letter_rejected",
    "letter_by_horizon",
    "letter_retried",
    "letter_dropped",
    "population.chat",
    "population.hot",
    "population.storm",
    "population.roam",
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
    "stop_with_unsynced",
    "held_inputs",
    "kicked",
    "batch_partly_refused",
    "call_invalid",
    "call_timed_out",
    "reason.22",
    "reason.28",
    "disconnects",
    "core.mail_waits",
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
const OF_CLUSTERS: &[&str] = &["stood still in a fan-out", "rolling restart completed"];

/// What a sweep has to see, and has not.
#[must_use]
pub fn wanting(seen: &Seen) -> Vec<&'static str> {
    let more = if seen.hits.contains_key("began to serve") { OF_CLUSTERS } else { &[] };
    missing(seen, &[REQUIRED, more].concat())
}

/// Names of a list that were never seen.
#[must_use]
pub fn missing<'a>(seen: &Seen, list: &[&'a str]) -> Vec<&'a str> {
    let all: BTreeMap<String, u64> = seen.all().into_iter().collect();
    list.iter().copied().filter(|n| all.get(*n).copied().unwrap_or_default() == 0).collect()
}
