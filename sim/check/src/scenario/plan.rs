//! A scenario from a seed. Each run draws which fault families exist at all (swarm), how hard it is driven, and on
//! which time scale people talk.

use super::corners;
use super::fault::{Fault, Fields, Keep, Kind, Of, Where};
use super::line::{PageSize, Span};
use super::people::People;
use super::{Groups, Node, Population, Quiet, Run, Scenario, Size, Sort, Timing};
use crate::clock::{MS, SEC, US};
use crate::rng::Rng;

/// Milliseconds.
pub const HOUR_MS: i64 = 3_600_000;

/// The scenario of a seed, with at least `events` inputs.
#[must_use]
pub fn generate(seed: u64, events: u64) -> Scenario {
    let mut rng = Rng::fork(seed, "plan", 0);
    let think: u64 = *rng.pick(&[20 * MS, 100 * MS, 100 * MS, 500 * MS, 500 * MS, 5 * SEC, 20 * SEC]);
    let people = People::draw(&mut rng, think);
    let devices: u64 = people.populations.iter().map(|p| u64::from(p.users * p.devices.div_ceil(2))).sum();
    // So many inputs per action, about; the run goes on until the events are reached.
    let each = if people.groups.is_empty() { 25 } else { 60 };
    let length = (events / each / devices.max(1) * think).clamp(3 * SEC, 3600 * SEC) / MS * MS;
    let mut s = Scenario {
        seed,
        node: node(&mut rng),
        time: timing(&mut rng),
        run: Run {
            length: Span(length),
            events,
            quiet: if rng.chance(400) { Quiet::Long } else { Quiet::Short },
            drift: if rng.chance(300) { rng.between(0, 600) as i64 - 300 } else { 0 },
            restart: false,
        },
        populations: people.populations,
        groups: people.groups,
        backends: people.backends,
        ..Scenario::default()
    };
    s.node.outbound = *Rng::fork(seed, "outbound", 0).pick(&[Size::Zero, Size::Small, Size::Large]);
    s.node.chats = *Rng::fork(seed, "chats", 0).pick(&[Size::Zero, Size::Small, Size::Large]);
    let mut neighbours = Rng::fork(seed, "neighbours", 0);
    s.node.pace = *neighbours.pick(&[Size::Zero, Size::Small, Size::Large, Size::Large]);
    s.node.backlog = *neighbours.pick(&[Size::Zero, Size::Small, Size::Large, Size::Large]);
    if let Some(size) = *Rng::fork(seed, "pages", 0).pick(&[None, Some(2), Some(3)]) {
        s.node.pages = PageSize(Some(size));
        // The users alone are several pages of members.
        s.groups.iter_mut().for_each(|g| (g.before, g.pad) = (0, 0));
        // Such pages take hundreds of times as many steps. On the slowest machines they could not keep up with the people, and no promise
        // of time could be judged: here slowness is left to the faults.
        let (usual, t) = (Timing::default(), &mut s.time);
        (t.load, t.sync, t.turn) = (t.load.min(usual.load), t.sync.min(usual.sync), t.turn.min(usual.turn));
        t.mail = t.mail.min((US, 2 * MS));
    }
    // Levels of devices are those of their tokens.
    s.node.tokens |= s.populations.iter().any(|p| p.kind == Sort::Roam) && rng.chance(700);
    let mut strangers = Rng::fork(seed, "strangers", 0);
    s.node.manager = strangers.chance(500);
    for p in &mut s.populations {
        p.strangers =
            if strangers.chance(if s.node.tokens { 700 } else { 100 }) { *strangers.pick(&[1, 3, 9]) } else { 0 };
    }
    if is_deaf(&s) {
        deafen(&mut s);
    }
    s.faults = faults(&mut Rng::fork(seed, "faults", 0), s.run.length.0, s.node.shards);
    s.run.restart = s.faults.iter().any(|f| f.kind == Kind::Read);
    corners::visit(seed, &mut s);
    s
}

/// The same on so many nodes; now and then with channels that are deleted, and with hooks.
#[must_use]
pub fn generate_on(nodes: u8, seed: u64, events: u64) -> Scenario {
    let mut s = on_nodes(nodes, seed, events);
    if nodes > 1 {
        s.node.state = true;
        super::cluster::spread(&mut s);
    }
    s.perhaps_with_hooks()
}

fn on_nodes(nodes: u8, seed: u64, events: u64) -> Scenario {
    let mut s = generate(seed, events);
    if nodes == 1 {
        let mut rng = Rng::fork(seed, "deletions", 0);
        if rng.chance(40) {
            let length = s.run.length.0;
            delete_some(&mut s.faults, &mut rng, SEC.min(length / 4), length);
            s.faults.sort_by_key(|f| (f.fields.at, f.kind));
        }
        return s;
    }
    let mut rng = Rng::fork(seed, "several nodes", u64::from(nodes));
    (s.node.nodes, s.node.slots, s.node.shards) = (nodes, super::cluster::slots(seed), s.node.shards.min(2));
    (s.node.audit, s.node.log) = (rng.chance(500), *rng.pick(&[0, 3, 10]));
    if let Some(directed) = super::cluster::directed(&s) {
        return directed;
    }
    if Rng::fork(seed, "unrest", u64::from(nodes)).chance(300) {
        return unrest(s);
    }
    if nodes > 2 && Rng::fork(seed, "large snapshot", 0).chance(30) {
        return large_snapshot(&s, &mut rng);
    }
    s.time.wire = Span(*rng.pick(&[50 * US, 300 * US, 2 * MS]));
    // Time for nodes to elect and to come together.
    s.run.length = Span(s.run.length.0.max(15 * SEC));
    let length = s.run.length.0;
    for fault in &mut s.faults {
        let n = Where::Node(rng.below(u64::from(nodes)) as u8);
        fault.fields.node = *rng.pick(&[n, n, Where::Leader, Where::Leader, Where::All]);
    }
    for kind in Kind::BETWEEN {
        for _ in 0..if rng.chance(250) { rng.between(1, 4) } else { 0 } {
            let n = rng.below(u64::from(nodes)) as u8;
            let fields = Fields {
                at: Span(rng.between(2 * SEC, length) / US * US),
                span: Span(if kind == Kind::Idle { rng.between(1_000, 16_000) } else { rng.between(10, 4_000) } * MS),
                node: if rng.chance(300) { Where::Leader } else { Where::Node(n) },
                to: ((u64::from(n) + 1 + rng.below(u64::from(nodes) - 1)) % u64::from(nodes)) as u8,
                by: if kind == Kind::SlowNet { 20 } else { 0 },
                ..Fields::default()
            };
            s.faults.push(Fault { kind, fields });
        }
    }
    if rng.chance(150) {
        delete_some(&mut s.faults, &mut rng, 3 * SEC, length);
    }
    s.faults.sort_by_key(|f| (f.fields.at, f.kind));
    s
}

/// A node is away while its slot grows by more than a link may have under way, so that credit has to come back during one snapshot.
fn large_snapshot(s: &Scenario, rng: &mut Rng) -> Scenario {
    let node = Where::Node(rng.below(u64::from(s.node.nodes)) as u8);
    let away = Fields { at: Span(MS), node, down: Span(rng.between(8_000, 12_000) * MS), ..Fields::default() };
    Scenario {
        seed: s.seed,
        node: Node { nodes: s.node.nodes, slots: 1, log: 3, ..Node::default() },
        run: Run { length: Span(15 * SEC), ..Run::default() },
        populations: vec![Population { users: 3, think: Span(300 * MS), ..Population::default() }],
        groups: vec![Groups { count: 2, pad: 4_000, longer: 105, ..Groups::default() }],
        faults: vec![Fault { kind: Kind::Crash, fields: away }],
        ..Scenario::default()
    }
}

/// Channels that are deleted, and made anew by whoever writes to them next.
fn delete_some(faults: &mut Vec<Fault>, rng: &mut Rng, from: u64, to: u64) {
    for _ in 0..rng.between(1, 4) {
        let (at, after) = (Span(rng.between(from, to) / US * US), rng.below(16) as u32);
        faults.push(Fault { kind: Kind::Delete, fields: Fields { at, after, ..Fields::default() } });
    }
}

/// One node or three without faults, whose users have scripts; of every other seed the scripts have turns.
#[must_use]
pub fn scripted(seed: u64) -> Scenario {
    let mut rng = Rng::fork(seed, "compare", 0);
    let turns = seed % 2 == 1;
    let mut sc = Scenario {
        seed,
        run: Run { length: Span(8 * SEC), ..Run::default() },
        populations: vec![Population {
            users: rng.between(2, 5) as u32,
            devices: 2,
            peers: 2,
            think: Span(*rng.pick(&[2, 20, 60]) * MS),
            payload: *rng.pick(&[16, 2_000, 60_000]),
            json: 300,
            plain: 0,
            sends: rng.between(10, 40) as u32,
            turns,
            ..Population::default()
        }],
        ..Scenario::default()
    };
    (sc.node.nodes, sc.node.shards) = (if rng.chance(200) { 1 } else { 3 }, rng.between(1, 4) as u8);
    sc.node.slots = *rng.pick(if sc.node.nodes == 1 { &[1, 4, 64] } else { &[1, 3, 6] });
    sc.node.state = sc.node.nodes > 1;
    if !turns {
        sc.groups = vec![Groups { count: 2, share: 1_000, ..Groups::default() }];
    }
    sc
}

/// Few people who say much, while whoever serves them changes all the time: what is promised under one leader is asked of the next.
fn unrest(mut s: Scenario) -> Scenario {
    let mut rng = Rng::fork(s.seed, "unrest of", u64::from(s.node.nodes));
    let nodes = u64::from(s.node.nodes);
    let length = 15 * SEC;
    s.node = Node {
        nodes: s.node.nodes,
        shards: rng.between(1, 2) as u8,
        slots: s.node.slots,
        overlay: s.node.overlay,
        dedup: s.node.dedup,
        audit: rng.chance(500),
        log: *rng.pick(&[0, 3, 10]),
        ..Node::default()
    };
    s.time = Timing {
        wire: Span(*rng.pick(&[50 * US, 300 * US, 2 * MS])),
        sync: *rng.pick(&[(20 * US, 80 * US), (200 * US, 800 * US), (MS, 5 * MS)]),
        inputs: 16,
        lazy: Span(20 * MS),
        ..Timing::default()
    };
    s.run = Run { length: Span(length), drift: s.run.drift, ..Run::default() };
    s.populations = vec![Population {
        users: rng.between(2, 4) as u32,
        devices: 4,
        peers: 2,
        think: Span(*rng.pick(&[20, 60, 200]) * MS),
        payload: *rng.pick(&[16, 64, 2_000]),
        backoff: Span(120 * MS),
        repeat: 80,
        ..Population::default()
    }];
    s.groups.clear();
    s.backends.clear();
    s.faults.clear();
    let pace = rng.between(400, 3_000) * MS;
    let families: Vec<u64> = (0..7).filter(|_| rng.chance(500)).collect();
    let mut at = 2_500 * MS;
    while at < length {
        let family = if families.is_empty() { 2 } else { *rng.pick(&families) };
        s.faults.push(disturbance(&mut rng, nodes, family, at / US * US));
        at += rng.spread(pace);
    }
    if rng.chance(400) {
        delete_some(&mut s.faults, &mut rng, 2_500 * MS, length);
    }
    s.faults.sort_by_key(|f| (f.fields.at, f.kind));
    s
}

/// Something that may end an office, of one of seven families.
fn disturbance(rng: &mut Rng, nodes: u64, family: u64, at: u64) -> Fault {
    let n = rng.below(nodes);
    let mut f = Fields {
        at: Span(at),
        node: if rng.chance(500) { Where::Leader } else { Where::Node(n as u8) },
        to: ((n + 1 + rng.below(nodes - 1)) % nodes) as u8,
        span: Span(rng.spread(1_800 * MS) / US * US),
        ..Fields::default()
    };
    let kinds: &[Kind] = match family {
        0 => &[Kind::Cut, Kind::OneWay, Kind::Isolate, Kind::Isolate],
        1 => &[Kind::Late, Kind::Reset, Kind::SlowNet, Kind::MailCut],
        2 => &[Kind::Crash],
        3 => &[Kind::Pause],
        4 => &[Kind::Slow, Kind::Slow, Kind::Io, Kind::Read],
        5 => &[Kind::Jump, Kind::Storm],
        _ => &[Kind::Idle],
    };
    let kind = *rng.pick(kinds);
    match kind {
        Kind::Crash => {
            (f.after, f.keep) = (if rng.chance(300) { 0 } else { rng.spread(120) as u32 }, Keep::Some);
            (f.down, f.span) = (Span(rng.spread(1_200 * MS) / US * US), Span(0));
            f.node = if rng.chance(150) { Where::All } else { f.node };
        }
        Kind::SlowNet => f.by = 20,
        Kind::MailCut => f.span = Span(rng.between(500, 6_000) * MS),
        Kind::Slow => f.by = rng.between(5, 125) as i64,
        Kind::Jump => f.by = rng.between(0, 120_000) as i64 - 60_000,
        Kind::Storm => f.share = 500,
        Kind::Idle => f.span = Span(rng.between(1_000, 16_000) * MS),
        _ => {}
    }
    Fault { kind, fields: f }
}

pub(super) fn is_deaf(s: &Scenario) -> bool {
    s.node.outbound == Size::Zero && Rng::fork(s.seed, "deaf", 0).chance(400)
}

/// Leaves the first population alone, as one whose clients often stop to read and go on talking, in a world that lets them: they miss more
/// messages than may be missed, and more answers wait for them than may wait.
fn deafen(s: &mut Scenario) {
    (s.node.pace, s.node.backlog) = (Size::Large, Size::Large);
    // Nobody is given up before they have read nothing for 10 s.
    s.run.length = Span(25 * SEC);
    // More of them, and others beside them, would say more than such small limits let anybody read.
    s.populations.truncate(1);
    s.groups.retain(|group| group.of == 0);
    s.backends.retain(|backend| backend.of == 0);
    let p = &mut s.populations[0];
    (p.users, p.devices) = (p.users.min(6), 1);
    (p.think, p.burst, p.payload, p.freeze, p.json) = (Span(200 * MS), 40, 64, 5, 500);
}

fn node(rng: &mut Rng) -> Node {
    let size = |rng: &mut Rng| *rng.pick(&[Size::Zero, Size::Small, Size::Large]);
    Node {
        nodes: 1,
        audit: true,
        state: false,
        log: 0,
        shards: *rng.pick(&[1, 1, 2, 2, 3, 4, 8]),
        slots: *rng.pick(&[1, 4, 16, 64, 64]),
        overlay: size(rng),
        dedup: size(rng),
        credit: size(rng),
        // From a copy, so that nothing else depends on it.
        wire: *Rng::fork(rng.clone().u64(), "wire", 0).pick(&[1, 3, 7, 31, 61]),
        tokens: rng.chance(100),
        manager: false,
        allowing: rng.chance(150),
        outbound: Size::Large,
        chats: Size::Large,
        pace: Size::Large,
        backlog: Size::Large,
        pages: PageSize(None),
        late: Span(0),
        cold: Span(0),
        hash: 0,
    }
}

fn timing(rng: &mut Rng) -> Timing {
    Timing {
        net: *rng.pick(&[(200 * US, 5 * MS), (50 * US, 300 * US), (5 * MS, 200 * MS)]),
        mail: *rng.pick(&[(US, 50 * US), (US, 2 * MS), (100 * US, 20 * MS)]),
        wire: Timing::default().wire,
        load: *rng.pick(&[(20 * US, 2 * MS), (5 * US, 100 * US), (MS, 20 * MS)]),
        sync: *rng.pick(&[(100 * US, 3 * MS), (20 * US, 200 * US), (5 * MS, 80 * MS)]),
        turn: *rng.pick(&[(0, 20 * US), (0, 0), (10 * US, 2 * MS)]),
        inputs: *rng.pick(&[1, 4, 16, 128]),
        chunk: *rng.pick(&[0, 100, 500]),
        lazy: *rng.pick(&[Span(SEC), Span(SEC), Span(100 * MS)]),
    }
}

fn faults(rng: &mut Rng, length: u64, shards: u8) -> Vec<Fault> {
    let mut faults = Vec::new();
    if rng.chance(120) {
        return faults;
    }
    for kind in Kind::ALONE {
        let (share, most) = match kind {
            Kind::Crash => (600, 6),
            Kind::Stall | Kind::Jump | Kind::Low => (250, 2),
            Kind::Io | Kind::Full | Kind::Read => (120, 1),
            _ => (250, 2),
        };
        if !rng.chance(share) {
            continue;
        }
        for _ in 0..rng.between(1, most) {
            let fields = episode(rng, kind, length, shards);
            // A clock that goes back hurts most when the process starts again soon after.
            if kind == Kind::Jump && fields.by < 0 && rng.chance(500) {
                let at = Span(fields.at.0 + rng.between(0, 300) * MS);
                let down = Span(rng.between(1, 50) * MS);
                faults.push(Fault {
                    kind: Kind::Crash,
                    fields: Fields { at, down, keep: Keep::All, ..Fields::default() },
                });
            }
            faults.push(Fault { kind, fields });
        }
    }
    faults.sort_by_key(|f| (f.fields.at, f.kind));
    faults
}

fn episode(rng: &mut Rng, kind: Kind, length: u64, shards: u8) -> Fields {
    let at = Span(rng.between(length / 20, length) / US * US);
    let ms = |rng: &mut Rng, from: u64, to: u64| Span(rng.between(from, to) * MS);
    let mut f = Fields { at, ..Fields::default() };
    match kind {
        Kind::Crash => {
            f.after = *rng.pick(&[0, 1, 2, 3, 5, 9, 20]);
            f.of = *rng.pick(&[Of::Outputs, Of::Outputs, Of::Persists, Of::Syncs, Of::Acks, Of::Recvs, Of::Mails]);
            f.keep = *rng.pick(&[Keep::Synced, Keep::All, Keep::Some]);
            f.down = ms(rng, 1, 3_000);
        }
        Kind::Stop => f.down = ms(rng, 1, 2_000),
        Kind::Stall => f.span = ms(rng, 50, 14_000),
        Kind::Slow => {
            f.span = ms(rng, 100, 20_000);
            f.by = rng.between(5, 700) as i64;
        }
        Kind::Full | Kind::Io | Kind::Read => f.span = ms(rng, 10, 3_000),
        // Within the run, so that a time is lived twice; by an hour, as when a time zone is set wrong; or by less.
        Kind::Jump if rng.chance(400) => f.by = -(rng.between(1, length / MS) as i64),
        Kind::Jump if rng.chance(500) => f.by = *rng.pick(&[-HOUR_MS, HOUR_MS]),
        Kind::Jump => f.by = rng.between(0, 2 * HOUR_MS as u64) as i64 - HOUR_MS,
        Kind::Low => f.span = ms(rng, 100, 9_000),
        Kind::Pause => {
            f.span = ms(rng, 10, 12_000);
            f.shard = if rng.chance(300) { 255 } else { rng.below(u64::from(shards)) as u8 };
        }
        Kind::Storm => f.share = rng.between(200, 1000) as u32,
        Kind::Freeze => {
            f.span = ms(rng, 100, 30_000);
            f.share = rng.between(50, 500) as u32;
        }
        _ => {}
    }
    f
}
