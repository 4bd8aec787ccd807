//! The defects of the reference's semantics that are not to be repeated (semantics 13): what would fail should one be.

/// Of what kind the evidence is.
#[derive(Clone, Copy)]
pub enum Coverage {
    /// Separated by blanks, as in the other tables: each would fail.
    CoveredBy(&'static str),
    /// Kept on purpose; shown by.
    SameAsUpstream(&'static str, &'static str),
    /// It cannot be shown, or not yet.
    NotCovered(&'static str),
}

use Coverage::{CoveredBy, NotCovered, SameAsUpstream};

const NO_TAGS_REASON: &str = "receivers are read from the members' rows, there are no tags";

pub const SEMANTIC_DEFECTS: &[(u8, &str, Coverage)] = &[
    (
        1,
        "events of one user reordered",
        CoveredBy("sim/check/src/oracle/sendacks.rs sim/check/src/oracle/recv_order.rs"),
    ),
    (
        2,
        "two drains of one key overlap",
        CoveredBy("sim/check/src/oracle/recv_order.rs sim/check/src/oracle/log_integrity.rs"),
    ),
    (
        3,
        "a dequeued batch is lost",
        CoveredBy("sim/check/src/oracle/sendacks.rs mutant:PushDroppedWithoutCredit mutant:SendackDroppedOnPark"),
    ),
    (
        4,
        "load could use up the memory",
        CoveredBy(
            "tests/scenarios/sends_beyond_credit_do_not_deadlock.scn \
             core/tests/core/chat.rs::burst_exceeding_credit_is_acked_and_delivered",
        ),
    ),
    (
        5,
        "leader unknown: dropped without reply",
        CoveredBy(
            "sim/check/src/oracle/sendacks.rs core/tests/core/edge_cases.rs::channel_of_stopped_slot_rejects_sends_and_is_evicted",
        ),
    ),
    (6, "order of pushes per channel not kept", CoveredBy("sim/check/src/oracle/recv_order.rs")),
    (7, "linear lists per uid and channel", NotCovered("a matter of speed: the load generator measures it")),
    (
        8,
        "forwarding is fire and forget",
        CoveredBy(
            "core/tests/core/cluster/send_forwarding.rs::unacked_sends_are_stored_once_and_in_order_after_leader_crash",
        ),
    ),
    (
        9,
        "no CONNACK on authentication failure",
        CoveredBy("sim/check/src/oracle/login.rs users::token_authenticates_only_its_device_flag"),
    ),
    (10, "a login could end the process", CoveredBy("tests/e2e/vectors/mod.rs::malformed_input_has_specified_outcome")),
    (
        11,
        "a connection could close right after its login",
        CoveredBy("tests/e2e/vectors/mod.rs::send_before_connack_is_stored_once_when_resent"),
    ),
    (
        12,
        "presence lost on leader change",
        CoveredBy("core/tests/core/cluster/presence.rs::connection_and_pending_login_survive_leader_crash"),
    ),
    (
        13,
        "no offline status line for users of slot 0",
        CoveredBy("tests/e2e/hooks/payloads.rs::online_status_reports_each_connect_and_disconnect"),
    ),
    (
        14,
        "keys of connections are known in more places than needed",
        NotCovered(
            "keys never leave the shard of the connection; recordings seal them: \
             core/tests/core/flight.rs::secrets_are_encrypted_in_recording",
        ),
    ),
    (
        15,
        "rules for visitors and connections did not hold",
        CoveredBy(
            "channels::visitor_can_send_only_to_own_channel core/src/conn/address.rs::unauthenticated_conns_are_limited_and_released",
        ),
    ),
    (16, "tokens are logged", CoveredBy("users::tokens_are_never_logged")),
    (
        17,
        "no deduplication",
        CoveredBy(
            "sim/check/src/oracle/deduplication.rs messages::send_returns_outcome_and_deduplicates mutant:DedupTailNotRebuilt mutant:DedupCacheMissTreatedAsNew",
        ),
    ),
    (
        18,
        "person id not commutative",
        CoveredBy("core/base/src/ids/channel.rs::compose_is_symmetric_and_split_reverses_it"),
    ),
    (
        19,
        "agent replies land elsewhere",
        CoveredBy(
            "channels::user_and_agent_share_one_channel \
             core/base/src/ids/channel.rs::each_channel_type_maps_to_stored_key",
        ),
    ),
    (
        20,
        "channels of the server's own were not protected",
        CoveredBy(
            "messages::client_command_is_stored_in_command_log \
             core/base/src/ids/channel.rs::reserved_ids_are_rejected",
        ),
    ),
    (21, "syncOnce of sockets is not a command", CoveredBy("messages::client_command_is_stored_in_command_log")),
    (
        22,
        "ban and disband did not always hold",
        CoveredBy("channels::ban_and_disband_also_block_commands messages::ban_and_disband_also_block_api_sends"),
    ),
    (
        23,
        "some settings of channels have no effect",
        CoveredBy(
            "messages::expired_message_is_not_returned channels::channel_update_resets_omitted_flags channels::user_allow_list_is_enforced_when_enabled",
        ),
    ),
    (
        24,
        "a late commit is never distributed",
        CoveredBy("sim/check/src/oracle/delivery.rs sim/check/src/oracle/durability.rs"),
    ),
    (
        25,
        "a crash between commit and distribution loses pushes",
        CoveredBy("sim/check/src/oracle/delivery.rs mutant:DistributedOnSend"),
    ),
    (26, "the API says yes before it knows", CoveredBy("messages::ban_and_disband_also_block_api_sends")),
    (27, "status and reason codes overlap", NotCovered("they are different types, which do not convert")),
    (
        28,
        "timestamps differ between storage and RECV",
        CoveredBy("messages::client_and_api_sends_share_one_log sim/check/src/oracle/frame_contents.rs"),
    ),
    (
        29,
        "log index cut to 32 bits",
        NotCovered(
            "a log of 4 billion messages is not made in a test; the seq is a u64 throughout, and refused where the wire has 32 bits",
        ),
    ),
    (
        30,
        "added members miss messages, removed ones get them",
        CoveredBy(
            "channels::membership_change_applies_to_next_message channels::removed_member_cannot_send_or_receive",
        ),
    ),
    (31, "tag missing at a receiver", NotCovered(NO_TAGS_REASON)),
    (
        32,
        "a message could reach nobody",
        CoveredBy("core/tests/core/cluster/push.rs::stalled_node_blocks_no_other_slot_and_its_slots_catch_up_from_log"),
    ),
    (
        33,
        "receivers of temporary channels are volatile",
        CoveredBy("messages::command_to_subscriber_list_is_delivered_and_survives_crash"),
    ),
    (
        34,
        "the retry heap loses its order",
        CoveredBy(
            "sim/check/src/oracle/recv_retry.rs \
             core/tests/core/chat.rs::recv_is_retried_until_acked mutant:RecvackIgnored",
        ),
    ),
    (
        35,
        "empty channel_id for system messages",
        CoveredBy("messages::system_sender_is_shown_with_empty_from_uid sim/check/src/oracle/frame_contents.rs"),
    ),
    (36, "command cursor proposed in the wrong slot", CoveredBy("messages::only_master_device_recvack_acks_command")),
    (
        37,
        "truncated gzip of to_uids",
        CoveredBy("tests/e2e/hooks/payloads.rs::compressed_offline_list_contains_all_recipients"),
    ),
    (
        38,
        "memory could grow for ever",
        NotCovered("no line is collected while the webhook is off, and those of a user have a limit"),
    ),
    (
        39,
        "lists of receivers could be read while they change",
        NotCovered("nothing is shared: shards own what they use, and the compiler says so"),
    ),
    (40, "a flush removes rows not yet flushed", CoveredBy("sim/check/src/oracle/conversation_sync.rs")),
    (
        41,
        "rows of the first message lost in a crash",
        CoveredBy("sim/check/src/oracle/conversation_sync.rs conversations::conversations_and_cursors_survive_crash"),
    ),
    (
        42,
        "an upsert lowers the read position",
        CoveredBy("channels::new_member_has_no_unread_and_readded_member_keeps_unread"),
    ),
    (
        43,
        "last seq for newcomers from a node without the log",
        CoveredBy("channels::new_member_has_no_unread_and_readded_member_keeps_unread"),
    ),
    (44, "setUnread underflows", CoveredBy("conversations::set_unread_on_empty_channel_has_no_effect")),
    (45, "a cut command sync skips commands", CoveredBy("messages::command_sync_with_limit_skips_no_command")),
    (46, "the client's seq is never found for people", CoveredBy("conversations::sync_applies_last_seqs_and_filters")),
    (47, "deleted boundary off by one", CoveredBy("conversations::deleted_conversation_reappears_with_next_message")),
    (48, "one failing node fails the sync", CoveredBy(super::api_table::ANY_NODE_TEST)),
    (49, "paging before filtering", CoveredBy("conversations::sync_paginates_after_filtering")),
    (
        50,
        "downward windows unclamped",
        CoveredBy("messages::messagesync_clamps_start_to_last_seq sim/check/src/oracle/message_sync.rs"),
    ),
    (51, "the first message loses its header", CoveredBy("messages::message_fields_match_upstream")),
    (
        52,
        "channel_id relative to the sender",
        SameAsUpstream(
            "back ends expect it",
            "messages::message_fields_match_upstream messages::person_channel_command_id_matches_upstream",
        ),
    ),
    (
        53,
        "private events filtered after the limit",
        CoveredBy(
            "events::eventsync_returns_lanes_with_filters_and_pagination \
             core/tests/core/events.rs::private_events_are_filtered_before_page_limit",
        ),
    ),
    (54, "two names could count as one", NotCovered("rows are keyed by the whole id (docs/internals/storage.md)")),
    (
        55,
        "apply reorders commands and reads clocks",
        CoveredBy("core/tests/core/flight.rs::replay_reproduces_recorded_outputs"),
    ),
    (
        56,
        "deletes run before sets",
        CoveredBy(
            "core/store/src/batch.rs::batch_iterates_writes_in_insertion_order \
             runtime/storage/src/tests/model.rs::random_writes_and_reads_match_in_memory_model",
        ),
    ),
    (
        57,
        "truncation leaves indexes",
        CoveredBy("mutant:TruncateKeepsDedupRows tests/scenarios/cluster/mutants/TruncateKeepsDedupRows.scn"),
    ),
    (
        58,
        "deleting a channel's messages deletes nothing",
        CoveredBy("core/tests/core/deletion.rs::deleted_channel_has_no_rows_and_restarts_at_seq_1"),
    ),
    (59, "unused index entries, debug output", NotCovered("nothing that a test could see")),
    (60, "an index key repeats a byte", NotCovered("the layout is our own (docs/internals/storage.md)")),
    (
        61,
        "plugin priority",
        CoveredBy("tests/external/plugins/mod.rs::send_hooks_run_by_priority_and_stop_at_first_rejection"),
    ),
    (
        62,
        "durable queue acknowledged early",
        CoveredBy("tests/e2e/hooks/failures.rs::pending_events_survive_crash_and_shutdown"),
    ),
    (
        63,
        "a crashed plugin stays offline",
        CoveredBy("tests/external/plugins/lifecycle.rs::crashed_plugin_fails_only_one_message"),
    ),
    (
        64,
        "msg.offline has no retry",
        CoveredBy("tests/e2e/hooks/failures.rs::events_arrive_in_order_after_backend_recovers"),
    ),
    (
        65,
        "texts of different messages could be mixed up",
        CoveredBy(
            "events::stream_session_is_found_from_any_shard sim/check/src/oracle/stream_events.rs mutant:LostLaneStoredAsEmpty",
        ),
    ),
    (
        66,
        "reads of uncommitted entries",
        CoveredBy("sim/check/src/oracle/message_sync.rs sim/check/src/oracle/durability.rs mutant:ReadUnconfirmed"),
    ),
    (
        67,
        "applied index includes the uncommitted tail",
        CoveredBy("mutant:LogEndTreatedAsDurable mutant:SeqReusedAfterRestart"),
    ),
    (68, "truncation to zero refused", CoveredBy("core/raft/src/log.rs::truncate_keeps_common_prefix")),
];
