//! Who is there in a drawn run: populations of several sorts, the groups they speak in, and the back ends that interfere.

use super::line::Span;
use super::{Backend, Groups, Population, Sort};
use crate::clock::{MS, SEC};
use crate::rng::Rng;

/// What a seed draws.
#[derive(Clone, Debug, Default)]
pub struct People {
    pub populations: Vec<Population>,
    pub groups: Vec<Groups>,
    pub backends: Vec<Backend>,
}

fn on(rng: &mut Rng, share: u32, weight: u32) -> u32 {
    if rng.chance(share) { weight } else { 0 }
}

impl People {
    #[must_use]
    pub fn draw(rng: &mut Rng, think: u64) -> Self {
        let mut people = Self::default();
        let shares = [(Sort::Chat, 700), (Sort::Hot, 200), (Sort::Storm, 200), (Sort::Roam, 250), (Sort::Abuse, 200)];
        let mut sorts: Vec<Sort> =
            shares.iter().filter(|(_, share)| rng.chance(*share)).map(|(sort, _)| *sort).collect();
        if sorts.is_empty() {
            sorts.push(Sort::Chat);
        }
        // More than two at once only make each other rare.
        while sorts.len() > 2 {
            let out = rng.index(sorts.len());
            sorts.remove(out);
        }
        let alone = sorts.len() == 1;
        for sort in sorts {
            let of = people.populations.len() as u32;
            let mut p = population(rng, think);
            if !alone {
                p.users = p.users.min(12);
            }
            shape(rng, sort, &mut p);
            p.json = *rng.pick(&[0, 200, 200, 500]);
            people.gather(rng, of, &p);
            people.populations.push(p);
        }
        people
    }

    /// The groups of a population, and its back end.
    fn gather(&mut self, rng: &mut Rng, of: u32, p: &Population) {
        if p.group == 0 {
            return;
        }
        let hot = p.kind == Sort::Hot;
        let mut g = Groups { of, count: if hot { 1 } else { rng.between(1, 3) as u32 }, ..Groups::default() };
        g.share = *rng.pick(&[1000, 900, 600]);
        if rng.chance(if hot { 500 } else { 80 }) {
            // A page of recipients ends among the users, so that whoever is at its edge is connected.
            g.before = rng.between(508, 512) as u32;
            g.pad = g.before + rng.below(40) as u32;
            g.count = 1;
        }
        self.groups.push(g);
        if rng.chance(350) {
            let kind = *rng.pick(&[3, 4, 5, 6, 7, 9, 10, 11, 12, 251]);
            self.groups.push(Groups { of, count: 1, kind, share: 600, ..Groups::default() });
        }
        if rng.chance(750) {
            self.backends.push(backend(rng, of, p));
        }
    }
}

fn population(rng: &mut Rng, think: u64) -> Population {
    Population {
        users: rng.pick(&[2, 3, 6, 12, 25]).to_owned(),
        devices: *rng.pick(&[1, 2, 3]),
        peers: *rng.pick(&[1, 2, 4]),
        think: Span(think),
        burst: *rng.pick(if think > 200 * MS { &[1, 3, 3, 40] } else { &[1, 3, 3, 6] }),
        payload: *rng.pick(&[16, 64, 64, 3_000]),
        ack: *rng.pick(&[1000, 950, 700, 0]),
        ping: *rng.pick(&[1000, 900, 500]),
        backoff: Span(*rng.pick(&[10 * MS, 500 * MS, 3 * SEC])),
        send: 100,
        cut: on(rng, 500, 5),
        bye: on(rng, 300, 3),
        idle: on(rng, 400, 4),
        garbage: on(rng, 300, 2),
        freeze: on(rng, 300, 2),
        sync: on(rng, 600, 8),
        token: on(rng, 200, 2),
        again: on(rng, 500, 30),
        conflict: on(rng, 300, 10),
        badkey: on(rng, 300, 10),
        badchannel: on(rng, 300, 10),
        nokey: on(rng, 300, 30),
        plain: on(rng, 300, 30),
        myself: on(rng, 300, 20),
        ..Population::default()
    }
}

/// Makes a population one of its sort.
fn shape(rng: &mut Rng, sort: Sort, p: &mut Population) {
    p.kind = sort;
    p.group = if rng.chance(750) { *rng.pick(&[200, 500, 900]) } else { 0 };
    if p.group > 0 || rng.chance(300) {
        p.command = on(rng, 500, 150);
        p.commands = if p.command > 0 || rng.chance(500) { 6 } else { 0 };
        p.passing = on(rng, 300, 60);
        p.expire = on(rng, 200, 40);
        p.visitors = on(rng, 120, 300);
    }
    match sort {
        Sort::Chat => {}
        Sort::Hot => {
            p.users = *rng.pick(&[6, 12, 20]);
            p.devices = 1;
            p.group = 950;
            p.burst = *rng.pick(&[3, 8, 20]);
        }
        Sort::Storm => {
            p.storm = Span(*rng.pick(&[500 * MS, 2 * SEC, 10 * SEC]));
            p.backoff = Span(*rng.pick(&[MS, 50 * MS]));
            p.again = 100;
            p.cut = 10;
        }
        Sort::Roam => {
            p.devices = 3;
            p.users = p.users.min(8);
            p.cut = 15;
            p.bye = 5;
            p.token = 6;
        }
        Sort::Abuse => {
            p.garbage = 10;
            p.badkey = 60;
            p.badchannel = 80;
            p.conflict = 40;
            p.mute = 200;
            p.big = on(rng, 300, 4);
            p.burst = *rng.pick(&[3, 40]);
            p.freeze = 5;
        }
    }
}

fn backend(rng: &mut Rng, of: u32, p: &Population) -> Backend {
    let w = |rng: &mut Rng, share: u32, weight: u32| on(rng, share, weight);
    Backend {
        of,
        think: Span((p.think.0 / *rng.pick(&[1, 2, 4])).clamp(10 * MS, 2 * SEC)),
        members: w(rng, 800, 20),
        set: w(rng, 400, 4),
        deny: w(rng, 600, 8),
        allow: w(rng, 400, 6),
        flags: w(rng, 500, 6),
        disband: w(rng, 300, 3),
        person: w(rng, 500, 8),
        ban: w(rng, 400, 4),
        system: w(rng, 400, 4),
        cursor: w(rng, 600, 12),
        read: w(rng, 700, 12),
        send: w(rng, 700, 20),
        batch: w(rng, 400, 6),
        push: w(rng, 500, 8),
        quit: w(rng, 300, 3),
        token: w(rng, 300, 3),
        undo: *rng.pick(&[100, 400, 400, 700]),
        wait: *rng.pick(&[1000, 500]),
        stream: w(rng, 500, 60),
        ..Backend::default()
    }
}
