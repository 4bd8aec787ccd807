//! A leader dies: how soon its slots, channels and users are served again. Times are simulated; frames and syncs take none.

use super::facts::{count, leader, three, until};
use super::{Cluster, TICK, plant, replica};
use crate::support::SECOND;
use wukong_core::Input;
use wukong_core::api::{ApiAnswer, ApiRequest};
use wukong_core::ids::channel::compose;
use wukong_core::ids::{CallId, ChannelKey, Incarnation, LinkEnd, ShardAddr, SlotId, slot_of};
use wukong_core::mutants::Mutant;
use wukong_core::store::{Family, keys};
use wukong_proto::{Frame, ReasonCode};

pub const MS: u64 = SECOND / 1_000;
pub const OK: ReasonCode = ReasonCode::SUCCESS;

pub fn set_token(uid: &str) -> Input {
    let request = ApiRequest::SetToken { uid: uid.into(), token: "t".into(), device_flag: 0, device_level: 0 };
    Input::Call { call: CallId(1), request }
}

fn notice(c: &mut Cluster, n: usize, of: usize, end: LinkEnd) {
    c.tell(n, &Input::PeerDown { node: replica(of).node, incarnation: Incarnation(1), end });
}

#[test]
fn one_election_follows_a_death_whoever_notices_first_and_whoever_has_more() {
    for (early, late) in [(1, 2), (2, 1)] {
        for shorter in [None, Some(1), Some(2)] {
            for apart in [0, 20, 50, 300] {
                let mut c = three(1, 1, None);
                c.connected(1, 1, "alice");
                assert_eq!(c.send(1, 1, "bob", "before").0, OK);
                c.cut.extend(shorter.map(|n| (0, n)));
                c.node(0).input(0, set_token("u"));
                c.run();
                c.nodes[0] = None;
                notice(&mut c, early, 0, LinkEnd::Lost);
                c.pass(apart * MS);
                notice(&mut c, late, 0, LinkEnd::Lost);
                let since = c.time;
                assert_eq!(c.send(1, 1, "bob", "after").1, 2);
                let epoch = c.node(1).shards[0].as_ref().unwrap().view().routes().get(SlotId(0)).epoch.0;
                let took = (c.time - since) / MS;
                assert!(took <= 60 && epoch == 2, "{early}, {shorter:?}, {apart}: {took} ms, epoch {epoch}");
            }
        }
    }
}

#[test]
fn one_broken_link_deposes_nobody() {
    let mut c = three(1, 1, None);
    c.cut(0, 1);
    c.pass(3 * SECOND);
    assert_eq!(leader(&c, SlotId(0)), Some(0));
}

fn leader_after_resets(mutant: Option<Mutant>) -> Option<usize> {
    let mut c = three(1, 1, mutant);
    c.freeze(0);
    for (n, of) in [(0, 1), (1, 0), (0, 2), (2, 0)] {
        notice(&mut c, n, of, LinkEnd::Reset);
    }
    c.pass(SECOND / 4);
    c.heal();
    c.pass(SECOND);
    leader(&c, SlotId(0))
}

#[test]
fn links_that_are_reset_start_no_election() {
    assert_eq!(leader_after_resets(None), Some(0));
}

#[test]
fn a_slot_that_stops_at_its_leader_is_served_by_another() {
    let mut c = three(1, 1, None);
    let row = keys::record(SlotId(0), &ChannelKey { id: "u".into(), kind: 1 });
    c.node(0).disk.0.insert((Family::Meta, row.to_vec()), b"damaged".to_vec());
    c.node(0).input(0, set_token("u"));
    c.pass(TICK);
    assert_eq!(c.node(1).shards[0].as_ref().unwrap().view().routes().get(SlotId(0)).leader, ShardAddr::NOWHERE);
    c.node(1).input(0, set_token("v"));
    assert_eq!(until(&mut c, |c| c.node(1).answers.pop()), ApiAnswer::Done);
}

/// Entries of the slot until a SEND to one of 60 dirty channels is acknowledged.
fn entries_before_an_ack(mutant: Option<Mutant>) -> u64 {
    let mut c = three(1, 1, mutant);
    c.connected(1, 1, "alice");
    (0..60).for_each(|i| assert_eq!(c.send(1, 1, &format!("u{i}"), "before").0, OK));
    c.crash(0);
    assert_eq!(c.send(1, 1, "u59", "after").0, OK);
    let entries = count(&c, |of| of.slot_entries);
    c.pass(SECOND / 4);
    let view = c.node(1).shards[0].as_ref().unwrap().view();
    assert!((0..60).all(|i| view.channel_led(&ChannelKey { id: compose("alice", &format!("u{i}")), kind: 1 })));
    entries
}

#[test]
fn a_channel_with_a_send_is_elected_before_those_that_are_only_dirty() {
    assert!(entries_before_an_ack(None) < 10);
}

/// How many of nine acknowledged messages their readers get within two seconds, when the node that leads next has none of them.
fn pushed_by_a_leader_that_lagged(mutant: Option<Mutant>) -> usize {
    let mut c = Cluster::with(3, 1, |config| {
        config.pages.dirty = 2;
        plant(config, mutant);
    });
    c.pass(2 * SECOND);
    c.connected(0, 100, "alice");
    for i in 0..9 {
        c.connected(1, i, &format!("u{i}"));
        assert_eq!(c.send(0, 100, &format!("u{i}"), "before").0, OK);
    }
    c.pass(12 * SECOND);
    (0..9).for_each(|i| assert_eq!(c.node(1).take(i).len(), 1));
    c.delayed.insert((0, 1));
    (0..9).for_each(|i| assert_eq!(c.send(0, 100, &format!("u{i}"), "after").0, OK));
    c.crash(0);
    c.pass(2 * SECOND);
    assert_eq!(leader(&c, SlotId(0)), Some(1));
    let is_after = |frame: &Frame| matches!(frame, Frame::Recv(recv) if recv.message_seq == 2);
    (0..9).filter(|i| c.node(1).take(*i).iter().any(is_after)).count()
}

#[test]
fn what_the_next_leader_never_saw_is_pushed_without_waiting_for_anti_entropy() {
    assert_eq!(pushed_by_a_leader_that_lagged(None), 9);
}

#[test]
fn a_channel_that_is_deleted_before_its_turn_as_a_dirty_one_stays_deleted() {
    let mut c = three(1, 1, None);
    c.connected(1, 1, "alice");
    assert_eq!(c.send(1, 1, "bob", "before").0, OK);
    c.crash(0);
    until(&mut c, |c| leader(c, SlotId(0)));
    let request = ApiRequest::DeleteChannel { channel_id: compose("alice", "bob"), channel_type: 1 };
    c.node(1).input(0, Input::Call { call: CallId(1), request });
    assert_eq!(until(&mut c, |c| c.node(1).answers.pop()), ApiAnswer::Done);
    c.pass(SECOND);
    let head = keys::head(SlotId(0), &ChannelKey { id: compose("alice", "bob"), kind: 1 });
    assert!(!c.node(1).disk.0.contains_key(&(Family::Raft, head.to_vec())));
}

#[cfg(feature = "mutants")]
#[test]
fn planted_leader_that_asks_nobody_pushes_nothing() {
    assert_eq!(pushed_by_a_leader_that_lagged(Some(Mutant::DirtyOfLeaderOnly)), 0);
}

#[cfg(feature = "mutants")]
#[test]
fn planted_bugs_of_failover_elect_too_much() {
    assert_eq!(leader_after_resets(Some(Mutant::MailOverflowElects)), Some(1));
    assert!(entries_before_an_ack(Some(Mutant::HerdFirst)) >= 120);
}

/// `FAILOVER_CONNECTIONS=20000 cargo test --release -p wukong-core --test core a_full_node -- --nocapture` prints the figures of a large node.
#[test]
#[allow(clippy::disallowed_methods, clippy::disallowed_macros)]
fn a_full_node_dies() {
    let users: usize = std::env::var("FAILOVER_CONNECTIONS").map_or(200, |n| n.parse().expect("a number"));
    let mut c = Cluster::with(3, 1, |config| config.slots = 64);
    c.pass(2 * SECOND);
    let uid = |i: usize| format!("u{i}");
    // Somebody with whom this user has a channel that the dying node leads.
    let partner = |i| (0..).map(|k| format!("p{i}-{k}")).find(|p| slot_of(compose(&uid(i), p), 64).0.is_multiple_of(3));
    let partners: Vec<String> = (0..users / 4).filter_map(partner).collect();
    // All log in at once, and then write. Milliseconds until all are registered, and until each ack.
    let storm = |c: &mut Cluster, node: fn(usize) -> usize, seq: u64| {
        let (since, mut acked) = (c.time, Vec::new());
        for i in 0..users {
            c.node(node(i)).connect(0, i as u64 + 1, &uid(i), "dev");
            c.run();
        }
        let online = |c: &Cluster| -> usize {
            c.nodes.iter().flatten().flat_map(|n| n.shards.iter().flatten()).map(|s| s.view().users_online()).sum()
        };
        let registered = until(c, |c| (online(c) == users).then_some((c.time - since) / MS));
        for (i, to) in partners.iter().enumerate() {
            c.node(node(i)).send(i as u64 + 1, to, &seq.to_string(), "text");
        }
        until(c, |c| {
            for i in 0..partners.len() {
                for ack in c.node(node(i)).acks(i as u64 + 1) {
                    assert_eq!((ack.0, ack.1), (OK, seq));
                    acked.push((c.time - since) / MS);
                }
            }
            (acked.len() == partners.len()).then_some(())
        });
        (registered, acked)
    };
    storm(&mut c, |_| 0, 1);
    c.pass(SECOND / 4);
    let of_the_dead = c.node(0).shards[0].as_ref().unwrap().view().counters().slot_entries;
    let before = count(&c, |of| of.slot_entries) - of_the_dead;
    c.crash(0);
    let (registered, acked) = storm(&mut c, |i| 1 + i % 2, 2);
    c.pass(3 * SECOND);
    let (channels, entries) = (acked.len(), count(&c, |of| of.slot_entries) - before);
    let (half, all) = (acked[channels / 2], acked[channels - 1]);
    println!("{users} users were registered again after {registered} ms; {entries} entries of slots were written");
    println!("of {channels} channels half had taken a message after {half} ms, and all after {all} ms");
    assert!(half <= 200 && all <= 1_000);
    assert!(entries <= 2 * channels as u64 + 2 * 64, "two for a channel, and the rolls of the slots");
}
