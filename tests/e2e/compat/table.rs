//! The lines of the contract, what we do about each, and where that is shown.

use Verdict::{Better, Missing, Same};

/// How this server compares with the reference.
#[derive(Clone, Copy)]
pub enum Verdict {
    Same,
    /// On purpose otherwise; numbers of the defects that are not repeated.
    Better(&'static str),
    Missing(&'static str),
}

/// One line.
pub struct Line {
    pub id: &'static str,
    pub title: &'static str,
    pub verdict: Verdict,
    /// Separated by blanks: `module::test` of this suite, or `path::test`, or a path, or `mutant:Name`.
    pub shown_by: &'static str,
}

const fn line(id: &'static str, title: &'static str, verdict: Verdict, shown_by: &'static str) -> Line {
    Line { id, title, verdict, shown_by }
}

/// P0 routes of section 3, by the section that describes them.
pub const ROUTES: &[Line] = &[
    line(
        "4.1",
        "POST /message/send",
        Better("2"),
        "messages::send_tells_what_became_of_a_message messages::send_refuses_what_breaks_its_rules messages::send_reaches_people_and_groups messages::an_outcome_that_is_not_known_in_time_is_a_failure",
    ),
    line("4.1", "POST /message/send to subscribers", Better("11"), "messages::a_list_of_subscribers_gets_a_command"),
    line(
        "4.1",
        "POST /message/send with is_stream",
        Better("20"),
        "events::a_stream_has_a_session_wherever_its_events_go",
    ),
    line(
        "4.1",
        "POST /message/send with subscribers beside channel_id: for some of a group",
        Better(""),
        "rights::a_message_for_some_reaches_them_alone rights::a_message_for_others_is_in_no_page_and_no_count \
         rights::events_keep_to_the_audience_without_is_stream rights::of_messages_with_one_number_the_first_takes_events \
         rights::reads_and_cursors_ask_for_no_membership",
    ),
    line(
        "4.1",
        "POST /message/send with check: by the rights of the sender",
        Better(""),
        "rights::check_applies_the_rights_of_the_sender",
    ),
    line("4.2", "POST /message/sendbatch", Same, "messages::a_batch_is_a_message_to_each"),
    line(
        "4.3",
        "POST /message/sync",
        Better("22"),
        "messages::commands_wait_until_they_are_taken messages::a_cut_hand_out_loses_no_command messages::commands_may_be_switched_off",
    ),
    line("4.4", "POST /message/syncack", Same, "messages::commands_wait_until_they_are_taken"),
    line("4.5", "POST /messages", Same, "messages::several_messages_are_looked_up"),
    line("4.6", "POST /message", Better("3"), "messages::one_message_is_looked_up_in_its_channel"),
    line("4.7", "GET /message/byclientmsgno", Same, "messages::a_message_is_found_by_its_client_number"),
    line(
        "4.8",
        "POST /channel/messagesync",
        Better("5, 24"),
        "messages::messagesync_has_the_five_windows messages::a_limit_of_zero_is_a_hundred messages::a_start_above_the_newest_is_the_newest",
    ),
    line(
        "4.9",
        "GET /channel/max_message_seq",
        Better("4"),
        "messages::the_newest_message_and_its_seq messages::a_channel_that_was_never_used_is_empty_and_stays_so",
    ),
    line(
        "4.10",
        "GET /channel/last_message",
        Better("4"),
        "messages::the_newest_message_and_its_seq messages::a_channel_that_was_never_used_is_empty_and_stays_so",
    ),
    line(
        "5.2",
        "POST /message/event",
        Better("20"),
        "events::events_reach_who_is_there_and_are_stored_when_they_end events::an_event_that_breaks_a_rule_is_refused events::what_was_answered_survives_a_crash_and_what_was_lost_is_said_to_be",
    ),
    line("5.3", "POST /message/eventsync", Same, "events::the_lanes_of_a_message_are_synced"),
    line(
        "6.1",
        "POST /channel",
        Same,
        "channels::a_channel_is_made_with_its_members channels::a_write_without_a_flag_resets_it",
    ),
    line("6.2", "POST /channel/info", Same, "channels::a_write_without_a_flag_resets_it"),
    line(
        "6.2",
        "POST /channel/info with whitelist_only: a person whom strangers cannot reach",
        Better(""),
        "rights::a_person_may_be_closed_to_strangers",
    ),
    line("6.3", "POST /channel/delete", Same, "channels::a_deleted_channel_refuses_until_it_is_made_again"),
    line(
        "6.4",
        "POST /channel/subscriber_add",
        Better("10, 27"),
        "channels::members_are_added channels::all_members_are_removed channels::a_newcomer_has_nothing_unread_and_an_old_member_keeps_what_they_have",
    ),
    line(
        "6.5",
        "POST /channel/subscriber_remove",
        Same,
        "channels::members_are_removed channels::who_comes_back_has_the_group_at_once",
    ),
    line("6.6", "POST /channel/subscriber_remove_all", Better("27"), "channels::all_members_are_removed"),
    line(
        "6.7",
        "POST /channel/blacklist_add, _set, _remove, _remove_all",
        Same,
        "channels::who_is_denied_does_not_speak channels::a_person_denies_others channels::who_comes_back_has_the_group_at_once",
    ),
    line(
        "6.8",
        "POST /channel/whitelist_add, _set, _remove, _remove_all",
        Same,
        "channels::an_allow_list_that_names_somebody_names_all_who_speak channels::people_may_have_to_be_allowed",
    ),
    line(
        "6.9",
        "GET /channel/whitelist",
        Better("9"),
        "channels::the_allow_list_is_read_as_objects channels::long_lists_are_taken_and_told_whole",
    ),
    line(
        "7.1",
        "POST /conversation/sync",
        Same,
        "conversations::a_sync_without_a_count_is_empty conversations::a_row_has_the_members_of_the_reference conversations::a_sync_tells_only_what_the_client_lacks conversations::a_sync_has_pages",
    ),
    line("7.2", "POST /conversation/syncByChannels", Same, "conversations::named_channels_come_in_the_order_asked"),
    line("7.3", "POST /conversation/channels", Same, "conversations::channels_are_listed_as_they_are_stored"),
    line("7.5", "POST /conversations/clearUnread", Same, "conversations::unread_is_cleared"),
    line(
        "7.6",
        "POST /conversations/setUnread",
        Better("8"),
        "conversations::unread_is_set_exactly conversations::unread_of_an_empty_channel_stays_zero",
    ),
    line(
        "7.7",
        "POST /conversations/delete",
        Same,
        "conversations::a_deleted_conversation_comes_back_with_the_next_message",
    ),
    line(
        "8.1",
        "POST /user/token",
        Same,
        "users::a_token_admits_its_device \
         users::a_master_token_kicks_its_device \
         users::device_kicked_by_a_master_token_is_closed \
         users::the_token_of_a_banned_user_is_refused_with_200",
    ),
    line(
        "8.2",
        "POST /user/device_quit",
        Same,
        "users::a_device_quits users::a_device_without_a_token_is_kicked_too users::a_ban_signs_out_until_it_is_lifted",
    ),
    line("8.3", "POST /user/onlinestatus", Better("9"), "users::who_is_online_is_told_by_connection"),
    line("8.4", "POST /user/systemuids_add, systemuids_remove", Same, "users::system_accounts_pass_every_rule"),
    line("8.5", "GET /user/systemuids", Better("9"), "users::system_accounts_pass_every_rule"),
    line("10.1", "GET /route", Same, "node::addresses_have_the_formats_of_the_sdks"),
    line("10.2", "POST /route/batch", Same, "node::addresses_have_the_formats_of_the_sdks"),
    line(
        "11.1",
        "GET /health, /healthz, /readyz",
        Better("1"),
        "node::probes_and_metrics node::the_manager_token_guards_all_but_probes_and_preflight",
    ),
    line("11.5", "GET /metrics (on the API port)", Same, "node::probes_and_metrics"),
];

pub const ANY_NODE: &str = "any_node::all_nodes_answer_alike_also_when_one_is_dead";
const NO_MANAGER: &str = "our console has routes of its own";

/// The other routes, and what version 3 added.
pub const OTHERS: &[Line] = &[
    line("6.10", "POST /tmpchannel/subscriber_set", Same, "channels::temporary_channels_take_a_list"),
    line(
        "7.4",
        "POST /conversation/syncMessages",
        Missing("only nodes call it, and ours have a protocol of their own"),
        "",
    ),
    line(
        "8.6",
        "POST /user/systemuids_add_to_cache, _remove_from_cache",
        Same,
        "users::system_accounts_pass_every_rule",
    ),
    line(
        "8.7",
        "POST /user/update_plugin_no",
        Same,
        "tests/external/plugins/mod.rs::the_example_filters_counts_and_streams_its_answer",
    ),
    line("9", "POST /conn/kick, /conn/remove", Same, "node::one_connection_is_ended"),
    line("11.2", "GET /migrate/result", Same, "node::what_this_server_does_not_have_says_so"),
    line("11.3", "GET /connz", Same, "node::figures_of_connections_and_of_the_node"),
    line("11.4", "GET /varz, /varz/setting", Same, "node::figures_of_connections_and_of_the_node"),
    line("11.6", "GET /metrics/app, /metrics/cluster, /metrics/system", Missing(NO_MANAGER), ""),
    line(
        "11.7",
        "GET /docs, with GET /openapi.json",
        Same,
        "tests/e2e/description.rs::the_server_does_what_the_description_says",
    ),
    line("12", "GET /tag, /tags, POST /tag/remove", Same, "node::what_this_server_does_not_have_says_so"),
    line(
        "13",
        "Plugins",
        Same,
        "tests/external/plugins/mod.rs::configuration_and_bindings_are_checked_and_kept \
         tests/external/plugins/mod.rs::a_plugin_gets_requests_but_no_secret_of_the_server",
    ),
    line(
        "13.6",
        "POST /plugins/wk.plugin.search/usersearch: built in, newest first and without scores ([search.md](search.md))",
        Better(""),
        "tests/e2e/search.rs::filters_pages_and_highlights_are_those_of_the_plugin \
         tests/e2e/search.rs::a_user_finds_what_they_may_read_now \
         tests/e2e/search.rs::the_newest_come_first_whatever_their_ids_are",
    ),
    line(
        "13.6",
        "POST /message/search, which the reference lacks",
        Better(""),
        "tests/e2e/search.rs::filters_pages_and_highlights_are_those_of_the_plugin",
    ),
    line("13.6", "POST /plugins/wk.plugin.search/search", Missing("built-in search is always on behalf of a user"), ""),
    line("14", "/stress", Missing("/bench/v1 is there instead"), ""),
    line(
        "15",
        "POST /manager/login",
        Better("16"),
        "tests/e2e/console/access.rs::sessions_have_the_rights_of_their_account_and_end",
    ),
    line("16", "/cluster", Missing(NO_MANAGER), ""),
    line("17", "Routes of older versions", Missing("not built"), ""),
    line(
        "18.2",
        "POST /message/send with the members of version 3",
        Same,
        "runtime/http/src/api/tests/messages.rs::newer_callers_and_those_who_do_not_wait",
    ),
    line("18.2", "POST /channel/messagesyncbatch", Same, "messages::windows_of_several_channels_come_at_once"),
    line(
        "18.2",
        "POST /conversation/list, /conversation/retry, /conversations/activate, /message/cmd/bind, unbind",
        Missing("not built"),
        "",
    ),
    line("18.4", "/bench/v1 for load generators", Same, "node::load_generators_prepare_what_they_measure"),
];

/// Lines of the acceptance checklist (section 20).
pub const CHECKLIST: &[Line] = &[
    line(
        "1",
        "Envelopes of every P0 route that is served",
        Same,
        "messages::send_refuses_what_breaks_its_rules messages::one_message_is_looked_up_in_its_channel channels::members_are_added conversations::unread_is_cleared users::a_token_admits_its_device",
    ),
    line(
        "2",
        "payload is padded base64, message_id a number, message_idstr its decimal",
        Same,
        "messages::a_message_object_has_the_members_of_the_reference node::members_match_in_any_case_and_types_are_not_bent",
    ),
    line(
        "3",
        "/message/send: data.message_id and data.client_msg_no; subscribers: status 200",
        Same,
        "messages::send_tells_what_became_of_a_message messages::a_list_of_subscribers_gets_a_command",
    ),
    line(
        "4",
        "System sender shown as empty; channel_id of person messages",
        Same,
        "messages::the_system_sends_without_a_name messages::a_message_object_has_the_members_of_the_reference messages::commands_to_a_person_show_their_channel_as_the_reference_does",
    ),
    line(
        "5",
        "messagesync: five windows, ascending, more, the echo",
        Same,
        "messages::messagesync_has_the_five_windows",
    ),
    line(
        "6",
        "conversation/sync: count, order, version, own messages, filters, paging",
        Same,
        "conversations::a_sync_without_a_count_is_empty conversations::a_row_has_the_members_of_the_reference conversations::ones_own_messages_are_read conversations::a_sync_tells_only_what_the_client_lacks conversations::a_sync_has_pages conversations::the_newest_conversation_is_the_first",
    ),
    line(
        "7",
        "/user/token: master kicks (12), banned user 200 with status 19",
        Same,
        "users::a_master_token_kicks_its_device users::the_token_of_a_banned_user_is_refused_with_200",
    ),
    line(
        "8",
        "/user/onlinestatus: one entry per connection, an object for no uid",
        Same,
        "users::who_is_online_is_told_by_connection",
    ),
    line("9", "/route formats", Same, "node::addresses_have_the_formats_of_the_sdks"),
    line("10", "Every node answers every P0 route identically", Same, ANY_NODE),
    line(
        "11",
        "Flags reset when not given; reasons 3, 4, 13, 19, 24, 25 seen by a client",
        Same,
        "channels::a_write_without_a_flag_resets_it channels::each_reason_code_is_seen_by_a_client",
    ),
    line(
        "12",
        "Unknown path 404 in text, OPTIONS 204, CORS everywhere",
        Same,
        "node::what_is_not_served_is_404_in_text node::cors_and_preflight",
    ),
    line(
        "13",
        "Manager: login, permissions, console pages",
        Missing("login and permissions are there, but not the routes of the reference's console"),
        "",
    ),
    line("14", "/health, /healthz, /readyz, /metrics", Same, "node::probes_and_metrics"),
];

/// Defects of the reference that its HTTP API shows (section 19).
pub const DEFECTS: &[Line] = &[
    line(
        "1",
        "managerToken breaks node-to-node calls, preflight and probes",
        Better("1"),
        "node::the_manager_token_guards_all_but_probes_and_preflight",
    ),
    line(
        "2",
        "/message/send cannot tell a refusal or the seq",
        Better("2"),
        "messages::send_tells_what_became_of_a_message messages::ban_and_disband_stop_a_back_end_too",
    ),
    line(
        "3",
        "/message finds the wrong message, or none",
        Better("3"),
        "messages::one_message_is_looked_up_in_its_channel",
    ),
    line(
        "4",
        "max_message_seq, last_message answer 400 for unused channels",
        Better("4"),
        "messages::a_channel_that_was_never_used_is_empty_and_stays_so",
    ),
    line("5", "messagesync with limit 0", Better("5"), "messages::a_limit_of_zero_is_a_hundred"),
    line(
        "6",
        "Reads create channel configuration",
        Better("6"),
        "messages::a_channel_that_was_never_used_is_empty_and_stays_so",
    ),
    line("7", "clearUnread, setUnread, delete use the local replica", Better("7"), ANY_NODE),
    line(
        "8",
        "setUnread cannot raise, underflows",
        Better("8"),
        "conversations::unread_is_set_exactly conversations::unread_of_an_empty_channel_stays_zero",
    ),
    line(
        "9",
        "null instead of []",
        Better("9"),
        "users::who_is_online_is_told_by_connection users::system_accounts_pass_every_rule channels::the_allow_list_is_read_as_objects",
    ),
    line(
        "10",
        "Re-adding a subscriber marks everything read",
        Better("10"),
        "channels::a_newcomer_has_nothing_unread_and_an_old_member_keeps_what_they_have",
    ),
    line(
        "11",
        "Receivers of temporary commands live in memory",
        Better("11"),
        "messages::a_list_of_subscribers_gets_a_command",
    ),
    line(
        "12",
        "Last hand-out of /message/sync lost on leader change",
        Better("12"),
        "core/tests/core/groups.rs::commands_have_their_own_log_and_wait_for_who_is_away",
    ),
    line(
        "13",
        "channel/delete keeps members and messages",
        Same,
        "channels::a_deleted_channel_refuses_until_it_is_made_again",
    ),
    line(
        "14",
        "A call could end the process",
        Better("14"),
        "node::addresses_have_the_formats_of_the_sdks node::figures_of_connections_and_of_the_node",
    ),
    line("15", "onlinestatus of an empty array answers an object", Same, "users::who_is_online_is_told_by_connection"),
    line(
        "16",
        "The login of the manager protected too little",
        Better(""),
        "tests/e2e/console/access.rs::sessions_have_the_rights_of_their_account_and_end",
    ),
    line(
        "17",
        "Figures of the server were shown without a login",
        Better(""),
        "tests/e2e/console/access.rs::sessions_have_the_rights_of_their_account_and_end",
    ),
    line(
        "18",
        "Device tokens were shown",
        Better(""),
        "tests/e2e/console/routes.rs::one_node_lists_and_finds_everything_and_tells_no_token",
    ),
    line(
        "19",
        "Two people could have two chats instead of one",
        Better("19"),
        "core/base/src/ids/channel.rs::compose_is_symmetric_and_splits_back",
    ),
    line(
        "20",
        "Session of a stream message registered on one node only",
        Better("20"),
        "events::a_stream_has_a_session_wherever_its_events_go",
    ),
    line("21", "systemuids_add answers 400 after a stored change", Better("21"), ANY_NODE),
    line(
        "22",
        "/message/sync cut by its limit skips messages",
        Better("22"),
        "messages::a_cut_hand_out_loses_no_command",
    ),
    line(
        "23",
        "The first message of a range loses its header bits",
        Better("23"),
        "messages::a_message_object_has_the_members_of_the_reference",
    ),
    line(
        "24",
        "Downward windows from an unclamped start",
        Better("24"),
        "messages::a_start_above_the_newest_is_the_newest",
    ),
    line(
        "25",
        "Reads show entries that are not committed",
        Better("25"),
        "sim/check/src/oracle/durable.rs sim/check/src/oracle/window.rs",
    ),
    line("26", "A failing node fails conversation/sync", Better("26"), ANY_NODE),
    line(
        "27",
        "Former members could go on reading a group",
        Better("27"),
        "channels::all_members_are_removed mutant:FormerMembersRead",
    ),
];
