//! Where tired engineers make mistakes, and where nobody goes by chance: some worlds are led there. Each corner has a generator of its own,
//! so that one more shifts nothing else.

use super::fault::{Fault, Fields, Keep, Kind, Rows};
use super::line::{PageSize, Span};
use super::{Groups, Scenario, Size};
use crate::clock::{MS, SEC, US};
use crate::rng::Rng;
use wukong_api::limits::OWED_ACKS_MAX;

type Corner = fn(&mut Rng, &mut Scenario);

/// Per mille of the worlds that are led there.
const ALL: [(&str, u32, Corner); 10] = [
    ("flood", 80, flood),
    ("late readers", 200, late_readers),
    ("hang up", 300, hang_up),
    ("misses", 350, misses),
    ("cold", 300, cold),
    ("late", 250, late),
    ("stands still", 150, stands_still),
    ("rights", 120, rights),
    ("stories", 50, stories),
    ("one room", 500, one_room),
];

/// Draws which corners a world visits.
pub fn visit(seed: u64, s: &mut Scenario) {
    for (name, share, corner) in ALL {
        let mut rng = Rng::fork(seed, name, 0);
        if rng.chance(share) {
            corner(&mut rng, s);
        }
    }
    s.faults.sort_by_key(|f| (f.fields.at, f.kind));
}

fn within(rng: &mut Rng, length: u64) -> Span {
    Span(rng.between(length / 10, length * 4 / 5) / US * US)
}

/// Somebody says more than a connection may have unanswered, while the disk stands still: so many messages, or so many bytes, and more for
/// one channel than one append takes.
fn flood(rng: &mut Rng, s: &mut Scenario) {
    // Nobody slows them down, and whoever reads can take it.
    s.node.pages = PageSize(None);
    (s.node.pace, s.node.outbound, s.node.backlog) = (Size::Large, Size::Large, Size::Large);
    let at = within(rng, s.run.length.0);
    let (after, by) = if rng.chance(500) { (OWED_ACKS_MAX as u32 + 100, 16) } else { (80, 60_000) };
    let stall = Fields { at, span: Span(rng.between(500, 5_000) * MS), ..Fields::default() };
    s.faults.push(Fault { kind: Kind::Stall, fields: stall });
    s.faults
        .push(Fault { kind: Kind::Flood, fields: Fields { at: Span(at.0 + 10 * MS), after, by, ..Fields::default() } });
}

/// Messages live for seconds, and many clients read nothing for as long.
fn late_readers(rng: &mut Rng, s: &mut Scenario) {
    if s.node.outbound == Size::Large {
        return;
    }
    for p in &mut s.populations {
        (p.expire, p.freeze) = (*rng.pick(&[100, 400]), p.freeze.max(6));
    }
}

/// All talk in one group and nobody leaves. Only so does one who stops to read often miss too many messages before anything else closes them.
fn one_room(_: &mut Rng, s: &mut Scenario) {
    if !super::plan::is_deaf(s) {
        return;
    }
    s.groups = vec![Groups { share: 1_000, ..Groups::default() }];
    let p = &mut s.populations[0];
    (p.users, p.group, p.idle, p.cut, p.bye, p.garbage) = (6, 1_000, 0, 0, 0, 0);
}

/// Back ends write to some of a group only, send by the rights of users, and close people to strangers; and much is read.
fn rights(rng: &mut Rng, s: &mut Scenario) {
    for b in &mut s.backends {
        (b.audience, b.check, b.closed) = (*rng.pick(&[200, 600, 950]), *rng.pick(&[100, 500]), 600);
        (b.send, b.cursor, b.read, b.person, b.ban) = (*rng.pick(&[60, 200]), 20, 20, 8, 8);
        s.populations[b.of as usize].sync = 30;
    }
}

/// Clients go before their login is answered.
fn hang_up(rng: &mut Rng, s: &mut Scenario) {
    let share = *rng.pick(&[50, 200, 500]);
    s.populations.iter_mut().for_each(|p| p.hang = share);
}

/// Now and then one row cannot be read, and a list changes right behind it.
fn misses(rng: &mut Rng, s: &mut Scenario) {
    for _ in 0..rng.between(1, 8) {
        let (at, rows, after) = (within(rng, s.run.length.0), *rng.pick(&Rows::ALL), *rng.pick(&[0, 0, 1, 5]));
        s.faults.push(Fault { kind: Kind::Miss, fields: Fields { at, rows, after, ..Fields::default() } });
    }
}

/// Syncs take long right after a start, so that clients repeat themselves before anything is committed; and what they repeat is there.
fn cold(rng: &mut Rng, s: &mut Scenario) {
    s.node.cold = Span(*rng.pick(&[50, 200, 700]) * MS);
    for p in &mut s.populations {
        p.backoff = Span(p.backoff.0.min(50 * MS));
    }
    for fault in s.faults.iter_mut().filter(|f| f.kind == Kind::Crash) {
        (fault.fields.keep, fault.fields.down) = (Keep::All, Span(fault.fields.down.0.min(20 * MS)));
    }
}

fn late(rng: &mut Rng, s: &mut Scenario) {
    s.node.late = Span(if s.node.shards > 1 { rng.between(500, 6_000) * MS } else { 0 });
}

/// A shard does nothing for longer than anything may take, and then its process dies.
fn stands_still(rng: &mut Rng, s: &mut Scenario) {
    if s.run.length.0 < 20 * SEC {
        return;
    }
    let (at, span) = (within(rng, s.run.length.0 - 15 * SEC), rng.between(10_200, 13_000) * MS);
    let shard = rng.below(u64::from(s.node.shards)) as u8;
    let pause = Fields { at, span: Span(span), shard, ..Fields::default() };
    s.faults.push(Fault { kind: Kind::Pause, fields: pause });
    let at = Span(at.0 + span + rng.below(300) * MS);
    s.faults.push(Fault { kind: Kind::Crash, fields: Fields { at, keep: Keep::All, ..Fields::default() } });
}

/// A few people, and a back end that goes on writing the same messages for longer than their text is kept when nobody adds to it. Now and
/// then all of them pause for as long.
fn stories(rng: &mut Rng, s: &mut Scenario) {
    s.populations.truncate(1);
    s.groups.retain(|group| group.of == 0);
    s.backends = vec![super::Backend { think: Span(15 * SEC), stream: 100, read: 5, ..super::Backend::default() }];
    let p = &mut s.populations[0];
    (p.users, p.devices, p.think, p.storm, p.burst) = (p.users.min(4), 1, Span(30 * SEC), Span(0), p.burst.min(3));
    s.run.length = Span(1_300 * SEC);
    if rng.chance(500) {
        let (at, span) = (Span(rng.between(100, 500) * SEC), Span(rng.between(610, 760) * SEC));
        s.faults.push(Fault { kind: Kind::Idle, fields: Fields { at, span, ..Fields::default() } });
    }
}
