//! The acceptance checklist and the upstream defects of the HTTP API, in the format of the module `api_table`.

use super::api_table::CompatStatus::{Better, Missing, Same};
use super::api_table::{ANY_NODE_TEST, CompatEntry, entry};

/// The items of the acceptance checklist.
pub const CHECKLIST: &[CompatEntry] = &[
    entry(
        "1",
        "Every main (P0) route wraps its response in the JSON structure that the specification requires.",
        Same,
        "messages::send_rejects_invalid_requests \
         messages::single_message_lookup_is_scoped_to_channel \
         channels::subscriber_add_adds_or_replaces_members \
         conversations::clear_unread_marks_all_messages_as_read \
         users::token_authenticates_only_its_device_flag",
    ),
    entry(
        "2",
        "`payload` is padded base64, `message_id` is a number, and `message_idstr` is the same id as a string.",
        Same,
        "messages::message_fields_match_upstream node::json_fields_are_case_insensitive_and_strictly_typed",
    ),
    entry(
        "3",
        "`/message/send` returns `data.message_id` and `data.client_msg_no`. With `subscribers`, `status` is 200.",
        Same,
        "messages::send_returns_outcome_and_deduplicates \
         messages::command_to_subscriber_list_is_delivered_and_survives_crash",
    ),
    entry(
        "4",
        "The system sender has an empty `from_uid`. The `channel_id` of person messages matches upstream.",
        Same,
        "messages::system_sender_is_shown_with_empty_from_uid \
         messages::message_fields_match_upstream \
         messages::person_channel_command_id_matches_upstream",
    ),
    entry(
        "5",
        "`/channel/messagesync` supports all five range modes, returns messages in ascending order, sets `more` and \
         echoes the requested range.",
        Same,
        "messages::messagesync_supports_all_five_range_modes",
    ),
    entry(
        "6",
        "`/conversation/sync` matches upstream in `msg_count`, ordering, filters and pagination, and counts \
         the user's own messages as read.",
        Same,
        "conversations::sync_without_msg_count_is_empty \
         conversations::conversation_fields_match_upstream \
         conversations::own_message_marks_conversation_as_read \
         conversations::sync_applies_last_seqs_and_filters \
         conversations::sync_paginates_after_filtering \
         conversations::newest_conversation_is_listed_first",
    ),
    entry(
        "7",
        "`/user/token` with the master `device_level` disconnects the device with reason 12. For a banned user, the \
         route returns HTTP 200 with `status` 19.",
        Same,
        "users::setting_master_token_kicks_its_device users::set_token_for_banned_user_fails_with_http_200",
    ),
    entry(
        "8",
        "`/user/onlinestatus` returns one entry per connection, and returns an object for empty input.",
        Same,
        "users::onlinestatus_returns_one_entry_per_connection",
    ),
    entry(
        "9",
        "`/route` returns addresses in the formats that the SDKs expect.",
        Same,
        "node::route_addresses_match_sdk_formats",
    ),
    entry("10", "Every node responds identically to every main route.", Same, ANY_NODE_TEST),
    entry(
        "11",
        "A channel update resets omitted flags, except `send_ban` as in v3. A rejected SEND gets reason code \
         3, 4, 13, 19, 24 or 25.",
        Same,
        "channels::channel_update_resets_omitted_flags channels::client_receives_each_reason_code",
    ),
    entry(
        "12",
        "An unknown path returns a plain-text 404, `OPTIONS` returns 204, and responses have CORS headers.",
        Same,
        "node::unknown_route_returns_plain_text_404 node::responses_have_cors_headers_and_preflight_succeeds",
    ),
    entry(
        "13",
        "The manager port supports login, permissions and upstream's console.",
        Missing("login and permissions work, but the routes of upstream's console are not implemented"),
        "",
    ),
    entry(
        "14",
        "`/health`, `/healthz`, `/readyz` and `/metrics` respond as specified.",
        Same,
        "node::health_probes_and_metrics_respond",
    ),
];

/// The defects of upstream's HTTP API.
pub const API_DEFECTS: &[CompatEntry] = &[
    entry(
        "1",
        "`managerToken` breaks calls between nodes, CORS preflight requests and health probes.",
        Better("1"),
        "node::manager_token_is_required_except_for_probes_and_preflight",
    ),
    entry(
        "2",
        "`/message/send` reports neither a rejection nor the seq of the message.",
        Better("2"),
        "messages::send_returns_outcome_and_deduplicates messages::ban_and_disband_also_block_api_sends",
    ),
    entry(
        "3",
        "`/message` fails to find some messages, or returns a message from another channel.",
        Better("3"),
        "messages::single_message_lookup_is_scoped_to_channel",
    ),
    entry(
        "4",
        "`max_message_seq` and `last_message` return 400 for unused channels.",
        Better("4"),
        "messages::unused_channel_reads_as_empty_and_is_not_created",
    ),
    entry(
        "5",
        "`messagesync` without a limit returns either no messages or all messages.",
        Better("5"),
        "messages::messagesync_limit_defaults_to_100",
    ),
    entry(
        "6",
        "Reading a channel that does not exist creates a configuration for it.",
        Better("6"),
        "messages::unused_channel_reads_as_empty_and_is_not_created",
    ),
    entry(
        "7",
        "`clearUnread`, `setUnread` and `delete` read the local replica, which may be stale.",
        Better("7"),
        ANY_NODE_TEST,
    ),
    entry(
        "8",
        "`setUnread` cannot increase the unread count, and can underflow.",
        Better("8"),
        "conversations::set_unread_sets_exact_count conversations::set_unread_on_empty_channel_has_no_effect",
    ),
    entry(
        "9",
        "Empty lists are returned as `null` instead of `[]`.",
        Better("9"),
        "users::onlinestatus_returns_one_entry_per_connection \
         users::system_uids_bypass_permission_checks \
         channels::allow_list_is_returned_as_objects",
    ),
    entry(
        "10",
        "Adding an existing member again marks all messages as read for that member.",
        Better("10"),
        "channels::new_member_has_no_unread_and_readded_member_keeps_unread",
    ),
    entry(
        "11",
        "The recipients of a command sent to a list of users are kept only in memory.",
        Better("11"),
        "messages::command_to_subscriber_list_is_delivered_and_survives_crash",
    ),
    entry(
        "12",
        "When the leader changes, the server forgets which commands `/message/sync` returned last.",
        Better("12"),
        "core/tests/core/groups.rs::commands_use_separate_log_and_are_kept_until_acked",
    ),
    entry(
        "13",
        "`/channel/delete` keeps members and messages.",
        Same,
        "channels::deleted_channel_rejects_sends_until_recreated",
    ),
    entry(
        "14",
        "Some operator requests fail with HTTP 500.",
        Better("14"),
        "node::route_addresses_match_sdk_formats node::connz_and_varz_report_connection_and_node_stats",
    ),
    entry(
        "15",
        "`onlinestatus` returns an object instead of an array for empty input.",
        Same,
        "users::onlinestatus_returns_one_entry_per_connection",
    ),
    entry(
        "16",
        "The manager login provides too little protection.",
        Better(""),
        "tests/e2e/console/access.rs::sessions_have_account_permissions_and_end_on_logout_or_expiry",
    ),
    entry(
        "17",
        "Some metrics can be read without a login.",
        Better(""),
        "tests/e2e/console/access.rs::sessions_have_account_permissions_and_end_on_logout_or_expiry",
    ),
    entry(
        "18",
        "Device tokens are shown to operators.",
        Better(""),
        "tests/e2e/console/routes.rs::single_node_serves_lists_and_lookups_without_exposing_tokens",
    ),
    entry(
        "19",
        "A pair of users can have two person channels instead of one.",
        Better("19"),
        "core/base/src/ids/channel.rs::compose_is_symmetric_and_split_reverses_it",
    ),
    entry(
        "20",
        "The sender of a streamed message is recorded on only one node, so its events may have no sender.",
        Better("20"),
        "events::stream_session_is_found_from_any_shard",
    ),
    entry("21", "`systemuids_add` can return 400 although the change was stored.", Better("21"), ANY_NODE_TEST),
    entry(
        "22",
        "Acknowledging a truncated `/message/sync` response skips commands.",
        Better("22"),
        "messages::command_sync_with_limit_skips_no_command",
    ),
    entry(
        "23",
        "The first message of a range is returned without its header bits.",
        Better("23"),
        "messages::message_fields_match_upstream",
    ),
    entry(
        "24",
        "Reading downward from a seq above the newest message returns too few messages.",
        Better("24"),
        "messages::messagesync_clamps_start_to_last_seq",
    ),
    entry(
        "25",
        "Reads can return uncommitted messages.",
        Better("25"),
        "sim/check/src/oracle/durability.rs sim/check/src/model/rules/messages.rs",
    ),
    entry("26", "One failed node makes the whole `/conversation/sync` request fail.", Better("26"), ANY_NODE_TEST),
    entry(
        "27",
        "Former members can continue to read a group.",
        Better("27"),
        "channels::remove_all_and_reset_remove_members_and_conversations mutant:FormerMembersRead",
    ),
];
