//! Tests users who have more conversations than fit into one response, or than the server reads from disk in one page.
//! Some tests do the same with *commands*, which are messages with the `SYNC_ONCE` flag. A command sync returns a
//! command again and again until the user acknowledges it.

use crate::support::{Node, SECOND, START_WALL_MS, config};
use std::collections::BTreeSet;
use wukong_core::api::{
    ApiRequest, ApiResponse, ChangeList, ChangeSystemUids, CommandAck, CommandPage, CommandSync, Conversation,
    ConversationChannels, ConversationSync, CursorMove, ListChange, MoveCursor, SendRequest, SystemUids,
};
use wukong_core::error::Refusal;
use wukong_core::ids::{CallId, ChannelKey};
use wukong_core::page_sizes::PageSizes;
use wukong_core::store::lists::ListKind;
use wukong_core::{Input, ShardConfig, limits};
use wukong_proto::{Flags, ReasonCode};

const GROUP: u8 = 2;

/// Returns the id of group `i`. A group with a higher `i` has a smaller id, so it comes earlier when the server scans a
/// user's rows.
fn group_id(i: usize) -> String {
    format!("g{:02}", 99 - i)
}

/// Returns a config with at most `conversations_max` conversations per response and `rows` rows per disk read.
fn small_page_config(shards: u8, conversations_max: u32, rows: u32) -> ShardConfig {
    ShardConfig { conversations_max, page_sizes: PageSizes { rows, ..PageSizes::default() }, ..config(shards) }
}

fn add_bob_to_group(n: &mut Node, group: &str) {
    let (channel, change) = (ChannelKey { id: group.into(), kind: GROUP }, ListChange::Add(vec!["bob".into()]));
    assert_eq!(n.call(ChangeList { channel, list: ListKind::Members, change }), ApiResponse::Done);
}

fn send(n: &mut Node, group: &str, template: SendRequest) {
    let request =
        SendRequest { channel_id: group.into(), channel_type: GROUP, payload: "x".into(), wait: true, ..template };
    let ApiResponse::Sent(sent) = n.call(ApiRequest::Send(request.into())) else { panic!("expected a Sent response") };
    assert_eq!(sent.reason, ReasonCode::SUCCESS);
    // Message ids are time-based, so advance the clock to order them.
    n.advance(SECOND / 100);
}

/// Starts a node on which Bob is a member of `count` groups. Each group has one message, and group 0 has the oldest.
fn node_with_groups(config: ShardConfig, count: usize) -> Node {
    let mut n = Node::new(config);
    (0..count).for_each(|i| add_bob_to_group(&mut n, &group_id(i)));
    (0..count).for_each(|i| send(&mut n, &group_id(i), SendRequest::default()));
    n
}

fn sync_conversations(n: &mut Node, query: ConversationSync) -> Vec<Conversation> {
    match n.call(ConversationSync { uid: "bob".into(), ..query }) {
        ApiResponse::Conversations(list) => list,
        other => panic!("{other:?}"),
    }
}

fn default_query() -> ConversationSync {
    ConversationSync { msg_count: 2, ..ConversationSync::default() }
}

fn channel_ids(list: &[Conversation]) -> Vec<String> {
    list.iter().map(|c| c.channel_id.to_string()).collect()
}

fn conversation_channels(n: &mut Node) -> Vec<String> {
    match n.call(ConversationChannels { uid: "bob".into() }) {
        ApiResponse::Channels(list) => list.iter().map(|c| c.id.to_string()).collect(),
        other => panic!("{other:?}"),
    }
}

fn sync_commands(n: &mut Node, limit: u32) -> Vec<(String, u64)> {
    match n.call(CommandSync { uid: "bob".into(), limit, device: None }) {
        ApiResponse::Commands(CommandPage { commands: list, .. }) => {
            list.into_iter().map(|(c, r)| (c.id.to_string(), r.seq)).collect()
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn sync_returns_newest_conversations_up_to_limit() {
    for (shards, page_rows) in [(1, 2), (2, 3), (2, 5), (1, 100)] {
        let mut n = node_with_groups(small_page_config(shards, 4, page_rows), 11);
        let expected: Vec<String> = (7..11).rev().map(group_id).collect();
        assert_eq!(
            channel_ids(&sync_conversations(&mut n, default_query())),
            expected,
            "{shards} shards, pages of {page_rows}"
        );
        assert_eq!(BTreeSet::from_iter(conversation_channels(&mut n)), BTreeSet::from_iter(expected));
        // A new message brings an old conversation back to the top.
        send(&mut n, &group_id(0), SendRequest::default());
        assert_eq!(channel_ids(&sync_conversations(&mut n, default_query()))[..2], [group_id(0), group_id(10)]);
    }
}

#[test]
fn pagination_covers_all_conversations() {
    for (shards, page_rows) in [(1, 2), (2, 3), (1, 100)] {
        let mut n = node_with_groups(small_page_config(shards, 4, page_rows), 11);
        let mut all = Vec::new();
        for page in 1..=4 {
            all.extend(channel_ids(&sync_conversations(
                &mut n,
                ConversationSync { page, page_size: 3, ..default_query() },
            )));
        }
        assert_eq!(all, (0..11).rev().map(group_id).collect::<Vec<_>>());
        for page in [5, 6, 50_000, i64::MAX] {
            assert_eq!(sync_conversations(&mut n, ConversationSync { page, page_size: 3, ..default_query() }), []);
        }
    }
}

#[test]
fn filtered_conversations_do_not_count_toward_limit() {
    let mut n = node_with_groups(small_page_config(2, 4, 3), 11);
    // Delete Bob's conversation for group 9. Then send two messages to group 8 and one to group 2, and let these three
    // expire.
    let delete = ApiRequest::MoveCursor(MoveCursor {
        uid: "bob".into(),
        channel_id: group_id(9).as_str().into(),
        channel_type: GROUP,
        to: CursorMove::Delete,
    });
    assert_eq!(n.call(delete), ApiResponse::Done);
    let expiring = SendRequest { expire: 1, ..SendRequest::default() };
    send(&mut n, &group_id(8), expiring.clone());
    send(&mut n, &group_id(8), expiring.clone());
    send(&mut n, &group_id(2), expiring);
    n.advance(3 * SECOND);
    // The sync reads past the two expired messages of group 8, whatever `msg_count` is. It finds the group's only
    // unexpired message, which determines the group's position in the list.
    let expected = [10, 8, 7, 6].map(group_id);
    assert_eq!(channel_ids(&sync_conversations(&mut n, default_query())), expected);
    let larger_query = ConversationSync { msg_count: 3, ..default_query() };
    assert_eq!(channel_ids(&sync_conversations(&mut n, larger_query)), expected);
    // `last_seqs` says that the client already has all messages of groups 10 and 7. `only_unread` omits these,
    // so two others fit into the response.
    let last_seqs = vec![(group_id(10).as_str().into(), GROUP, 1), (group_id(7).as_str().into(), GROUP, 1)];
    assert_eq!(
        channel_ids(&sync_conversations(&mut n, ConversationSync { last_seqs, only_unread: true, ..default_query() })),
        [8, 6, 5, 4].map(group_id)
    );
    let unread = ConversationSync { only_unread: true, ..default_query() };
    assert_eq!(channel_ids(&sync_conversations(&mut n, unread.clone())), expected);
    let mark_read = ApiRequest::MoveCursor(MoveCursor {
        uid: "bob".into(),
        channel_id: group_id(7).as_str().into(),
        channel_type: GROUP,
        to: CursorMove::Clear,
    });
    assert_eq!(n.call(mark_read), ApiResponse::Done);
    assert_eq!(channel_ids(&sync_conversations(&mut n, unread)), [10, 8, 6, 5].map(group_id));
}

#[test]
fn message_ids_order_conversations_when_clock_jumps_back() {
    let mut n = node_with_groups(small_page_config(1, 2, 2), 4);
    n.now.wall.0 = START_WALL_MS - 3_600_000;
    send(&mut n, &group_id(1), SendRequest::default());
    assert_eq!(channel_ids(&sync_conversations(&mut n, default_query())), [1, 3].map(group_id));
}

#[test]
fn first_message_after_idle_period_sorts_as_newest() {
    // Each shard still has unused message ids that it reserved before the idle period.
    let mut n = node_with_groups(small_page_config(4, 4, 3), 11);
    for i in [0, 5, 3, 8, 1] {
        n.advance(60 * SECOND);
        send(&mut n, &group_id(i), SendRequest::default());
        assert_eq!(channel_ids(&sync_conversations(&mut n, default_query()))[0], group_id(i));
    }
}

/// To *activate* a channel is to load it into memory. A *quiesced* channel is an idle one whose timers have stopped.
#[test]
fn conversation_sync_activates_no_channels() {
    let n = node_with_groups(small_page_config(1, 3, 4), 40);
    let mut n = n.crash_and_restart();
    n.idle_for_secs(80);
    let activations = |n: &Node| n.shards[0].as_ref().unwrap().view().counters().channel.channels_activated;
    let (before, loads) = (activations(&n), n.shards[0].as_ref().unwrap().view().counters().store.loads);
    assert_eq!(channel_ids(&sync_conversations(&mut n, default_query())), [39, 38, 37].map(group_id));
    assert_eq!(activations(&n), before, "quiesced channels must be read without activation");
    // Each page lists four of Bob's 40 channels, and these channels are read together. The number of loads (disk reads)
    // therefore grows with the number of pages, not with the number of channels.
    let loads = n.shards[0].as_ref().unwrap().view().counters().store.loads - loads;
    assert!(loads <= 4 * 10 + 4, "{loads} loads for ten pages");
}

#[test]
fn unreadable_channel_fails_conversation_sync() {
    let mut n = node_with_groups(small_page_config(1, 3, 2), 6).crash_and_restart();
    n.idle_for_secs(80);
    let old = ChannelKey { id: group_id(0).as_str().into(), kind: GROUP };
    let slot = wukong_core::ids::slot_of(&old.id, n.config.slots);
    n.unreadable_prefix = Some((wukong_core::store::Family::Raft, wukong_core::store::keys::head(slot, &old).to_vec()));
    let response = n.call(ConversationSync { uid: "bob".into(), ..default_query() });
    assert!(matches!(response, ApiResponse::Refused(_)), "{response:?}");
}

#[test]
fn command_sync_returns_oldest_first_across_channels() {
    for (shards, page_rows) in [(1, 2), (2, 3), (2, 100)] {
        let mut n = Node::new(small_page_config(shards, 4, page_rows));
        (0..11).for_each(|i| add_bob_to_group(&mut n, &group_id(i)));
        let command = SendRequest { flags: Flags::SYNC_ONCE, ..SendRequest::default() };
        // Group 0 has most of the commands. They must not be returned ahead of older commands of the other groups.
        for i in [0, 10, 0, 0, 5, 0, 1, 0] {
            send(&mut n, &group_id(i), command.clone());
        }
        let all = [(0, 1), (10, 1), (0, 2), (0, 3), (5, 1), (0, 4), (1, 1), (0, 5)];
        let expected_commands = |items: &[(usize, u64)]| {
            items.iter().map(|(i, s)| (format!("{}____cmd", group_id(*i)), *s)).collect::<Vec<_>>()
        };
        assert_eq!(sync_commands(&mut n, 0), expected_commands(&all), "{shards} shards, pages of {page_rows}");
        for chunk in all.chunks(3) {
            assert_eq!(
                sync_commands(&mut n, 3),
                expected_commands(chunk),
                "commands must be returned until they are acknowledged"
            );
            assert_eq!(sync_commands(&mut n, 3), expected_commands(chunk));
            assert_eq!(n.call(CommandAck { uid: "bob".into(), device: None }), ApiResponse::Done);
        }
        assert_eq!(sync_commands(&mut n, 0), []);
    }
}

fn command_seqs(n: &mut Node, limit: u32) -> Vec<u64> {
    sync_commands(n, limit).into_iter().map(|(_, seq)| seq).collect()
}

/// Returns a node on which a later call has overtaken `request`. Bob has three unacknowledged commands when `request`
/// starts. While the disk reads of `request` are held, a later command sync completes and returns only the first
/// command. The held reads then complete.
fn node_with_overtaken_call(request: ApiRequest) -> Node {
    let mut n = Node::new(config(1));
    add_bob_to_group(&mut n, "team");
    (0..3).for_each(|_| send(&mut n, "team", SendRequest { flags: Flags::SYNC_ONCE, ..SendRequest::default() }));
    n.hold_loads = true;
    n.feed_and_run(0, Input::Call { call: CallId(7), request });
    let delayed_loads = std::mem::take(&mut n.loads);
    n.hold_loads = false;
    assert_eq!(command_seqs(&mut n, 1), [1]);

    // Advance past the deadlines of the calls that preceded `request`. The shard's call timer then fires and prunes its
    // record of each user's newest sync. The shard must still remember that `request` was overtaken. The deadline of
    // `request` itself is not reached.
    n.advance(limits::CALL_TIMEOUT.as_nanos() as u64 - SECOND / 200);
    n.loads = delayed_loads;
    n.run_until_idle();
    n
}

#[test]
fn overtaken_command_sync_responds_but_records_nothing() {
    let mut n =
        node_with_overtaken_call(ApiRequest::CommandSync(CommandSync { uid: "bob".into(), limit: 0, device: None }));
    assert!(
        matches!(n.responses.pop(), Some(ApiResponse::Commands(CommandPage { commands: all, .. })) if all.len() == 3)
    );
    assert_eq!(n.call(CommandAck { uid: "bob".into(), device: None }), ApiResponse::Done);
    assert_eq!(command_seqs(&mut n, 0), [2, 3]);
}

#[test]
fn command_ack_does_not_apply_to_later_sync() {
    let mut n = node_with_overtaken_call(ApiRequest::CommandAck(CommandAck { uid: "bob".into(), device: None }));
    assert_eq!(n.responses.pop(), Some(ApiResponse::Refused(Refusal::Busy)));
    assert_eq!(command_seqs(&mut n, 0), [1, 2, 3]);
}

#[test]
fn system_uids_are_read_across_all_pages() {
    let mut n = Node::new(small_page_config(2, 4, 3));
    let uids: Vec<wukong_proto::Text> = (0..10).map(|i| format!("helper{i}").as_str().into()).collect();
    assert_eq!(n.call(ChangeSystemUids { uids: uids.clone(), add: true }), ApiResponse::Done);
    assert_eq!(n.call(SystemUids), ApiResponse::Uids(uids.clone()));
    let mut n = n.crash_and_restart();
    assert_eq!(n.call(SystemUids), ApiResponse::Uids(uids));
}

#[test]
fn older_conversation_replaces_one_that_the_user_leaves_during_the_sync() {
    let mut syncing = node_with_groups(small_page_config(1, 2, 100), 3);
    // Store the versions now, because a held load of that command would block the removal.
    sync_conversations(&mut syncing, default_query());
    syncing.idle_for_secs(72);
    syncing.hold_loads = true;
    assert_eq!(syncing.call_on_shard(0, ConversationSync { uid: "bob".into(), ..default_query() }.into()), None);
    // Remove Bob from the newest group before each load of the sync.
    while syncing.responses.is_empty() {
        let mut n = syncing.clone();
        let held = std::mem::take(&mut n.loads);
        n.hold_loads = false;
        let (channel, change) =
            (ChannelKey { id: group_id(2).into(), kind: GROUP }, ListChange::Remove(vec!["bob".into()]));
        n.feed_and_run(
            0,
            Input::Call { call: CallId(99), request: ChangeList { channel, list: ListKind::Members, change }.into() },
        );
        assert_eq!(n.responses.pop(), Some(ApiResponse::Done));
        n.loads = held;
        n.run_until_idle();
        assert!(matches!(&n.responses[..], [ApiResponse::Conversations(list)] if list.len() == 2), "{:?}", n.responses);
        assert!(syncing.complete_next_load());
        syncing.run_until_idle();
    }
}
