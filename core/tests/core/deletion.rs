//! A channel that is deleted, on one node: its rows go in steps, and nothing of them comes back.

use crate::support::{Node, config};
use wukong_core::api::{ApiAnswer, ApiRequest, ListChange};
use wukong_core::ids::channel::compose;
use wukong_core::ids::{ChannelKey, ChannelNo, SlotId, slot_of};
use wukong_core::limits;
use wukong_core::store::lists::List;
use wukong_core::store::{Family, keys};
use wukong_proto::ReasonCode;

/// More than go at once.
const MANY: u64 = 700;

fn deletion() -> ApiRequest {
    ApiRequest::DeleteChannel { channel_id: compose("alice", "bob"), channel_type: 1 }
}

fn with_messages() -> Node {
    let mut n = Node::new(config(1));
    n.connected(0, 1, "alice");
    for i in 1..=MANY {
        n.send(1, "bob", &format!("m{i}"), "old");
        n.run();
    }
    assert_eq!(n.acks(1).last().map(|a| a.1), Some(MANY));
    n
}

/// Rows of logs, of what is derived from them, and of who has them.
fn rows(n: &Node) -> usize {
    let of_log = |(family, key): &&(Family, Vec<u8>)| match family {
        Family::Log | Family::Index | Family::Marks => true,
        Family::Raft => (keys::table::HEAD..=keys::table::DOOMED).contains(&key[2]),
        Family::Meta | Family::Outbox => false,
    };
    n.disk.0.keys().filter(of_log).count()
}

#[test]
fn what_is_deleted_is_gone_and_the_next_message_is_the_first() {
    let mut n = with_messages();
    assert!(rows(&n) > 3 * MANY as usize);
    assert_eq!(n.call(deletion()), ApiAnswer::Done);
    assert_eq!(rows(&n), 0);
    assert_eq!(n.history("bob", "alice"), []);
    // Its key was that of a message that is gone.
    n.send(1, "bob", "m1", "new");
    n.run();
    assert_eq!(n.acks(1).iter().map(|a| (a.0, a.1)).collect::<Vec<_>>(), [(ReasonCode::SUCCESS, 1)]);
    assert_eq!(n.history("bob", "alice"), [(1, "new".to_owned())]);
    n = n.crash();
    assert_eq!(n.history("bob", "alice"), [(1, "new".to_owned())]);
}

/// What is deleted leaves traces in a store, which a read from the first key would have to pass again for each page.
#[test]
fn no_page_of_what_goes_is_read_twice() {
    let mut n = with_messages();
    n.ranges.clear();
    assert_eq!(n.call(deletion()), ApiAnswer::Done);
    let pages = n.ranges.iter().filter(|(family, ..)| *family == Family::Log);
    let mut begins: Vec<_> = pages.map(|(_, from, _)| from.clone()).collect();
    let read = begins.len();
    begins.dedup();
    assert!(read > 2 && begins.len() == read && begins.is_sorted(), "{begins:?}");

    // The same of a list that another one takes the place of.
    let channel = ChannelKey { id: "g".into(), kind: 2 };
    for list in [List::Members, List::Allowed, List::Denied] {
        let set = |uids| ApiRequest::ChangeList { channel: channel.clone(), list, change: ListChange::Set(uids) };
        let many = (0..MANY).map(|i| format!("u{i}").as_str().into()).collect();
        assert_eq!(n.call(set(many)), ApiAnswer::Done);
        n.ranges.clear();
        assert_eq!(n.call(set(Vec::new())), ApiAnswer::Done);
        let (table, _) = keys::listed_range(SlotId(0), &channel, list, 0, "");
        let pages = n.ranges.iter().filter(|(family, from, _)| *family == Family::Meta && from[2] == table[2]);
        let begins: Vec<_> = pages.map(|(_, from, _)| from.clone()).collect();
        // Who is denied no more, or no member, is looked up before their row goes.
        let each = if list == List::Allowed { 1 } else { 2 };
        assert_eq!(begins.len() as u64, each * MANY.div_ceil(limits::SWEEP_ROWS.into()), "{list:?}");
        assert!(begins.is_sorted(), "{list:?}: {begins:?}");
    }
}

/// A disk that cannot read for a while keeps nothing that has to go.
#[test]
fn what_cannot_be_read_now_goes_later() {
    let retry = limits::READ_RETRY.as_nanos() as u64;
    let mut n = with_messages();
    n.unreadable = Some((Family::Log, Vec::new()));
    assert_eq!(n.call(deletion()), ApiAnswer::Done);
    n.pass(retry);
    assert!(rows(&n) > MANY as usize);

    // The next process does not know of it before it can read the list.
    n = Node::cold(n.disk, 2, n.config, n.now.wall.0);
    let slot = slot_of(compose("alice", "bob"), n.config.slots);
    n.unreadable = Some((Family::Raft, keys::doomed(slot, ChannelNo(0))[..3].to_vec()));
    n.boot_all();
    n.pass(retry);
    assert!(rows(&n) > MANY as usize);
    n.unreadable = None;
    n.pass(retry);
    assert_eq!(rows(&n), 0);

    let channel = ChannelKey { id: "g".into(), kind: 2 };
    let listed = keys::listed_range(slot_of("g", n.config.slots), &channel, List::Allowed, 0, "").0[..3].to_vec();
    let left = |n: &Node| n.disk.0.keys().filter(|(f, key)| *f == Family::Meta && key.starts_with(&listed)).count();
    let set =
        |uids| ApiRequest::ChangeList { channel: channel.clone(), list: List::Allowed, change: ListChange::Set(uids) };
    assert_eq!(n.call(set((0..MANY).map(|i| format!("u{i}").as_str().into()).collect())), ApiAnswer::Done);
    n.unreadable = Some((Family::Meta, listed.clone()));
    assert_eq!(n.call(set(Vec::new())), ApiAnswer::Done);
    assert_eq!(left(&n), MANY as usize);
    n.unreadable = None;
    n.pass(retry);
    assert_eq!(left(&n), 0);
}

#[test]
fn a_crash_at_any_write_brings_nothing_back() {
    for kept in 0..12 {
        let mut n = with_messages();
        n.hold = true;
        n.call_at(0, deletion());
        for _ in 0..kept {
            if n.held.is_empty() {
                break;
            }
            n.sync_one();
        }
        let done = n.answers.pop() == Some(ApiAnswer::Done);
        n.hold = false;
        n = n.crash();
        let seen = n.history("bob", "alice");
        assert!(seen.is_empty() || (!done && seen.len() as u64 == MANY), "{kept}: {} are left", seen.len());
        assert_eq!(n.call(deletion()), ApiAnswer::Done);
        assert_eq!(rows(&n), 0, "{kept}");
        n.connected(0, 2, "alice");
        n.send(2, "bob", "m1", "new");
        n.run();
        assert_eq!(n.acks(2).first().map(|a| a.1), Some(1), "{kept}");
        assert_eq!(n.history("bob", "alice"), [(1, "new".to_owned())], "{kept}");
    }
}

#[test]
fn what_is_no_channel_is_not_deleted() {
    let mut n = Node::new(config(1));
    let mut ask = |id: &str, kind| n.call(ApiRequest::DeleteChannel { channel_id: id.into(), channel_type: kind });
    assert!(matches!(ask("alice", 1), ApiAnswer::Refused(_)));
    assert!(matches!(ask("alice@bob", 2), ApiAnswer::Refused(_)));
    assert!(matches!(ask(&format!("a@{}", "x".repeat(70_000)), 1), ApiAnswer::Refused(_)));
    assert_eq!(ask("bob@alice", 1), ApiAnswer::Done, "one that was never used is gone already");
}
