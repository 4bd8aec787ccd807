//! The routes of the HTTP API spec (docs/spec/http-api.md), each with its compatibility status and its tests.
//!
//! The module `document` renders these tables into the page docs/reference/compatibility.md, so their text is Markdown.
//! In the tables, a *command* is a message with `sync_once`, which is meant for the client application and not for the
//! user.

use CompatStatus::{Better, Missing, Same};

/// How this server compares with upstream WuKongIM.
#[derive(Clone, Copy)]
pub enum CompatStatus {
    /// Behaves like upstream.
    Same,
    /// Differs on purpose. Holds the comma-separated numbers of the `API_DEFECTS` that the difference fixes. The page
    /// shows them after the status. The string may be empty, for example for a new feature.
    Better(&'static str),
    /// Not supported. Holds the reason.
    Missing(&'static str),
}

/// One row of a compatibility table.
pub struct CompatEntry {
    /// The section number in the spec, or the number of the item in its table.
    pub id: &'static str,
    /// The text that describes the route, requirement or defect.
    pub title: &'static str,
    pub status: CompatStatus,
    /// Space-separated citations of the tests that cover the row. Empty if and only if the status is `Missing`.
    ///
    /// A citation has one of these forms:
    ///
    /// - `module::test` for a test in this directory
    /// - `path::test` for any other test
    /// - a file path for an oracle or a scenario of the simulator
    /// - `mutant:Name` for a deliberately injected bug that the tests must detect
    pub evidence: &'static str,
}

pub const fn entry(id: &'static str, title: &'static str, status: CompatStatus, evidence: &'static str) -> CompatEntry {
    CompatEntry { id, title, status, evidence }
}

/// The routes that backends and load balancers call. The spec gives them the highest priority, P0 (http-api 3).
pub const P0_ROUTES: &[CompatEntry] = &[
    entry(
        "4.1",
        "`POST /message/send`",
        Better("2"),
        "messages::send_returns_outcome_and_deduplicates \
         messages::send_rejects_invalid_requests \
         messages::send_delivers_to_users_and_groups \
         messages::send_timeout_returns_error_and_retry_is_stored_once",
    ),
    entry(
        "4.1",
        "`POST /message/send` with `subscribers`: a command to a list of users",
        Better("11"),
        "messages::command_to_subscriber_list_is_delivered_and_survives_crash",
    ),
    entry(
        "4.1",
        "`POST /message/send` with `is_stream`",
        Better("20"),
        "events::stream_session_is_found_from_any_shard",
    ),
    entry(
        "4.1",
        "`POST /message/send` with `subscribers` and `channel_id`: a group message that only the listed users see",
        Better(""),
        "permissions::message_with_audience_reaches_only_audience \
         permissions::hidden_message_is_excluded_from_pages_and_unread_count \
         permissions::events_respect_audience_without_is_stream \
         permissions::messages_with_same_client_msg_no_keep_their_audiences \
         permissions::removed_member_reads_only_own_notice",
    ),
    entry(
        "4 to 7",
        "Reads, cursor changes and deletions on behalf of a user require access to the channel",
        Better(""),
        "tests/e2e/access/matrix.rs::every_route_applies_access_rule_to_every_channel_type_and_role \
         tests/e2e/access/mod.rs::client_msg_no_selects_messages_of_one_sender mutant:NonMemberReads",
    ),
    entry(
        "2.6",
        "Message ids are accepted and returned as strings",
        Better(""),
        "tests/e2e/message_ids.rs::every_input_accepts_id_as_string_and_rejects_inexact_number \
         tests/e2e/message_ids.rs::hook_bodies_and_dead_letters_have_ids_as_strings",
    ),
    entry(
        "4.1",
        "`POST /message/send` with `check`: enforces the sender's permissions",
        Better(""),
        "permissions::check_option_enforces_sender_permissions",
    ),
    entry("4.2", "`POST /message/sendbatch`", Same, "messages::sendbatch_sends_one_message_per_recipient"),
    entry(
        "4.3",
        "`POST /message/sync`",
        Better("22"),
        "messages::commands_are_synced_until_acked \
         messages::command_sync_with_limit_skips_no_command \
         messages::command_sync_can_be_disabled",
    ),
    entry("4.4", "`POST /message/syncack`", Same, "messages::commands_are_synced_until_acked"),
    entry("4.5", "`POST /messages`", Same, "messages::messages_are_looked_up_by_seq_id_and_client_msg_no"),
    entry("4.6", "`POST /message`", Better("3"), "messages::single_message_lookup_is_scoped_to_channel"),
    entry("4.7", "`GET /message/byclientmsgno`", Same, "messages::message_is_found_by_client_msg_no"),
    entry(
        "4.8",
        "`POST /channel/messagesync`",
        Better("5, 24"),
        "messages::messagesync_supports_all_five_range_modes \
         messages::messagesync_limit_defaults_to_100 \
         messages::messagesync_clamps_start_to_last_seq",
    ),
    entry(
        "4.8",
        "With both bounds, `/channel/messagesync` returns a placeholder for each seq that has no message for the user",
        Better(""),
        "tests/e2e/gaps/mod.rs::phones_repair_gaps_behind_every_kind_of_missing_seq \
         tests/e2e/gaps/mod.rs::placeholder_reveals_only_its_seq",
    ),
    entry(
        "7.1",
        "`/conversation/sync` ignores a seq in `last_msg_seqs` that is beyond the end of the channel",
        Better(""),
        "tests/e2e/gaps/mod.rs::conversation_sync_ignores_client_seq_beyond_channel_end",
    ),
    entry(
        "21.7",
        "`GET /restore` and the header `X-Restore-Epoch`",
        Better(""),
        "tests/e2e/gaps/restore.rs::epoch_increases_with_every_restore_and_skips_add_up",
    ),
    entry(
        "22",
        "A client API that apps call with the user's own token",
        Better(""),
        "tests/e2e/client_api/matrix.rs::every_route_serves_only_authorized_callers",
    ),
    entry(
        "21.7",
        "The header `X-WK-Content-Epoch` is in every response, and changes with a restore",
        Better(""),
        "tests/e2e/backup_edits.rs::restore_keeps_current_content_and_starts_a_new_content_epoch",
    ),
    entry(
        "4.9",
        "`GET /channel/max_message_seq`",
        Better("4"),
        "messages::last_message_and_max_seq_return_newest_message \
         messages::unused_channel_reads_as_empty_and_is_not_created",
    ),
    entry(
        "4.10",
        "`GET /channel/last_message`",
        Better("4"),
        "messages::last_message_and_max_seq_return_newest_message \
         messages::unused_channel_reads_as_empty_and_is_not_created",
    ),
    entry(
        "5.2",
        "`POST /message/event`",
        Better("20"),
        "events::events_are_pushed_live_and_stored_when_stream_closes \
         events::invalid_event_requests_are_rejected \
         events::snapshots_survive_crash_and_lost_deltas_are_reported",
    ),
    entry("5.3", "`POST /message/eventsync`", Same, "events::eventsync_returns_lanes_with_filters_and_pagination"),
    entry(
        "6.1",
        "`POST /channel`",
        Same,
        "channels::channel_is_created_with_members channels::channel_update_resets_omitted_flags",
    ),
    entry("6.2", "`POST /channel/info`", Same, "channels::channel_update_resets_omitted_flags"),
    entry(
        "6.2",
        "`POST /channel/info` with `whitelist_only`: a user accepts messages only from their allow list",
        Better(""),
        "permissions::whitelist_only_user_rejects_non_contacts",
    ),
    entry("6.3", "`POST /channel/delete`", Same, "channels::deleted_channel_rejects_sends_until_recreated"),
    entry(
        "6.4",
        "`POST /channel/subscriber_add`",
        Better("10, 27"),
        "channels::subscriber_add_adds_or_replaces_members \
         channels::remove_all_and_reset_remove_members_and_conversations \
         channels::new_member_has_no_unread_and_readded_member_keeps_unread",
    ),
    entry(
        "6.5",
        "`POST /channel/subscriber_remove`",
        Same,
        "channels::removed_member_cannot_send_or_receive channels::readded_or_unblocked_member_regains_conversation",
    ),
    entry(
        "6.6",
        "`POST /channel/subscriber_remove_all`",
        Better("27"),
        "channels::remove_all_and_reset_remove_members_and_conversations",
    ),
    entry(
        "6.7",
        "`POST /channel/blacklist_add`, `blacklist_set`, `blacklist_remove`, `blacklist_remove_all`; a muted member \
         keeps the conversation and its read position",
        Better(""),
        "channels::deny_listed_member_cannot_send \
         channels::user_deny_list_blocks_direct_messages \
         channels::readded_or_unblocked_member_regains_conversation",
    ),
    entry(
        "6.8",
        "`POST /channel/whitelist_add`, `whitelist_set`, `whitelist_remove`, `whitelist_remove_all`",
        Same,
        "channels::non_empty_allow_list_blocks_unlisted_senders channels::user_allow_list_is_enforced_when_enabled",
    ),
    entry(
        "6.9",
        "`GET /channel/whitelist`",
        Better("9"),
        "channels::allow_list_is_returned_as_objects channels::long_lists_are_stored_and_returned_in_full",
    ),
    entry(
        "7.1",
        "`POST /conversation/sync`",
        Same,
        "conversations::sync_without_msg_count_is_empty \
         conversations::conversation_fields_match_upstream \
         conversations::sync_applies_last_seqs_and_filters \
         conversations::sync_paginates_after_filtering",
    ),
    entry(
        "7.1",
        "`version` selects the changed conversations instead of the unread ones, and is the time at which a sync first \
         saw the change. If `last_msg_seqs` covers all messages, the entry has empty `recents`, also with `version` 0",
        Better(""),
        "conversations::sync_applies_last_seqs_and_filters",
    ),
    entry(
        "7.1",
        "A deleted or left conversation that is in `last_msg_seqs` is returned with `is_deleted`",
        Better(""),
        "conversations::deleted_conversation_reappears_with_next_message",
    ),
    entry(
        "7.1",
        "Later pages keep the order of the first. Unavailable channels are omitted, with the header `X-WK-Partial`",
        Better(""),
        "core/tests/core/incremental_sync.rs::pages_neither_skip_nor_repeat_a_chat_that_moves \
         core/tests/core/incremental_sync.rs::slot_without_a_leader_leaves_only_its_chats_unresolved",
    ),
    entry("7.2", "`POST /conversation/syncByChannels`", Same, "conversations::sync_by_channels_keeps_request_order"),
    entry("7.3", "`POST /conversation/channels`", Same, "conversations::conversation_channels_returns_stored_ids"),
    entry("7.5", "`POST /conversations/clearUnread`", Same, "conversations::clear_unread_marks_all_messages_as_read"),
    entry(
        "7.6",
        "`POST /conversations/setUnread`",
        Better("8"),
        "conversations::set_unread_sets_exact_count conversations::set_unread_on_empty_channel_has_no_effect",
    ),
    entry(
        "7.7",
        "`POST /conversations/delete`",
        Same,
        "conversations::deleted_conversation_reappears_with_next_message",
    ),
    entry(
        "7.8",
        "`POST /conversations/read`",
        Better(""),
        "receipts::mark_read_only_advances_and_works_without_receipts",
    ),
    entry("7.9", "`POST /channel/receipts`", Better(""), "receipts::readers_are_counted_paged_and_erased"),
    entry(
        "7.10",
        "`POST /conversation/list` and `/conversation/retry`; a disbanded channel stays listed",
        Better(""),
        "conversation_list::list_has_upstream_fields_and_pages_by_activation",
    ),
    entry(
        "7.11",
        "`POST /conversations/activate`",
        Same,
        "conversation_list::list_has_upstream_fields_and_pages_by_activation",
    ),
    entry(
        "7.12",
        "`POST /message/cmd/bind` and `unbind`; members need no binding, and a binding grants no access",
        Better(""),
        "conversation_list::binding_selects_commands_of_sync",
    ),
    entry(
        "7.13",
        "`POST /conversations/settings`",
        Better(""),
        "conversation_settings::partial_changes_are_merged_and_listed",
    ),
    entry(
        "7.14",
        "`POST /conversations/settings/sync`",
        Better(""),
        "conversation_settings::feed_reports_each_change_until_the_user_is_erased",
    ),
    entry(
        "7.15",
        "`POST /conversation/unread`. On all routes, recalled messages and those with `red_dot: 0` are not unread, a \
         stored message without a header has the red dot, and the chat with the system uid is a conversation",
        Better(""),
        "conversation_settings::unread_total_omits_silent_messages_and_muted_chats \
         conversations::system_sender_has_a_conversation",
    ),
    entry("7.16", "`POST /conversations/read/sync`", Better(""), "conversation_settings::feed_reports_read_state"),
    entry(
        "-",
        "`/notifications/*` and `POST /conversations/mentions`: [push notifications](../guide/notifications.md)",
        Better(""),
        "tests/e2e/client_api/notifications.rs::gorush_gets_the_preview_and_badge_until_the_logout",
    ),
    entry(
        "8.1",
        "`POST /user/token`",
        Same,
        "users::token_authenticates_only_its_device_flag \
         users::setting_master_token_kicks_its_device \
         users::device_kicked_by_master_token_is_closed \
         users::set_token_for_banned_user_fails_with_http_200",
    ),
    entry(
        "8.2",
        "`POST /user/device_quit`",
        Same,
        "users::device_quit_kicks_device_and_revokes_token \
         users::device_quit_kicks_device_without_token \
         users::ban_kicks_user_and_blocks_login_until_lifted",
    ),
    entry("8.3", "`POST /user/onlinestatus`", Better("9"), "users::onlinestatus_returns_one_entry_per_connection"),
    entry(
        "8.4",
        "`POST /user/systemuids_add`, `/user/systemuids_remove`",
        Same,
        "users::system_uids_bypass_permission_checks",
    ),
    entry("8.5", "`GET /user/systemuids`", Better("9"), "users::system_uids_bypass_permission_checks"),
    entry("10.1", "`GET /route`", Same, "node::route_addresses_match_sdk_formats"),
    entry("10.2", "`POST /route/batch`", Same, "node::route_addresses_match_sdk_formats"),
    entry(
        "11.1",
        "`GET /health`, `/healthz`, `/readyz`",
        Better("1"),
        "node::health_probes_and_metrics_respond node::manager_token_is_required_except_for_probes_and_preflight",
    ),
    entry("11.5", "`GET /metrics` on the API port", Same, "node::health_probes_and_metrics_respond"),
];

/// The test that sends the same requests to every node of a cluster. Several rows cite it.
pub const ANY_NODE_TEST: &str = "any_node::all_nodes_respond_identically_even_after_one_is_killed";
const NO_MANAGER_REASON: &str = "this server's console uses different routes";

/// All other routes, including those that upstream version 3 added.
pub const OTHER_ROUTES: &[CompatEntry] = &[
    entry(
        "4.1",
        "Users send [commands and system messages](../operations/security.md#commands-and-system-messages) only \
         from an allow list, if it is enabled",
        Better(""),
        "permissions::command_list_replaces_default_and_enables_content_check",
    ),
    entry(
        "6.10",
        "`POST /tmpchannel/subscriber_set`. Members of temporary and live channels (types 8 and 9) have conversations, \
         and a command to type 8 is not in its history",
        Better(""),
        "channels::temporary_channel_accepts_subscriber_list \
         channels::temporary_and_live_channels_are_conversations_of_their_members",
    ),
    entry(
        "6.11",
        "`GET` and `POST` of v3's `/user/send_ban` and `/channel/send_ban`, with the exceptions in KI-388",
        Same,
        "send_ban::send_ban_has_versions_and_applies_to_live_connections",
    ),
    entry(
        "6.12",
        "`POST /profile/*`, `/group/*`, `/user/block`, `/user/unblock`, `/user/blocked` and `/user/online`",
        Better(""),
        "tests/e2e/client_api/groups.rs::each_route_serves_only_the_roles_that_it_allows",
    ),
    entry("6.14", "`POST /directory/search`, `POST /user/privacy`", Better(""), "tests/e2e/client_api/directory.rs"),
    entry(
        "7.4",
        "`POST /conversation/syncMessages`",
        Missing("only upstream nodes call this route; this server has its own protocol between nodes"),
        "",
    ),
    entry(
        "8.6",
        "`POST /user/systemuids_add_to_cache`, `/user/systemuids_remove_from_cache`",
        Same,
        "users::system_uids_bypass_permission_checks",
    ),
    entry(
        "8.7",
        "`POST /user/update_plugin_no`",
        Same,
        "tests/external/plugins/mod.rs::example_plugin_filters_counts_and_streams_reply",
    ),
    entry("9", "`POST /conn/kick`, `/conn/remove`", Same, "node::conn_kick_and_remove_close_only_target_connection"),
    entry(
        "11.2",
        "`GET /migrate/result` (a stub that always reports `completed`)",
        Same,
        "node::unsupported_features_return_stub_responses",
    ),
    entry("11.3", "`GET /connz`", Same, "node::connz_and_varz_report_connection_and_node_stats"),
    entry("11.4", "`GET /varz`, `/varz/setting`", Same, "node::connz_and_varz_report_connection_and_node_stats"),
    entry("11.6", "`GET /metrics/app`, `/metrics/cluster`, `/metrics/system`", Missing(NO_MANAGER_REASON), ""),
    entry("11.7", "`GET /docs`, `GET /openapi.json`", Same, "tests/e2e/openapi.rs::server_matches_openapi_spec"),
    entry(
        "12",
        "`GET /tag`, `GET /tags`, `POST /tag/remove` (stubs; this server has no tags, i.e. cached recipient lists)",
        Same,
        "node::unsupported_features_return_stub_responses",
    ),
    entry(
        "13",
        "Plugin routes",
        Same,
        "tests/external/plugins/mod.rs::config_and_bindings_are_validated_and_persisted \
         tests/external/plugins/mod.rs::plugin_receives_http_requests_without_server_secrets",
    ),
    entry(
        "13.6",
        "`POST /plugins/wk.plugin.search/usersearch`: [search](../guide/search.md) is built in, and returns results \
         newest first, without scores",
        Better(""),
        "tests/e2e/search.rs::filters_paging_and_highlights_match_upstream_plugin \
         tests/e2e/search.rs::user_finds_only_currently_readable_messages \
         tests/e2e/search.rs::results_are_newest_first",
    ),
    entry(
        "13.6",
        "`POST /message/search`, which upstream does not have",
        Better(""),
        "tests/e2e/search.rs::filters_paging_and_highlights_match_upstream_plugin",
    ),
    entry(
        "13.6",
        "`POST /plugins/wk.plugin.search/search`",
        Missing("the built-in search always runs on behalf of a user"),
        "",
    ),
    entry("14", "`/stress` routes", Missing("use `/bench/v1` instead"), ""),
    entry(
        "15",
        "`POST /manager/login`",
        Better("16"),
        "tests/e2e/console/access.rs::sessions_have_account_permissions_and_end_on_logout_or_expiry",
    ),
    entry(
        "16.1, 16.3",
        "`GET /cluster/nodes`, `/cluster/node`, `/cluster/simpleNodes`, `/cluster/allslot`, \
         `POST /cluster/slots/:id/migrate`",
        Better(""),
        "tests/e2e/cluster_changes.rs::upstream_routes_list_nodes_and_migrate_slots",
    ),
    entry("16", "Upstream's other `/cluster` routes", Missing(NO_MANAGER_REASON), ""),
    entry("17", "Routes of older upstream versions", Missing("not implemented"), ""),
    entry(
        "18.2",
        "`POST /message/send` with the fields of upstream version 3",
        Same,
        "runtime/http/src/api/tests/messages.rs::send_accepts_v3_fields_and_wait_option",
    ),
    entry(
        "4.11",
        "`POST /message/update` (v3)",
        Same,
        "updates::edit_and_recall_change_only_content_and_version \
         updates::rejected_edit_has_specific_code_and_changes_nothing",
    ),
    entry("4.12", "`POST /message/recall`", Better(""), "updates::edit_and_recall_change_only_content_and_version"),
    entry(
        "4.13",
        "`POST /channel/messageupdates` (v3), which also reports recalls and deletions",
        Better(""),
        "updates::feed_reports_edit_recall_and_deletion",
    ),
    entry("4.14", "`POST /message/react`", Better(""), "updates::reactions_appear_in_history_and_their_feed"),
    entry("4.15", "`POST /channel/reactions`", Better(""), "updates::reactions_appear_in_history_and_their_feed"),
    entry("4.16", "`POST /file/upload`", Better(""), "tests/e2e/client_api/files.rs"),
    entry("4.17", "`POST /message/pin`, `POST /channel/pins`", Better(""), "tests/e2e/client_api/pins.rs"),
    entry("4.18", "`POST /message/report`, `POST /user/report`", Better(""), "tests/e2e/client_api/reports.rs"),
    entry(
        "4.18",
        "`GET /reports`, `GET /report`, `POST /report/resolve`",
        Better(""),
        "tests/e2e/client_api/reports.rs",
    ),
    entry("8.8", "`POST /account/devices`, `/account/devices/end`", Better(""), "tests/e2e/client_api/account.rs"),
    entry("8.8", "`POST /account/export`, `/account/delete`", Better(""), "tests/e2e/client_api/account.rs"),
    entry(
        "2.7",
        "`peer_channel_id` selects the `channel_id` of v3 for person messages",
        Better(""),
        "updates::peer_channel_id_names_the_peer_of_the_reader",
    ),
    entry("18.2", "`POST /channel/messagesyncbatch`", Same, "messages::messagesyncbatch_reads_multiple_channels"),
    entry(
        "18.2",
        "`/conversation/sync` and `/conversation/list` return an edited last message",
        Same,
        "conversation_list::both_lists_return_edited_last_message",
    ),
    entry(
        "18",
        "The [security settings of v3](../spec/webhooks-and-config.md#105-security-settings) apply or prevent \
         startup",
        Better(""),
        "tests/e2e/hooks/interceptors.rs::v3_settings_enforce_tokens_and_before_send",
    ),
    entry(
        "18.4",
        "`/bench/v1` routes for load generators",
        Same,
        "node::bench_api_creates_users_channels_and_subscribers",
    ),
    entry(
        "8.2",
        "[JWT login](../guide/jwt.md), and `POST /user/device_quit` for JWTs",
        Better(""),
        "tests/e2e/jwt.rs::jwts_and_stored_tokens_work_side_by_side \
         tests/e2e/jwt.rs::logout_erasure_and_ban_survive_a_crash",
    ),
    entry(
        "8.1",
        "With token authentication, a visitor needs a token, unless `access.anonymousVisitors` is set",
        Better(""),
        "tests/e2e/changed_defaults.rs::anonymous_visitors_need_a_setting_and_have_limits",
    ),
    entry(
        "13",
        "Plugins get only basic environment variables, and those in `plugin.env`",
        Better(""),
        "tests/external/plugins/mod.rs::plugin_receives_http_requests_without_server_secrets",
    ),
    entry(
        "22",
        "A JSON-RPC `recv` always has `redDot`",
        Better(""),
        "proto/tests/proto/jsonrpc.rs::recv_states_a_false_red_dot",
    ),
    entry(
        "22",
        "For [mobile apps](../guide/mobile.md): changes as commands, `include_streams`, offline commands per \
         `device_id`, `no_placeholders`, the start seq -1, and `POST /route`",
        Better(""),
        "tests/e2e/client_api/mobile.rs::changes_arrive_as_commands \
         tests/e2e/client_api/mobile.rs::two_devices_get_an_offline_command \
         tests/e2e/client_api/mobile.rs::history_can_start_at_minus_one_and_omit_placeholders \
         tests/e2e/client_api/mobile.rs::route_needs_a_token_and_returns_only_public_addresses",
    ),
    entry(
        "22",
        "A connection closes after its JWT expires, unless the app [renews it](../guide/jwt.md#expiry-logout-and-bans)",
        Better(""),
        "tests/e2e/client_api/sessions.rs::only_a_valid_jwt_of_the_same_user_renews_a_session",
    ),
    entry(
        "6",
        "Non-members can read and [subscribe to](../guide/subscriptions.md) open channels (`allow_stranger`)",
        Better(""),
        "tests/e2e/subscriptions.rs::subscriber_gets_messages_and_enabled_hints_until_it_is_denied",
    ),
    entry(
        "6",
        "Lists apply in all channel types, and `history` hides earlier messages ([permissions](permissions.md))",
        Better(""),
        "tests/e2e/access/floors.rs::late_joiner_gets_no_earlier_message_on_any_route",
    ),
];
