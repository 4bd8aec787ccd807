//! Feeds at sizes and over times that simulated worlds do not reach: a day's outage, hundreds of indigestible messages, large groups.

use crate::support::{Node, SECOND, config, connect_frame_of, transient_send};
use wukong_core::api::hooks::{Asked, HookAnswer, HookReport, HookRequest, Item};
use wukong_core::api::{ApiAnswer, ApiRequest, ListChange, SendRequest};
use wukong_core::config::{FeedConfig, HookConfig};
use wukong_core::ids::{ChannelKey, FeedKind, LetterId, Receiver, ShardId, SlotId};
use wukong_core::store::Family;
use wukong_core::store::hooks::{Cause, DeadLetter};
use wukong_core::store::lists::List;
use wukong_core::{Input, ShardConfig, limits};
use wukong_proto::{ReasonCode, Text};

const SLOTS: u16 = 2;

fn node(kind: FeedKind) -> Node {
    let hooks = HookConfig { feeds: vec![FeedConfig::new(Receiver::WEBHOOK, kind)], ..HookConfig::default() };
    Node::new(ShardConfig { hooks, slots: SLOTS, ..config(2) })
}

fn write(n: &mut Node, group: &str, text: &'static str) {
    let (channel_id, payload) = (group.into(), text.into());
    let send = SendRequest { channel_id, channel_type: 2, payload, wait: true, ..SendRequest::default() };
    assert!(matches!(n.call(ApiRequest::Send(send.into())), ApiAnswer::Sent(s) if s.reason == ReasonCode::SUCCESS));
}

fn text(item: &Item) -> &[u8] {
    if let Item::Stored { record, .. } | Item::Offline { record, .. } = item { &record.payload } else { b"" }
}

fn well(_: &[Item]) -> HookAnswer {
    HookAnswer::Accepted
}

fn erring(_: &[Item]) -> HookAnswer {
    HookAnswer::Failed("500".into())
}

fn choosy(items: &[Item]) -> HookAnswer {
    if items.iter().any(|item| text(item) == b"bad") { erring(items) } else { well(items) }
}

/// A receiver answers for so long. Returns what it accepted.
fn serve(n: &mut Node, seconds: u64, receiver: fn(&[Item]) -> HookAnswer) -> Vec<Item> {
    let mut accepted = Vec::new();
    for _ in 0..seconds * 20 {
        while let Some((shard, id, call)) = n.hook_calls.pop_front() {
            let Asked::Tell { items, .. } = call.what else { panic!("nobody is asked") };
            // No two answers come in the same instant.
            n.now.mono.0 += 1_000;
            let answer = receiver(&items);
            accepted.extend(items.into_iter().filter(|_| answer == HookAnswer::Accepted));
            n.input(shard, Input::HookAnswered { id, answer });
        }
        n.pass(SECOND / 20);
    }
    accepted
}

fn report(n: &mut Node, request: HookRequest) -> HookReport {
    let ApiAnswer::Hooks(report) = n.call(ApiRequest::Hooks(request)) else { panic!("no report") };
    *report
}

fn letters(n: &mut Node) -> Vec<(LetterId, DeadLetter)> {
    let of = |slot| match report(n, HookRequest::Letters { slot: SlotId(slot), after: None }) {
        HookReport::Letters(letters) => letters,
        other => panic!("{other:?}"),
    };
    (0..SLOTS).flat_map(of).collect()
}

fn lost(n: &mut Node) -> u64 {
    let of = |shard| match report(n, HookRequest::State { shard: ShardId(shard) }) {
        HookReport::State { feeds, .. } => feeds[0].counts.lost,
        other => panic!("{other:?}"),
    };
    (0..2).map(of).sum()
}

#[test]
fn an_outage_makes_dead_letters_only_after_a_day_and_they_can_be_tried_again() {
    let mut n = node(FeedKind::Stored);
    (0..30).for_each(|i| write(&mut n, &format!("g{}", i % 10), "x"));
    serve(&mut n, 120, erring);
    n.pass(23 * 3_600 * SECOND);
    serve(&mut n, 60, erring);
    assert_eq!(letters(&mut n), []);
    n.pass(3_600 * SECOND);
    serve(&mut n, 60, erring);
    let mut n = n.crash();
    assert_eq!(serve(&mut n, 2, well), []);
    for (id, letter) in letters(&mut n) {
        assert_eq!(letter.cause, Cause::Horizon);
        assert_eq!(n.call(ApiRequest::Hooks(HookRequest::Retry(id))), ApiAnswer::Done);
    }
    assert_eq!(serve(&mut n, 2, well).len(), 30);
    assert_eq!(letters(&mut n), []);
}

#[test]
fn a_server_that_was_off_for_days_waits_for_its_receiver_to_start() {
    let mut n = node(FeedKind::Stored);
    write(&mut n, "g", "x");
    serve(&mut n, 2, erring);
    n.now.wall.0 += 3 * 86_400_000;
    let mut n = n.crash();
    serve(&mut n, 60, erring);
    assert_eq!(serve(&mut n, 12, well).len(), 1);
}

#[test]
fn hundreds_of_indigestible_messages_keep_no_other_waiting_for_more_than_a_pause() {
    let mut n = node(FeedKind::Stored);
    let groups: Vec<String> = (0..300).map(|i| n.uid_on(0, &format!("g{i}-"))).collect();
    groups.iter().for_each(|group| write(&mut n, group, "bad"));
    assert_eq!(serve(&mut n, 30, choosy), []);
    let other = n.uid_on(0, "other");
    write(&mut n, &other, "good");
    assert_eq!(serve(&mut n, 12, choosy).len(), 1);
}

#[test]
fn what_another_shard_gets_through_shows_that_a_message_is_to_blame() {
    let mut n = node(FeedKind::Stored);
    let (here, there) = (n.uid_on(0, "a"), n.uid_on(1, "b"));
    ["before", "bad", "after"].into_iter().for_each(|text| write(&mut n, &here, text));
    assert_eq!(serve(&mut n, 120, choosy).iter().map(text).collect::<Vec<_>>(), [b"before"]);
    let mut told = Vec::new();
    for _ in 0..limits::HOOK_STRIKES {
        write(&mut n, &there, "good");
        told.extend(serve(&mut n, 12, choosy));
    }
    assert_eq!(told.iter().filter(|item| text(item) == b"after").count(), 1);
    let [(id, _)] = letters(&mut n)[..] else { panic!("not one letter") };
    let HookReport::Letter(letter, items) = report(&mut n, HookRequest::Letter(id)) else { panic!("not shown") };
    assert_eq!((letter.cause, items.iter().map(text).collect::<Vec<_>>()), (Cause::Rejected, vec![&b"bad"[..]]));
}

#[test]
fn a_message_that_is_damaged_on_disk_does_not_stop_its_channel() {
    let mut n = node(FeedKind::Stored);
    let group = n.uid_on(0, "g");
    ["1", "2", "3"].into_iter().for_each(|text| write(&mut n, &group, text));
    serve(&mut n, 20, erring);
    let mut batch = wukong_core::store::WriteBatch::new();
    batch.put(Family::Log, &wukong_core::store::keys::log(SlotId(0), wukong_core::ids::ChannelNo(1), 2), b"junk");
    n.disk.write(&batch);
    let mut n = n.crash();
    assert_eq!(serve(&mut n, 10, well).iter().map(text).collect::<Vec<_>>(), [b"1", b"3"]);
    assert_eq!(
        letters(&mut n).iter().map(|(_, l)| (l.cause, l.debt.owed)).collect::<Vec<_>>(),
        [(Cause::Unreadable, 2)]
    );
}

#[test]
fn everybody_in_a_large_group_is_named_once_also_over_a_crash() {
    let mut n = node(FeedKind::Offline);
    let mut members: Vec<Text> = (0..10_000).map(|i| format!("u{i}").into()).collect();
    let (channel, change) = (ChannelKey { id: "g".into(), kind: 2 }, ListChange::Add(members.clone()));
    assert_eq!(n.call(ApiRequest::ChangeList { channel, list: List::Members, change }), ApiAnswer::Done);
    write(&mut n, "g", "x");
    n.pass(SECOND / 10);
    let mut named = Vec::new();
    for item in serve(&mut n.crash(), 2, well) {
        let Item::Offline { to, .. } = item else { panic!("{item:?}") };
        assert!(to.len() <= limits::ABSENT_MAX);
        named.extend(to.into_iter().map(|absent| absent.uid));
    }
    named.sort();
    members.sort();
    assert!(named == members, "{} were named", named.len());
}

#[test]
fn what_is_not_stored_is_tried_for_a_minute_and_then_counted() {
    let mut n = node(FeedKind::Offline);
    n.connected(0, 1, "ann");
    for (outage, told) in [(45, 1), (61, 0)] {
        n.bytes(1, &transient_send("bob", "t"));
        serve(&mut n, outage, erring);
        assert_eq!((serve(&mut n, 12, well).len() as u64, lost(&mut n)), (told, 1 - told));
    }
}

#[test]
fn a_phone_that_comes_and_goes_through_an_outage_hides_no_other_device() {
    let mut n = node(FeedKind::Status);
    n.open(0, 1);
    n.bytes(1, &connect_frame_of(2, "ann", "pc", ""));
    for conn in 2..600 {
        n.open(0, conn);
        n.bytes(conn, &connect_frame_of(0, "ann", "phone", ""));
        n.close(conn);
    }
    serve(&mut n, 2, erring);
    let line = |item| if let Item::Status { line, .. } = item { line } else { panic!("no line") };
    let lines: Vec<_> = serve(&mut n, 12, well).into_iter().map(line).collect();
    let last = |flag| lines.iter().rfind(|line| line.device_flag == flag).map(|line| line.of_flag);
    assert_eq!((lines.len(), last(0), last(2)), (limits::STATUS_LINES_MAX, Some(0), Some(1)));
    assert!(lost(&mut n) > 0);
}

#[test]
fn an_old_online_line_that_is_tried_again_leaves_nobody_online() {
    let mut n = node(FeedKind::Status);
    n.connected(0, 1, "ann");
    n.connected(0, 2, "bob");
    let mut hooks = n.config.hooks.clone();
    hooks.feeds[0].horizon = core::time::Duration::from_secs(1);
    (0..2).for_each(|shard| n.input(shard, Input::Hooks(hooks.clone().into())));
    serve(&mut n, 10, erring);
    n.close(1);
    assert_eq!(serve(&mut n, 2, well).len(), 1);
    for (id, _) in letters(&mut n) {
        assert_eq!(n.call(ApiRequest::Hooks(HookRequest::Retry(id))), ApiAnswer::Done);
    }
    assert!(matches!(&serve(&mut n, 2, well)[..], [Item::Status { uid, line }] if *uid == "bob" && line.online));
}

#[test]
fn a_receiver_that_died_in_a_call_has_nothing_more_read_for_it() {
    let mut n = node(FeedKind::Stored);
    let groups: Vec<String> = (0..300).map(|i| n.uid_on(0, &format!("g{i}-"))).collect();
    write(&mut n, &groups[0], "x");
    serve(&mut n, 1, erring);
    groups.iter().for_each(|group| write(&mut n, group, "x"));
    let away: fn(&[Item]) -> HookAnswer = |_| HookAnswer::Unavailable("no connection".into());
    serve(&mut n, 30, away);
    n.ranges.clear();
    serve(&mut n, 60, away);
    let read: std::collections::BTreeSet<_> = n.ranges.iter().filter(|(family, ..)| *family == Family::Log).collect();
    assert_eq!(read.len(), 1, "only the suspect");
}

#[test]
fn what_is_not_stored_does_not_starve_what_is() {
    let mut n = node(FeedKind::Offline);
    n.connected(0, 1, "ann");
    (0..400).for_each(|_| n.bytes(1, &transient_send("bob", "t")));
    n.send(1, "bob", "1", "stored");
    assert!(serve(&mut n, 2, well).iter().position(|item| text(item) == b"stored").is_some_and(|at| at < 100));
}

/// The calls for these messages, which gather in one round: when each began in ms, and how many it had.
fn calls_for(groups: impl Iterator<Item = String>) -> Vec<(u64, usize)> {
    let feeds = vec![FeedConfig { calls: 4, ..FeedConfig::new(Receiver::WEBHOOK, FeedKind::Stored) }];
    let hooks = HookConfig { feeds, ..HookConfig::default() };
    let mut n = Node::new(ShardConfig { hooks, slots: 1, ..config(1) });
    write(&mut n, "early", "begins a round");
    groups.for_each(|group| write(&mut n, &group, "x"));
    let mut calls = Vec::new();
    for ms in 0..1_000 {
        while let Some((shard, id, call)) = n.hook_calls.pop_front() {
            let Asked::Tell { items, .. } = call.what else { panic!("nobody is asked") };
            calls.push((ms, items.len()));
            n.input(shard, Input::HookAnswered { id, answer: HookAnswer::Accepted });
        }
        n.pass(SECOND / 1_000);
    }
    calls.split_off(1)
}

#[test]
fn the_rest_of_a_channel_that_a_full_call_cut_makes_no_call_of_its_own() {
    let calls = calls_for((0..7 * 17).map(|i| format!("g{}", i % 7)));
    assert_eq!(calls.iter().map(|(_, size)| *size).collect::<Vec<_>>(), [100, 19]);
}

#[test]
fn a_channel_with_a_backlog_does_not_wait_for_company() {
    let quiet = |name: &str| [name.to_owned()];
    let calls = calls_for(quiet("a").into_iter().chain(vec!["hot".to_owned(); 2_000]).chain(quiet("z")));
    let waits = calls.windows(2).filter(|two| two[1].0 - two[0].0 >= limits::HOOK_FILL.as_millis() as u64 / 2);
    assert!(waits.count() <= 1, "only the last call may wait: {calls:?}");
    assert_eq!(calls.iter().map(|(_, size)| size).sum::<usize>(), 2_002);
}
