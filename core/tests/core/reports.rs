//! Tests reports. Alice sends to Bob, who reports her.

use crate::directory::rename;
use crate::feeds::{accept_all, node_with_feed, run_receiver};
use crate::receipts::{change_members, erase, key, message, row_count};
use crate::support::{Node, SECOND, config};
use crate::updates::{edit, recall};
use wukong_core::api::hooks::HookItem;
use wukong_core::api::retention::RowSubject;
use wukong_core::api::{
    ApiResponse, BlockUsers, ChangeList, CreateReport, ListChange, ListReports, ReportTarget, ResolveReport,
    SendRequest, SetSendBan,
};
use wukong_core::config::FeatureLevels;
use wukong_core::error::{ErrorCode, Refusal};
use wukong_core::ids::{FeedKind, SlotId, channel};
use wukong_core::store::keys::table;
use wukong_core::store::lists::ListKind;
use wukong_core::store::reports::{EVIDENCE_BYTES_MAX, REPORT_QUOTA_MS, REPORTS_PER_USER, Report, ReportId};

const TEAM: (&str, u8) = ("team", 2);
/// The direct chat as Bob addresses it.
const CHAT: (&str, u8) = ("alice", 1);

fn refused(code: ErrorCode) -> ApiResponse {
    ApiResponse::Refused(code.into())
}

fn about_message(uid: &str, (id, channel_type): (&str, u8), message_id: i64) -> CreateReport {
    let target = ReportTarget::Message { channel_id: id.into(), channel_type, message_id, floor: 0 };
    CreateReport { uid: uid.into(), target, reason: "spam".into() }
}

fn about_user(uid: &str, reported: &str) -> CreateReport {
    CreateReport { uid: uid.into(), target: ReportTarget::Account { reported_uid: reported.into() }, reason: "".into() }
}

/// Returns the reports of all slots that follow `after`, oldest first.
fn list_after(n: &mut Node, after: Option<ReportId>) -> Vec<(ReportId, Report)> {
    let slots = 0..n.config.slots;
    let mut all =
        Vec::from_iter(slots.flat_map(|slot| n.request(ListReports { slot: SlotId(slot), after, limit: 50 })));
    all.sort_by_key(|(id, _)| *id);
    all
}

fn list(n: &mut Node) -> Vec<(ReportId, Report)> {
    list_after(n, None)
}

fn send_to_bob(n: &mut Node) -> i64 {
    n.request(message("alice", ("bob", 1))).message_id
}

#[test]
fn evidence_outlives_an_edit_a_recall_and_a_crash() {
    let mut n = Node::new(config(2));
    let id = send_to_bob(&mut n);
    n.request(edit(id, 0, "threat"));
    n.request(about_message("bob", CHAT, id));
    let reports = list(&mut n);
    let [(_, report)] = &reports[..] else { panic!("expected one report: {reports:?}") };
    assert_eq!((&*report.header.reported, &*report.reason, &report.evidence[..]), ("alice", "spam", &b"threat"[..]));
    n.request(edit(id, 1, "flowers"));
    n.request(recall(id));
    n = n.crash_and_restart();
    n.idle_for_secs(2);
    assert_eq!(n.call(about_message("bob", CHAT, id)), ApiResponse::Done, "a retry must succeed");
    assert_eq!(list(&mut n), reports);
}

#[test]
fn evidence_and_reason_are_bounded() {
    let mut n = Node::new(config(1));
    let payload = vec![b'x'; EVIDENCE_BYTES_MAX + 1].into();
    let id = n.request(SendRequest { payload, ..message("alice", ("bob", 1)) }).message_id;
    let with_reason = |bytes| CreateReport { reason: "x".repeat(bytes).into(), ..about_message("bob", CHAT, id) };
    assert!(matches!(n.call(with_reason(1_025)), ApiResponse::Refused(Refusal::Invalid(_))));
    n.request(with_reason(1_024));
    let report = list(&mut n).remove(0).1;
    assert_eq!((report.evidence.len(), report.payload_bytes), (EVIDENCE_BYTES_MAX, EVIDENCE_BYTES_MAX as u64 + 1));
}

#[test]
fn only_a_reader_of_the_message_can_report_it() {
    let mut n = Node::new(config(2));
    change_members(&mut n, TEAM, ListChange::Add, &["alice", "bob"]);
    let id = n.request(message("alice", TEAM)).message_id;
    let from_system = n.request(message("", TEAM)).message_id;
    let private = send_to_bob(&mut n);
    let recalled = send_to_bob(&mut n);
    n.request(recall(recalled));
    let hidden = ReportTarget::Message { channel_id: "team".into(), channel_type: 2, message_id: id, floor: 1 };
    for (request, code) in [
        (about_message("eve", TEAM, id), ErrorCode::ChannelNotAccessible),
        (about_message("eve", CHAT, private), ErrorCode::MessageNotFound),
        (about_message("bob", TEAM, private), ErrorCode::MessageNotFound),
        (about_message("bob", CHAT, recalled), ErrorCode::MessageNotFound),
        (CreateReport { target: hidden, ..about_message("bob", TEAM, id) }, ErrorCode::MessageNotFound),
        (about_message("alice", TEAM, id), ErrorCode::NotReportable),
        (about_message("bob", TEAM, from_system), ErrorCode::NotReportable),
        (about_user("bob", "bob"), ErrorCode::NotReportable),
    ] {
        assert_eq!(n.call(request.clone()), refused(code), "{request:?}");
    }
    assert_eq!([table::REPORT, table::REPORT_QUOTA].map(|table| row_count(&n, table)), [0, 0]);

    // Bob can no longer send anywhere, and the two have blocked each other.
    n.request(ChangeList { channel: key(TEAM), list: ListKind::Denied, change: ListChange::Add(vec!["bob".into()]) });
    n.request(SetSendBan { channel: channel::person_key(&"bob".into()), send_ban: true, expected_version: None });
    n.request(BlockUsers { uid: "alice".into(), uids: vec!["bob".into()] });
    n.request(BlockUsers { uid: "bob".into(), uids: vec!["alice".into()] });
    for request in [about_message("bob", TEAM, id), about_message("bob", CHAT, private), about_user("bob", "alice")] {
        assert_eq!(n.call(request), ApiResponse::Done);
    }
    assert_eq!(list(&mut n).len(), 3);
}

#[test]
fn directory_rejects_a_report_about_an_unknown_user() {
    let mut config = config(2);
    config.directory = true;
    let mut n = Node::new(config);
    let unknown = Refusal::CodedForUser(ErrorCode::UserNotFound, "alice".into());
    assert_eq!(n.call(about_user("bob", "alice")), ApiResponse::Refused(unknown));
    n.request(rename("alice", "Alice"));
    assert_eq!(n.call(about_user("bob", "alice")), ApiResponse::Done);
}

#[test]
fn report_counts_until_it_is_resolved_and_a_day_old() {
    let mut n = Node::new(config(1));
    (0..REPORTS_PER_USER).for_each(|i| n.request(about_user("eve", &format!("u{i}"))));
    let ids = Vec::from_iter(list(&mut n).into_iter().map(|(id, _)| id));
    n.request(ResolveReport { id: ids[0] });
    n.request(about_user("eve", "u0"));
    assert_eq!(list(&mut n).len(), REPORTS_PER_USER - 1, "a retry must not open the report again");
    assert_eq!(n.call(about_user("eve", "new")), refused(ErrorCode::TooManyReports));
    assert_eq!(n.call(about_user("bob", "eve")), ApiResponse::Done);

    n.advance(REPORT_QUOTA_MS / 1_000 * SECOND);
    n.idle_for_secs(2);
    assert_eq!(n.call(about_user("eve", "u0")), ApiResponse::Done);
    assert_eq!(n.call(about_user("eve", "new")), refused(ErrorCode::TooManyReports));
    assert_eq!(list(&mut n).len(), REPORTS_PER_USER + 1);
    erase(&mut n, &RowSubject::User("u1".into()));
    assert_eq!(n.call(about_user("eve", "new")), ApiResponse::Done, "an erased report cannot be resolved");
}

#[test]
fn concurrent_reports_are_deduplicated_and_limited() {
    let mut n = Node::new(config(1));
    (1..REPORTS_PER_USER).for_each(|i| n.request(about_user("eve", &format!("u{i}"))));
    n.hold_writes = true;
    for reported in ["ann", "ann", "bob"] {
        assert_eq!(n.call_on_shard(0, about_user("eve", reported).into()), None, "a response must wait for the disk");
    }
    n.release_writes();
    let responses = std::mem::take(&mut n.responses);
    assert_eq!(responses, [ApiResponse::Done, ApiResponse::Done, refused(ErrorCode::TooManyReports)]);
    assert_eq!(list(&mut n).len(), REPORTS_PER_USER);
}

#[test]
fn cursor_orders_the_reports_of_one_millisecond() {
    let mut n = Node::new(config(2));
    (0..12).for_each(|i| n.request(about_user(&format!("u{}", i / 2), &format!("v{i}"))));
    let all = list(&mut n);
    let is_tie = |pair: &[(ReportId, Report)]| pair[0].0.created_ms == pair[1].0.created_ms;
    assert!(all.windows(2).any(|pair| is_tie(pair) && pair[0].0.slot != pair[1].0.slot), "{all:?}");
    for (position, (id, _)) in all.iter().enumerate() {
        assert_eq!(list_after(&mut n, Some(*id)), all[position + 1..]);
    }
}

#[test]
fn webhook_gets_each_report_despite_a_crash_and_its_resolution() {
    let mut n = node_with_feed(FeedKind::Reports);
    n.request(about_user("bob", "alice"));
    let mut reports = list(&mut n);
    n.request(ResolveReport { id: reports[0].0 });
    n = n.crash_and_restart();
    let mut items = run_receiver(&mut n, 3, accept_all);
    let id = send_to_bob(&mut n);
    (0..2).for_each(|_| n.request(about_message("bob", CHAT, id)));
    reports.extend(list(&mut n));
    items.extend(run_receiver(&mut n, 3, accept_all));
    let events = Vec::from_iter(items.into_iter().map(|item| match item {
        HookItem::Report(event) => (event.id, event.header),
        other => panic!("unexpected item: {other:?}"),
    }));
    assert_eq!(reports.len(), 2);
    assert_eq!(events, Vec::from_iter(reports.into_iter().map(|(id, report)| (id, report.header))));
}

#[test]
fn erasure_of_either_user_or_of_the_channel_removes_the_report() {
    let of_user = |uid: &str| RowSubject::User(uid.into());
    for subject in [of_user("alice"), of_user("bob"), RowSubject::Channel(key(TEAM))] {
        let mut n = Node::new(config(2));
        change_members(&mut n, TEAM, ListChange::Add, &["alice", "bob"]);
        let id = n.request(message("alice", TEAM)).message_id;
        n.request(about_message("bob", TEAM, id));
        n.request(about_user("cat", "dan"));
        assert_eq!(erase(&mut n, &subject), 1, "{subject:?}");
        let reporters = Vec::from_iter(list(&mut n).into_iter().map(|(_, report)| report.header.reporter.to_string()));
        assert_eq!(reporters, ["cat"], "{subject:?}");
    }
}

#[test]
fn deleted_account_takes_only_its_own_reports_with_it() {
    let mut n = Node::new(config(2));
    let id = n.request(message("alice", ("bob", 1))).message_id;
    n.request(about_message("bob", ("alice", 1), id));
    n.request(about_user("cat", "alice"));
    n.request(about_user("alice", "dan"));
    n.request(rename("alice", "Alice"));
    erase(&mut n, &RowSubject::DeletedAccount("alice".into()));
    let mut reporters = Vec::from_iter(list(&mut n).into_iter().map(|(_, report)| report.header.reporter.to_string()));
    reporters.sort();
    assert_eq!(reporters, ["bob", "cat"]);
    assert_eq!(row_count(&n, table::USER_PROFILE), 0);
    assert_eq!(erase(&mut n, &RowSubject::User("alice".into())), 2, "the operator's erasure removes the others");
    assert_eq!(list(&mut n), []);
}

#[test]
fn reports_need_feature_level_2() {
    let mut config = config(1);
    config.levels = FeatureLevels { supported: 2, stored: 1, initial: 1 };
    let too_low = ApiResponse::Refused(Refusal::FeatureLevelTooLow { required: 2, active: 1 });
    assert_eq!(Node::new(config).call(about_user("bob", "alice")), too_low);
}
