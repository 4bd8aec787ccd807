//! Tests the attachments that Alice uploads for her chat with Bob.

use super::*;
use wukong_core::api::retention::{EraseRows, RowSubject};
use wukong_core::api::{ChangeList, CheckFile, CreateFile, FileState, FileTimeouts, ListChange, RemoveFile, ScanFiles};
use wukong_core::ids::channel::{person_key, stored_key};
use wukong_core::store::lists::ListKind;
use wukong_core::tables::files::{file_id, slot_of_file};
use wukong_core::tables::members::profiles::{ProfilePatch, SetUserProfile};
use wukong_proto::ReasonCode;

const TIMEOUTS: FileTimeouts = FileTimeouts { upload_ms: 10_000, unused_ms: 30_000 };
const DELETABLE: FileState = FileState::Deletable { is_final: true };

/// Returns a node that searches one message per call.
fn node() -> Node {
    let mut config = config(1);
    config.page_sizes.hook_read_bytes = 1;
    Node::new(config)
}

fn upload(random: u128) -> CreateFile {
    let content_type = "image/png".into();
    CreateFile { random, size: 10, daily_quota: 100, content_type, ..CreateFile::new(chat("alice")) }
}

fn available() -> FileState {
    FileState::Available { content_type: "image/png".into(), name: Text::EMPTY }
}

fn with_link(id: &str) -> SendRequest {
    message(&format!(r#"{{"url":"https:\/\/host\/file\/{id}"}}"#))
}

fn check(n: &mut Node, id: &Text, sweep: Option<FileTimeouts>) -> FileState {
    let mut states = (0..50).map(|_| n.request(CheckFile { id: id.clone(), sweep }));
    states.find(|state| *state != FileState::Scanning).expect("the search must end")
}

fn open(n: &mut Node, id: &Text) -> FileState {
    check(n, id, None)
}

fn sweep(n: &mut Node, id: &Text) -> FileState {
    check(n, id, Some(TIMEOUTS))
}

#[test]
fn late_sweep_keeps_the_sent_file_and_deletes_the_unsent_one() {
    let mut n = node();
    let [sent, unsent] = [1, 2].map(|random| n.request(upload(random)).0);
    assert_eq!(sweep(&mut n, &sent), FileState::Unlinked);
    send(&mut n, 5);
    n.request(with_link(&sent));
    n = n.crash_and_restart();
    n.idle_for_secs(120);
    assert_eq!([sweep(&mut n, &sent), sweep(&mut n, &unsent)], [available(), DELETABLE]);
    n.request(with_link(&unsent));
    assert_eq!(open(&mut n, &unsent), FileState::Gone, "a revocation is final");
    let candidates = n.request(ScanFiles { slot: slot_of_file(&sent).unwrap(), after: None }).ids;
    assert_eq!(candidates, std::slice::from_ref(&unsent));
    [&sent, &unsent].into_iter().for_each(|id| n.request(RemoveFile { id: id.clone() }));
    assert_eq!((row_count(&n, table::FILE), open(&mut n, &sent)), (1, available()));
}

#[test]
fn search_skips_messages_before_the_upload_and_those_already_searched() {
    let mut n = node();
    send(&mut n, 60);
    let ids = [1, 2].map(|random| n.request(upload(random)).0);
    send(&mut n, 70);
    assert_eq!(open(&mut n, &ids[0]), FileState::Unlinked);
    assert_eq!(n.request(CheckFile { id: ids[1].clone(), sweep: None }), FileState::Unlinked);
}

#[test]
fn link_ends_with_its_message_and_the_object_after_its_upload_url() {
    for is_opened in [false, true] {
        let mut n = node();
        let ids = [1, 2, 3].map(|random| n.request(upload(random)).0);
        let recalled = n.request(with_link(&ids[0])).message_id;
        n.request(with_link(&ids[1]));
        n.request(SendRequest { expire: 2, ..with_link(&ids[2]) });
        n.request(message(&format!("a reply that quotes {}", ids[0])));
        assert!(!is_opened || ids.iter().all(|id| open(&mut n, id) == available()));
        n.request(recall(recalled));
        delete(&mut n, Selection::Range { from: 2, to: 2 }, false);
        n.idle_for_secs(3);
        assert!(ids.iter().all(|id| open(&mut n, id) != available()));
        assert_eq!(sweep(&mut n, &ids[0]), FileState::Gone);
        n.idle_for_secs(15);
        assert_eq!(sweep(&mut n, &ids[0]), FileState::Deletable { is_final: false });
        n.idle_for_secs(30);
        assert_eq!([sweep(&mut n, &ids[0]), sweep(&mut n, &ids[1])], [DELETABLE, DELETABLE]);
    }
}

#[test]
fn message_of_another_user_neither_links_nor_revokes_a_file() {
    let mut n = node();
    let id = n.request(upload(1)).0;
    let foreign = n.request(SendRequest { from_uid: "bob".into(), channel_id: "alice".into(), ..with_link(&id) });
    assert_eq!(open(&mut n, &id), FileState::Unlinked);
    n.request(with_link(&id));
    n.request(UpdateMessage { locator: chat("bob"), ..recall(foreign.message_id) });
    assert_eq!(open(&mut n, &id), available());
}

#[test]
fn file_that_an_edit_adds_during_a_sweep_is_kept() {
    let mut n = node();
    let message_id = send(&mut n, 1)[0];
    let id = n.request(upload(1)).0;
    n.idle_for_secs(40);
    // The channel must be in memory, so that neither call waits for a write before it proposes.
    n.request(message("recent"));
    assert_eq!(open(&mut n, &id), FileState::Unlinked);
    n.hold_writes = true;
    start(&mut n, edit(message_id, 0, &id));
    start(&mut n, CheckFile { id: id.clone(), sweep: Some(TIMEOUTS) });
    n.release_writes();
    n.run_until_idle();
    n.responses.clear();
    assert_eq!(sweep(&mut n, &id), available());
}

#[test]
fn avatar_lives_while_the_profile_has_it() {
    let mut n = node();
    let [old, new] = [1, 2].map(|random| {
        let locator = ChannelLocator { channel_id: Text::EMPTY, ..chat("alice") };
        let id = n.request(CreateFile { locator, is_avatar: true, ..upload(random) }).0;
        let patch = ProfilePatch { avatar: Some(format!("https://host/file/{id}").into()), ..Default::default() };
        n.request(SetUserProfile { uid: "alice".into(), patch, by_backend: false });
        assert_eq!(open(&mut n, &id), available());
        id
    });
    assert_eq!(open(&mut n, &old), FileState::Unlinked);
    n.idle_for_secs(40);
    assert_eq!([sweep(&mut n, &old), sweep(&mut n, &new)], [DELETABLE, available()]);
}

#[test]
fn erasure_revokes_only_the_files_of_its_subject() {
    let direct = stored_key("alice", "bob", 1).unwrap();
    for (subjects, expected) in [
        (vec![RowSubject::User("carol".into())], available()),
        (RowSubject::of_channel(&stored_key("alice", "carol", 1).unwrap()), available()),
        (vec![RowSubject::User("alice".into())], DELETABLE),
        (RowSubject::of_channel(&direct), DELETABLE),
    ] {
        let mut config = config(1);
        config.slots = 1;
        let mut n = Node::new(config);
        let id = n.request(upload(1)).0;
        n.request(with_link(&id));
        for scan in subjects.iter().flat_map(|subject| EraseRows::all(subject, 1, false)) {
            n.request(scan);
        }
        n.idle_for_secs(40);
        assert_eq!(sweep(&mut n, &id), expected, "{subjects:?}");
    }
}

#[test]
fn upload_needs_the_right_to_send_and_quota() {
    let mut n = Node::new(config(2));
    let change = ListChange::Add(vec!["alice".into()]);
    n.request(ChangeList { channel: person_key(&"carol".into()), list: ListKind::Denied, change });
    let to = |uid: &str, size: u64| CreateFile {
        locator: ChannelLocator { channel_id: uid.into(), ..chat("alice") },
        size,
        ..upload(size.into())
    };
    assert_eq!(n.call(to("carol", 100)), ApiResponse::Refused(Refusal::Reason(ReasonCode::IN_BLACKLIST)));
    n.request(to("bob", 60));
    n = n.crash_and_restart();
    assert_eq!(n.call(to("dave", 41)), refused(ErrorCode::FileQuotaExceeded));
    n.request(to("dave", 40));
    assert_eq!(row_count(&n, table::FILE), 2);
    n.advance(25 * 3_600 * crate::support::SECOND);
    n.idle_for_secs(5);
    n.request(to("bob", 100));
}

#[test]
fn unsent_link_commits_only_a_long_search() {
    let mut n = Node::new(config(1));
    let id = n.request(upload(1)).0;
    for (bytes, rows) in [(10, 0), (10_000, 0), (10_001, 1)] {
        n.request(SendRequest { payload: vec![b'x'; bytes].into(), ..message(&format!("m{bytes}")) });
        assert_eq!(open(&mut n, &id), FileState::Unlinked);
        assert_eq!(row_count(&n, table::FILE_SCAN), rows);
    }
    n.request(with_link(&id));
    assert_eq!(open(&mut n, &id), available());
}

#[test]
fn repeated_link_counts_once_toward_the_limit_of_a_message() {
    let mut n = node();
    let [first, last] = [1, 2].map(|random| n.request(upload(random)).0);
    n.request(SendRequest { payload: format!("{} {last}", first.repeat(100)).into(), ..message("album") });
    assert_eq!([open(&mut n, &first), open(&mut n, &last)], [available(), available()]);
}

fn send_albums(n: &mut Node, ids: &[Text]) {
    for album in ids.chunks(100) {
        let payload = Vec::from_iter(album.iter().map(Text::as_str)).join(" ").into();
        n.request(SendRequest { payload, ..message(&album[0]) });
    }
}

#[test]
fn invented_ids_do_not_prolong_a_search() {
    let mut n = Node::new(config(1));
    let id = n.request(upload(0)).0;
    let slot = slot_of_file(&id).unwrap();
    send_albums(&mut n, &Vec::from_iter((1..=800).map(|random| file_id(slot, random))));
    n.request(with_link(&id));
    assert_eq!(n.request(CheckFile { id, sweep: None }), available());
}

#[test]
fn search_that_stops_within_a_message_loses_no_link() {
    let mut n = Node::new(config(1));
    let ids = Vec::from_iter((0..300).map(|random| n.request(CreateFile { daily_quota: 3_000, ..upload(random) }).0));
    send_albums(&mut n, &ids);
    assert_eq!(n.request(CheckFile { id: ids[299].clone(), sweep: None }), FileState::Scanning);
    assert!(ids.iter().all(|id| open(&mut n, id) == available()));
}
