//! Reading settled channels costs nothing but reads, and never tells less than was acknowledged (cluster-and-raft 4.19).
//!
//! `QUIET_CHANNELS=10000 cargo test -p wukong-core --test core settled_channels -- --nocapture` prints the figures for so many.

use super::facts::{calls, count, leader, three, until};
use super::{Cluster, TICK};
use crate::support::SECOND;
use std::ops::Range;
use wukong_core::api::{ApiAnswer, ApiRequest, MessageSync, SendRequest};
use wukong_core::ids::SlotId;
use wukong_core::mutants::Mutant;
use wukong_proto::ReasonCode;

const AT_ONCE: usize = 1_000;
const SLOTS: u16 = 64;

fn each(c: &mut Cluster, at: usize, channels: Range<usize>, request: fn(&str) -> ApiRequest) -> Vec<ApiAnswer> {
    let requests: Vec<_> = channels.map(|i| request(&format!("u{i}"))).collect();
    requests.chunks(AT_ONCE).flat_map(|some| calls(c, at, some.to_vec())).collect()
}

/// One message in each of these channels.
fn write(c: &mut Cluster, at: usize, channels: Range<usize>) {
    let send = |to: &str| {
        let (from_uid, channel_id, payload) = ("alice".into(), to.into(), "hello".into());
        let send = SendRequest { from_uid, channel_id, channel_type: 1, payload, wait: true, ..SendRequest::default() };
        ApiRequest::Send(Box::new(send))
    };
    for answer in each(c, at, channels, send) {
        assert!(matches!(&answer, ApiAnswer::Sent(sent) if sent.reason == ReasonCode::SUCCESS), "{answer:?}");
    }
}

fn sync(with: &str) -> ApiRequest {
    let (login_uid, channel_id) = ("alice".into(), with.into());
    ApiRequest::MessageSync(MessageSync { login_uid, channel_id, channel_type: 1, ..MessageSync::default() })
}

/// How many messages they have together.
fn read(c: &mut Cluster, at: usize, channels: Range<usize>) -> usize {
    let messages = |answer| match answer {
        ApiAnswer::Messages(page) => page.messages.len(),
        other => panic!("{other:?}"),
    };
    each(c, at, channels, sync).into_iter().map(messages).sum()
}

/// Reads all channels and ten that do not exist. Returns the mails that asked for head rows.
#[allow(clippy::disallowed_macros)]
fn read_quietly(c: &mut Cluster, at: usize, channels: usize, when: &str) -> u64 {
    let figures = |c: &Cluster| {
        let woken = count(c, |n| n.channels_activated + n.channels_settled);
        [count(c, |n| n.slot_entries), count(c, |n| n.persists), woken, count(c, |n| n.heads_asked)]
    };
    let before = figures(c);
    assert_eq!(read(c, at, 0..channels + 10), channels);
    // One that was in memory, and was woken, settles again meanwhile.
    c.pass(11 * SECOND);
    let after = figures(c);
    let [elections, writes, woken, mails] = std::array::from_fn(|i| after[i] - before[i]);
    println!(
        "{channels} channels {when}: {elections} elections, {writes} writes, {woken} woken, {mails} mails for heads"
    );
    assert_eq!((elections, writes, woken), (0, 0, 0), "{when}");
    mails
}

#[test]
#[allow(clippy::disallowed_macros, clippy::disallowed_methods)]
fn reading_settled_channels_elects_writes_and_wakes_nothing() {
    let channels = std::env::var("QUIET_CHANNELS").map_or(200, |n| n.parse().expect("QUIET_CHANNELS is a number"));
    let mut c = three(SLOTS, 1, None);
    let dies = leader(&c, SlotId(0)).expect("a leader");
    let reader = (dies + 1) % 3;
    write(&mut c, reader, 0..channels);
    c.pass(12 * SECOND);
    assert_eq!(read_quietly(&mut c, reader, channels, "in memory"), 0);
    c.pass(50 * SECOND);
    assert_eq!(c.nodes.iter().flatten().map(|node| node.channels()).sum::<usize>(), 0);
    assert_eq!(read_quietly(&mut c, reader, channels, "on disk"), 0);
    let before = c.carried;
    c.pass(10 * SECOND);
    println!("idle, 3 nodes, {SLOTS} slots: {} bytes a second in all", (c.carried - before) / 10);
    c.crash(dies);
    until(&mut c, |c| (0..SLOTS).all(|slot| leader(c, SlotId(slot)).is_some()).then_some(()));
    c.pass(SECOND);
    let mails = read_quietly(&mut c, reader, channels, "after a leader died");
    assert!((1..=2 * channels.div_ceil(AT_ONCE)).contains(&(mails as usize)), "one for each node and turn");
}

/// All nodes end; `winner` and one other start again, and only the winner's time passes until it leads.
fn restart_led_by(c: &mut Cluster, winner: usize, other: usize) {
    [(0, 1), (0, 2), (1, 2)].into_iter().for_each(|pair| _ = c.cut.insert(pair));
    for n in 0..3 {
        if c.nodes[n].is_some() {
            c.crash(n);
        }
    }
    c.start(winner);
    c.start(other);
    c.pass(3 * SECOND);
    c.heal();
    for _ in 0..3 * SECOND / TICK {
        c.node(winner).pass(TICK);
        c.run();
        // No longer: it would take up what is dirty at the other one, and have nothing left to be wrong about.
        if leader(c, SlotId(0)) == Some(winner) {
            break;
        }
    }
    assert_eq!(leader(c, SlotId(0)), Some(winner));
}

/// A channel that has settled with one message everywhere, and its leader.
fn settled_once(mutant: Option<Mutant>) -> (Cluster, usize) {
    let mut c = three(1, 1, mutant);
    let first = c.gateway();
    write(&mut c, first, 0..1);
    c.pass(12 * SECOND);
    (c, first)
}

fn read_by_one_that_was_away(mutant: Option<Mutant>) -> usize {
    let (mut c, first) = settled_once(mutant);
    let away = (first + 1) % 3;
    c.crash(away);
    write(&mut c, first, 0..1);
    c.pass(25 * SECOND);
    restart_led_by(&mut c, away, first);
    assert_eq!(c.log(away).len(), 1);
    read(&mut c, away, 0..1)
}

fn read_by_a_leader_that_lost_its_write(mutant: Option<Mutant>) -> usize {
    let (mut c, first) = settled_once(mutant);
    c.node(first).hold = true;
    write(&mut c, first, 0..1);
    restart_led_by(&mut c, first, (first + 1) % 3);
    assert_eq!(c.log(first).len(), 1);
    read(&mut c, first, 0..1)
}

#[test]
fn settled_rows_of_a_minority_prove_nothing() {
    assert_eq!(read_by_one_that_was_away(None), 2);
}

#[test]
fn a_leader_that_restarted_does_not_go_by_its_own_rows() {
    assert_eq!(read_by_a_leader_that_lost_its_write(None), 2);
}

#[test]
fn a_leader_without_a_majority_reads_nothing_not_even_that_there_is_no_channel() {
    let (mut c, first) = settled_once(None);
    c.freeze(first);
    let answers = each(&mut c, first, 0..2, sync);
    assert!(answers.iter().all(|answer| matches!(answer, ApiAnswer::Refused(_))), "{answers:?}");
}

#[cfg(feature = "mutants")]
#[test]
fn planted_bugs_of_quiet_reads_hide_a_message() {
    assert_eq!(read_by_one_that_was_away(Some(Mutant::QuietReadOfMinority)), 1);
    assert_eq!(read_by_a_leader_that_lost_its_write(Some(Mutant::ColdReadAfterRestart)), 1);
}
