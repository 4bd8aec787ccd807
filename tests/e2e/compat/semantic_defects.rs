//! The defects in upstream's message processing (semantics 13), each with the tests that would detect it in this
//! server.
//!
//! The module `document` renders this table into docs/reference/compatibility.md, so its text is Markdown. In the
//! table, a *command* is a message with `sync_once`, which is meant for the client application and not for the user.

/// How the tests cover a defect.
#[derive(Clone, Copy)]
pub enum Coverage {
    /// Holds citations of the tests that would detect the defect, in the format of `CompatEntry::evidence`.
    CoveredBy(&'static str),
    /// This server keeps upstream's behavior on purpose. Holds the reason and the tests for that behavior.
    SameAsUpstream(&'static str, &'static str),
    /// No test covers the defect. Holds the reason.
    NotCovered(&'static str),
}

use Coverage::{CoveredBy, NotCovered, SameAsUpstream};

const NO_TAGS_REASON: &str = "this server has no tags and reads recipients directly from the member list";

/// The number, description and coverage of each defect.
pub const SEMANTIC_DEFECTS: &[(u8, &str, Coverage)] = &[
    (
        1,
        "The server processes a user's internal events out of order.",
        CoveredBy("sim/check/src/oracle/sendacks.rs sim/check/src/oracle/recv_order.rs"),
    ),
    (
        2,
        "Two workers process the same queue at the same time.",
        CoveredBy("sim/check/src/oracle/recv_order.rs sim/check/src/oracle/log_integrity.rs"),
    ),
    (
        3,
        "A batch of internal events is lost after it is taken from its queue.",
        CoveredBy("sim/check/src/oracle/sendacks.rs mutant:PushDroppedWithoutCredit mutant:SendackDroppedOnPark"),
    ),
    (
        4,
        "High load exhausts the memory.",
        CoveredBy(
            "tests/scenarios/sends_beyond_credit_do_not_deadlock.scn \
             core/tests/core/chat.rs::burst_exceeding_credit_is_acked_and_delivered",
        ),
    ),
    (
        5,
        "Internal events are dropped without a response while there is no leader.",
        CoveredBy(
            "sim/check/src/oracle/sendacks.rs \
             core/tests/core/edge_cases.rs::channel_of_stopped_slot_rejects_sends_and_is_evicted",
        ),
    ),
    (6, "The pushes of a channel are reordered.", CoveredBy("sim/check/src/oracle/recv_order.rs")),
    (
        7,
        "Linear searches through per-user and per-channel lists slow the server down.",
        NotCovered("this defect affects only performance, which the load generator measures"),
    ),
    (
        8,
        "Data that is forwarded between nodes is lost silently.",
        CoveredBy(
            "core/tests/core/cluster/send_forwarding.rs::unacked_sends_are_stored_once_and_in_order_after_leader_crash",
        ),
    ),
    (
        9,
        "A client that fails authentication gets no CONNACK.",
        CoveredBy("sim/check/src/oracle/login.rs users::token_authenticates_only_its_device_flag"),
    ),
    (10, "A login crashes the process.", CoveredBy("tests/e2e/vectors/mod.rs::malformed_input_has_specified_outcome")),
    (
        11,
        "A client that sends immediately after logging in loses its connection.",
        CoveredBy("tests/e2e/vectors/mod.rs::send_before_connack_is_stored_once_when_resent"),
    ),
    (
        12,
        "The online state of users is lost when the leader changes.",
        CoveredBy("core/tests/core/cluster/presence.rs::connection_and_pending_login_survive_leader_crash"),
    ),
    (
        13,
        "The online status webhook does not report when a user in slot 0 goes offline.",
        CoveredBy("tests/e2e/hooks/payloads.rs::online_status_reports_each_connect_and_disconnect"),
    ),
    (
        14,
        "Session keys are sent to components that do not need them.",
        NotCovered(
            "session keys never leave the connection's shard, and flight recordings encrypt them (see \
             `core/tests/core/flight.rs::secrets_are_encrypted_in_recording`)",
        ),
    ),
    (
        15,
        "Visitor restrictions are not always enforced, and connections have no limits.",
        CoveredBy(
            "channels::visitor_can_send_only_to_own_channel \
             core/src/conn/address.rs::unauthenticated_conns_are_limited_and_released",
        ),
    ),
    (16, "Tokens are written to the log.", CoveredBy("users::tokens_are_never_logged")),
    (
        17,
        "A resent message is stored again.",
        CoveredBy(
            "sim/check/src/oracle/deduplication.rs \
             messages::send_returns_outcome_and_deduplicates \
             mutant:DedupTailNotRebuilt \
             mutant:DedupCacheMissTreatedAsNew",
        ),
    ),
    (
        18,
        "The id of a person channel depends on the order of the two uids.",
        CoveredBy("core/base/src/ids/channel.rs::compose_is_symmetric_and_split_reverses_it"),
    ),
    (
        19,
        "An agent's replies go to a different channel.",
        CoveredBy(
            "channels::user_and_agent_share_one_channel \
             core/base/src/ids/channel.rs::each_channel_type_maps_to_stored_key",
        ),
    ),
    (
        20,
        "Clients can send to reserved internal channels.",
        CoveredBy(
            "messages::client_command_is_stored_in_command_log core/base/src/ids/channel.rs::reserved_ids_are_rejected",
        ),
    ),
    (
        21,
        "A client's `syncOnce` message is stored as a chat message instead of a command.",
        CoveredBy("messages::client_command_is_stored_in_command_log"),
    ),
    (
        22,
        "`ban` and `disband` are not always enforced.",
        CoveredBy("channels::ban_and_disband_also_block_commands messages::ban_and_disband_also_block_api_sends"),
    ),
    (
        23,
        "Some settings are stored but have no effect.",
        CoveredBy(
            "messages::expired_message_is_not_returned \
             channels::channel_update_resets_omitted_flags \
             channels::user_allow_list_is_enforced_when_enabled",
        ),
    ),
    (
        24,
        "A message that is committed after its request timed out is never delivered.",
        CoveredBy("sim/check/src/oracle/delivery.rs sim/check/src/oracle/durability.rs"),
    ),
    (
        25,
        "A crash between commit and delivery loses pushes.",
        CoveredBy("sim/check/src/oracle/delivery.rs mutant:DistributedOnSend"),
    ),
    (
        26,
        "The API reports success before the outcome is known.",
        CoveredBy("messages::ban_and_disband_also_block_api_sends"),
    ),
    (
        27,
        "Internal status codes are confused with reason codes.",
        NotCovered("the two are separate types with no conversion between them"),
    ),
    (
        28,
        "A message has different timestamps in storage and in RECV.",
        CoveredBy("messages::client_and_api_sends_share_one_log sim/check/src/oracle/frame_contents.rs"),
    ),
    (
        29,
        "The log index is truncated to 32 bits, so seqs repeat.",
        NotCovered(
            "a test would need 4 billion messages. Seqs are 64-bit throughout, and a seq that does not fit a 32-bit \
             protocol field is rejected",
        ),
    ),
    (
        30,
        "New members miss messages, and removed members still receive them.",
        CoveredBy(
            "channels::membership_change_applies_to_next_message channels::removed_member_cannot_send_or_receive",
        ),
    ),
    (
        31,
        "A node that lacks a channel's tag (its cached recipient list) drops the message.",
        NotCovered(NO_TAGS_REASON),
    ),
    (
        32,
        "A message reaches none of its recipients.",
        CoveredBy("core/tests/core/cluster/push.rs::stalled_node_blocks_no_other_slot_and_its_slots_catch_up_from_log"),
    ),
    (
        33,
        "The recipients of a temporary channel are kept only in memory.",
        CoveredBy("messages::command_to_subscriber_list_is_delivered_and_survives_crash"),
    ),
    (
        34,
        "The retry queue loses its order, so retries are late.",
        CoveredBy(
            "sim/check/src/oracle/recv_retry.rs \
             core/tests/core/chat.rs::recv_is_retried_until_acked \
             mutant:RecvackIgnored",
        ),
    ),
    (
        35,
        "The RECV of a system message has an empty `channel_id`.",
        CoveredBy("messages::system_sender_is_shown_with_empty_from_uid sim/check/src/oracle/frame_contents.rs"),
    ),
    (
        36,
        "Command acknowledgements are stored in the wrong slot, so the commands are returned again.",
        CoveredBy("messages::only_master_device_recvack_acks_command"),
    ),
    (
        37,
        "The compressed recipient list of `msg.offline` is truncated.",
        CoveredBy("tests/e2e/hooks/payloads.rs::compressed_offline_list_contains_all_recipients"),
    ),
    (
        38,
        "Memory usage grows without limit.",
        NotCovered("online status events are limited per user, and are not collected while the webhook is disabled"),
    ),
    (
        39,
        "A recipient list is read while another thread changes it.",
        NotCovered("each shard owns its data, and the compiler rules out data races"),
    ),
    (
        40,
        "A flush discards conversations that have not been written yet.",
        CoveredBy("sim/check/src/oracle/full_sync.rs"),
    ),
    (
        41,
        "A crash loses the conversations that a channel's first message created.",
        CoveredBy("sim/check/src/oracle/full_sync.rs conversations::conversations_and_cursors_survive_crash"),
    ),
    (
        42,
        "Updating a conversation moves the read position backward.",
        CoveredBy("channels::new_member_has_no_unread_and_readded_member_keeps_unread"),
    ),
    (
        43,
        "A new member's read position comes from a node that does not have the channel's log.",
        CoveredBy("channels::new_member_has_no_unread_and_readded_member_keeps_unread"),
    ),
    (44, "`setUnread` underflows.", CoveredBy("conversations::set_unread_on_empty_channel_has_no_effect")),
    (
        45,
        "Acknowledging a truncated `/message/sync` response skips commands.",
        CoveredBy("messages::command_sync_with_limit_skips_no_command"),
    ),
    (
        46,
        "`last_msg_seqs` is ignored for person channels.",
        CoveredBy("conversations::sync_applies_last_seqs_and_filters"),
    ),
    (
        47,
        "A deleted conversation shows the last message from before the deletion again.",
        CoveredBy("conversations::deleted_conversation_reappears_with_next_message"),
    ),
    (48, "One failed node makes conversation sync fail.", CoveredBy(super::api_table::ANY_NODE_TEST)),
    (
        49,
        "Conversations are paginated before they are filtered, so pages are too short.",
        CoveredBy("conversations::sync_paginates_after_filtering"),
    ),
    (
        50,
        "Reading downward from a seq above the newest message returns too few messages.",
        CoveredBy("messages::messagesync_clamps_start_to_last_seq sim/check/src/model/rules/messages.rs"),
    ),
    (51, "The first message of a range loses its header bits.", CoveredBy("messages::message_fields_match_upstream")),
    (
        52,
        "The `channel_id` of a person message depends on the sender, not on the reader.",
        SameAsUpstream(
            "backends depend on it",
            "messages::message_fields_match_upstream messages::person_channel_command_id_matches_upstream",
        ),
    ),
    (
        53,
        "Private events are filtered after the limit is applied, so pages are too short.",
        CoveredBy(
            "events::eventsync_returns_lanes_with_filters_and_pagination \
             core/tests/core/events.rs::private_events_are_filtered_before_page_limit",
        ),
    ),
    (
        54,
        "Two different ids map to the same storage key.",
        NotCovered("keys contain the full id (see [Storage](../internals/storage.md))"),
    ),
    (
        55,
        "Replicas diverge, because applying the log reorders its entries and reads the clock.",
        CoveredBy("core/tests/core/flight.rs::replay_reproduces_recorded_outputs"),
    ),
    (
        56,
        "The deletes of a write batch run before its puts, regardless of their order.",
        CoveredBy(
            "core/store/src/batch.rs::batch_iterates_writes_in_insertion_order \
             runtime/storage/src/tests/model.rs::random_writes_and_reads_match_in_memory_model",
        ),
    ),
    (
        57,
        "Truncating a log leaves its index rows behind.",
        CoveredBy("mutant:TruncateKeepsDedupRows tests/scenarios/cluster/mutants/TruncateKeepsDedupRows.scn"),
    ),
    (
        58,
        "Deleting a channel's messages has no effect.",
        CoveredBy("tests/e2e/retention.rs::deleted_messages_are_not_returned_or_counted_as_unread"),
    ),
    (
        59,
        "The server writes unused index rows and debug output.",
        NotCovered("this defect has no effect that a test could observe"),
    ),
    (
        60,
        "An index key is malformed: it repeats a byte.",
        NotCovered("this server has its own key layout (see [Storage](../internals/storage.md))"),
    ),
    (
        61,
        "Plugins are not called in priority order.",
        CoveredBy("tests/external/plugins/mod.rs::send_hooks_run_by_priority_and_stop_at_first_rejection"),
    ),
    (
        62,
        "Webhook calls are removed from their queue too early, so a crash loses them.",
        CoveredBy("tests/e2e/hooks/failures.rs::pending_events_survive_crash_and_shutdown"),
    ),
    (
        63,
        "A crashed plugin is not restarted.",
        CoveredBy("tests/external/plugins/lifecycle.rs::crashed_plugin_fails_only_one_message"),
    ),
    (
        64,
        "A failed `msg.offline` call is not retried.",
        CoveredBy("tests/e2e/hooks/failures.rs::events_arrive_in_order_after_backend_recovers"),
    ),
    (
        65,
        "The text of a stream is lost or mixed up with that of another message.",
        CoveredBy(
            "events::stream_session_is_found_from_any_shard \
             sim/check/src/oracle/stream_events.rs \
             mutant:LostLaneStoredAsEmpty",
        ),
    ),
    (
        66,
        "Reads return uncommitted messages.",
        CoveredBy("sim/check/src/model/rules/messages.rs sim/check/src/oracle/durability.rs mutant:ReadUnconfirmed"),
    ),
    (
        67,
        "After a restart, uncommitted entries are treated as committed.",
        CoveredBy("mutant:LogEndTreatedAsDurable mutant:SeqReusedAfterRestart"),
    ),
    (
        68,
        "A log cannot be truncated to empty, so a replica cannot repair itself.",
        CoveredBy("core/raft/src/log.rs::truncate_keeps_common_prefix"),
    ),
];
