//! The defects of the reference's semantics that are not to be repeated (semantics 13): what would fail should one be.

/// Of what kind the evidence is.
#[derive(Clone, Copy)]
pub enum Proof {
    /// Separated by blanks, as in the other tables: each would fail.
    By(&'static str),
    /// Kept on purpose; shown by.
    Kept(&'static str, &'static str),
    /// It cannot be shown, or not yet.
    Not(&'static str),
}

use Proof::{By, Kept, Not};

const NO_TAGS: &str = "receivers are read from the members' rows, there are no tags";

pub const SEMANTICS: &[(u8, &str, Proof)] = &[
    (1, "events of one user reordered", By("sim/check/src/oracle/acks.rs sim/check/src/oracle/order.rs")),
    (2, "two drains of one key overlap", By("sim/check/src/oracle/order.rs sim/check/src/oracle/log.rs")),
    (
        3,
        "a dequeued batch is lost",
        By("sim/check/src/oracle/acks.rs mutant:MailLostWhenFull mutant:SendackDroppedOnPark"),
    ),
    (
        4,
        "load could use up the memory",
        By("tests/scenarios/credit_flood.scn \
             core/tests/core/chat.rs::a_burst_beyond_all_credit_is_acknowledged_and_delivered"),
    ),
    (
        5,
        "leader unknown: dropped without reply",
        By("sim/check/src/oracle/acks.rs core/tests/core/edges.rs::a_channel_whose_slot_stops_refuses_and_leaves"),
    ),
    (6, "order of pushes per channel not kept", By("sim/check/src/oracle/order.rs")),
    (7, "linear lists per uid and channel", Not("a matter of speed: the load generator measures it")),
    (
        8,
        "forwarding is fire and forget",
        By("core/tests/core/cluster/sends.rs::what_a_dead_leader_left_unanswered_is_stored_once_and_in_order"),
    ),
    (9, "no CONNACK on authentication failure", By("sim/check/src/oracle/session.rs users::a_token_admits_its_device")),
    (
        10,
        "a login could end the process",
        By("tests/e2e/vectors/mod.rs::malformed_input_has_the_consequence_that_is_specified"),
    ),
    (
        11,
        "a connection could close right after its login",
        By("tests/e2e/vectors/mod.rs::a_send_before_connack_is_taken_when_it_is_repeated"),
    ),
    (
        12,
        "presence lost on leader change",
        By("core/tests/core/cluster/presence.rs::a_connection_and_a_login_outlive_the_leader"),
    ),
    (13, "no offline status line for users of slot 0", By("tests/e2e/hooks/bodies.rs::bob_comes_and_goes")),
    (
        14,
        "keys of connections are known in more places than needed",
        Not("keys never leave the shard of the connection; recordings seal them: \
             core/tests/core/flight.rs::secrets_are_sealed"),
    ),
    (
        15,
        "rules for visitors and connections did not hold",
        By(
            "channels::visitors_speak_in_their_own_channel_only core/src/conn/address.rs::what_has_not_logged_in_is_bounded_and_comes_back",
        ),
    ),
    (16, "tokens are logged", By("users::tokens_are_never_logged")),
    (
        17,
        "no deduplication",
        By(
            "sim/check/src/oracle/once.rs messages::send_tells_what_became_of_a_message mutant:DedupTailNotRebuilt mutant:DedupLruComplete",
        ),
    ),
    (18, "person id not commutative", By("core/base/src/ids/channel.rs::compose_is_symmetric_and_splits_back")),
    (
        19,
        "agent replies land elsewhere",
        By("channels::a_user_and_an_agent_share_one_channel \
             core/base/src/ids/channel.rs::every_type_has_its_stored_form"),
    ),
    (
        20,
        "channels of the server's own were not protected",
        By("messages::a_clients_command_goes_to_the_command_log \
             core/base/src/ids/channel.rs::reserved_ids_are_refused"),
    ),
    (21, "syncOnce of sockets is not a command", By("messages::a_clients_command_goes_to_the_command_log")),
    (
        22,
        "ban and disband did not always hold",
        By("channels::a_command_is_stopped_as_its_channel_is messages::ban_and_disband_stop_a_back_end_too"),
    ),
    (
        23,
        "some settings of channels have no effect",
        By(
            "messages::an_expired_message_is_not_served channels::a_write_without_a_flag_resets_it channels::people_may_have_to_be_allowed",
        ),
    ),
    (24, "a late commit is never distributed", By("sim/check/src/oracle/delivery.rs sim/check/src/oracle/durable.rs")),
    (
        25,
        "a crash between commit and distribution loses pushes",
        By("sim/check/src/oracle/delivery.rs mutant:DistributedOnSend"),
    ),
    (26, "the API says yes before it knows", By("messages::ban_and_disband_stop_a_back_end_too")),
    (27, "status and reason codes overlap", Not("they are different types, which do not convert")),
    (
        28,
        "timestamps differ between storage and RECV",
        By("messages::a_client_and_a_back_end_see_one_log sim/check/src/oracle/view.rs"),
    ),
    (
        29,
        "log index cut to 32 bits",
        Not(
            "a log of 4 billion messages is not made in a test; the seq is a u64 throughout, and refused where the wire has 32 bits",
        ),
    ),
    (
        30,
        "added members miss messages, removed ones get them",
        By("channels::members_who_join_hear_the_next_message channels::members_are_removed"),
    ),
    (31, "tag missing at a receiver", Not(NO_TAGS)),
    (
        32,
        "a message could reach nobody",
        By(
            "core/tests/core/cluster/push.rs::a_node_that_stands_still_stops_nobody_and_its_slots_catch_up_from_the_log",
        ),
    ),
    (33, "receivers of temporary channels are volatile", By("messages::a_list_of_subscribers_gets_a_command")),
    (
        34,
        "the retry heap loses its order",
        By("sim/check/src/oracle/retry.rs \
             core/tests/core/chat.rs::a_recv_is_repeated_until_acknowledged mutant:RecvackIgnored"),
    ),
    (
        35,
        "empty channel_id for system messages",
        By("messages::the_system_sends_without_a_name sim/check/src/oracle/view.rs"),
    ),
    (36, "command cursor proposed in the wrong slot", By("messages::a_command_that_a_master_device_took_is_taken")),
    (37, "truncated gzip of to_uids", By("tests/e2e/hooks/bodies.rs::a_compressed_list_has_all_recipients")),
    (
        38,
        "memory could grow for ever",
        Not("no line is collected while the webhook is off, and those of a user have a limit"),
    ),
    (
        39,
        "lists of receivers could be read while they change",
        Not("nothing is shared: shards own what they use, and the compiler says so"),
    ),
    (40, "a flush removes rows not yet flushed", By("sim/check/src/oracle/conversations.rs")),
    (
        41,
        "rows of the first message lost in a crash",
        By("sim/check/src/oracle/conversations.rs conversations::cursors_and_rows_survive_a_crash"),
    ),
    (
        42,
        "an upsert lowers the read position",
        By("channels::a_newcomer_has_nothing_unread_and_an_old_member_keeps_what_they_have"),
    ),
    (
        43,
        "last seq for newcomers from a node without the log",
        By("channels::a_newcomer_has_nothing_unread_and_an_old_member_keeps_what_they_have"),
    ),
    (44, "setUnread underflows", By("conversations::unread_of_an_empty_channel_stays_zero")),
    (45, "a cut command sync skips commands", By("messages::a_cut_hand_out_loses_no_command")),
    (46, "the client's seq is never found for people", By("conversations::a_sync_tells_only_what_the_client_lacks")),
    (47, "deleted boundary off by one", By("conversations::a_deleted_conversation_comes_back_with_the_next_message")),
    (48, "one failing node fails the sync", By(super::table::ANY_NODE)),
    (49, "paging before filtering", By("conversations::a_sync_has_pages")),
    (
        50,
        "downward windows unclamped",
        By("messages::a_start_above_the_newest_is_the_newest sim/check/src/oracle/window.rs"),
    ),
    (51, "the first message loses its header", By("messages::a_message_object_has_the_members_of_the_reference")),
    (
        52,
        "channel_id relative to the sender",
        Kept(
            "back ends expect it",
            "messages::a_message_object_has_the_members_of_the_reference messages::commands_to_a_person_show_their_channel_as_the_reference_does",
        ),
    ),
    (
        53,
        "private events filtered after the limit",
        By("events::the_lanes_of_a_message_are_synced \
             core/tests/core/events.rs::private_events_are_left_out_before_the_page_is_cut"),
    ),
    (54, "two names could count as one", Not("rows are keyed by the whole id (docs/storage.md)")),
    (55, "apply reorders commands and reads clocks", By("core/tests/core/flight.rs::a_replay_gives_what_the_run_gave")),
    (
        56,
        "deletes run before sets",
        By("core/store/src/batch.rs::writes_come_back_in_order \
             runtime/storage/src/tests/model.rs::random_writes_and_reads_agree_with_a_map"),
    ),
    (
        57,
        "truncation leaves indexes",
        By("mutant:TruncateKeepsDedupRows tests/scenarios/cluster/mutants/TruncateKeepsDedupRows.scn"),
    ),
    (
        58,
        "deleting a channel's messages deletes nothing",
        By("core/tests/core/deletion.rs::what_is_deleted_is_gone_and_the_next_message_is_the_first"),
    ),
    (59, "unused index entries, debug output", Not("nothing that a test could see")),
    (60, "an index key repeats a byte", Not("the layout is our own (docs/storage.md)")),
    (61, "plugin priority", By("tests/external/plugins/mod.rs::send_goes_by_priority_and_ends_at_the_first_refusal")),
    (
        62,
        "durable queue acknowledged early",
        By("tests/e2e/hooks/failures.rs::what_is_owed_outlives_a_crash_and_a_stop"),
    ),
    (63, "a crashed plugin stays offline", By("tests/external/plugins/life.rs::a_plugin_that_dies_costs_one_message")),
    (
        64,
        "msg.offline has no retry",
        By("tests/e2e/hooks/failures.rs::everything_arrives_in_order_when_the_back_end_is_back"),
    ),
    (
        65,
        "texts of different messages could be mixed up",
        By(
            "events::a_stream_has_a_session_wherever_its_events_go sim/check/src/oracle/events.rs mutant:LostTextStored",
        ),
    ),
    (
        66,
        "reads of uncommitted entries",
        By("sim/check/src/oracle/window.rs sim/check/src/oracle/durable.rs mutant:ReadUnconfirmed"),
    ),
    (67, "applied index includes the uncommitted tail", By("mutant:DurableIsEnd mutant:SeqReusedAfterRestart")),
    (68, "truncation to zero refused", By("core/raft/src/log.rs::cutting_keeps_the_shared_prefix")),
];
