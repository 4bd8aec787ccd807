//! Draws random populations (sets of simulated clients), their group channels, and the
//! backends that make API calls while the clients chat.

use super::Generator;
use crate::clock::{MS, SEC};
use crate::rng::Rng;
use crate::scenario::line::Nanos;
use crate::scenario::{Backend, Groups, Population, PopulationKind, Scenario};

/// Replaces the users with random ones, and estimates the length of the run from the number of inputs.
pub(super) fn random_users(g: &mut Generator) {
    let think = g.pick(&[20, 100, 100, 500, 500, 5_000, if g.is_cluster() { 500 } else { 20_000 }]);
    g.s.set_populations(&mut g.rng, think * MS);
    if g.is_cluster() {
        for p in &mut g.s.populations {
            p.users = p.users.min(12);
            p.burst = p.burst.min(8);
        }
    }
    let devices: u64 = g.s.populations.iter().map(|p| u64::from(p.users * p.devices.div_ceil(2))).sum();
    let inputs_per_action = if g.s.groups.is_empty() { 25 } else { 60 };
    g.load_length = (g.s.run.events / inputs_per_action / devices * think).clamp(3_000, 3_600_000);
    g.s.run.length = Nanos(MS * if g.is_cluster() { g.load_length.clamp(15_000, 60_000) } else { g.load_length });
    // A device gets its level (master or slave) from its token.
    g.s.node.token_auth |= g.s.populations.iter().any(|p| p.kind == PopulationKind::MultiDevice) && g.rng.chance(700);
}

/// Returns `weight` with a probability of `share` per mille, and 0 otherwise.
fn maybe_weight(rng: &mut Rng, share: u32, weight: u32) -> u32 {
    if rng.chance(share) { weight } else { 0 }
}

impl Scenario {
    /// Draws one or two populations whose devices act about every `think` nanoseconds.
    fn set_populations(&mut self, rng: &mut Rng, think: u64) {
        self.populations.clear();
        self.groups.clear();
        self.backends.clear();
        let shares = [
            (PopulationKind::Chat, 700),
            (PopulationKind::HotChannel, 200),
            (PopulationKind::Storm, 200),
            (PopulationKind::MultiDevice, 250),
            (PopulationKind::Abuse, 200),
        ];
        let mut kinds: Vec<PopulationKind> =
            shares.iter().filter(|(_, share)| rng.chance(*share)).map(|(kind, _)| *kind).collect();
        if kinds.is_empty() {
            kinds.push(PopulationKind::Chat);
        }
        // With more than two populations, each would get too few of the run's inputs.
        while kinds.len() > 2 {
            let index = rng.index(kinds.len());
            kinds.remove(index);
        }
        let single = kinds.len() == 1;
        for kind in kinds {
            let population_ix = self.populations.len() as u32;
            let mut p = population(rng, think);
            if !single {
                p.users = p.users.min(12);
            }
            apply_kind(rng, kind, &mut p);
            p.json = *rng.pick(&[0, 200, 200, 500]);
            self.add_groups(rng, population_ix, &p);
            self.populations.push(p);
        }
    }

    /// Adds the groups of population `p` and, usually, a backend for it. Adds nothing if `p` never sends to groups.
    fn add_groups(&mut self, rng: &mut Rng, population_ix: u32, p: &Population) {
        if p.group == 0 {
            return;
        }
        let hot = p.kind == PopulationKind::HotChannel;
        let mut g = Groups {
            population: population_ix,
            count: if hot { 1 } else { rng.between(1, 3) as u32 },
            ..Groups::default()
        };
        g.share = *rng.pick(&[1000, 900, 600]);
        if rng.chance(if hot { 500 } else { 80 }) {
            // The server reads members in pages of 512. Add about that many offline members whose uids sort before
            // those of the simulated users. The page boundary then falls among the connected users.
            g.offline_first = rng.between(508, 512) as u32;
            g.offline = g.offline_first + rng.below(40) as u32;
            g.count = 1;
        }
        self.groups.push(g);
        if rng.chance(350) {
            let channel_type = *rng.pick(&[3, 4, 5, 6, 7, 9, 10, 11, 12, 251]);
            self.groups.push(Groups {
                population: population_ix,
                count: 1,
                channel_type,
                share: 600,
                ..Groups::default()
            });
        }
        if rng.chance(750) {
            self.backends.push(backend(rng, population_ix, p));
        }
    }
}

fn population(rng: &mut Rng, think: u64) -> Population {
    Population {
        users: rng.pick(&[2, 3, 6, 12, 25]).to_owned(),
        devices: *rng.pick(&[1, 2, 3]),
        peers: *rng.pick(&[1, 2, 4]),
        think: Nanos(think),
        burst: *rng.pick(if think > 200 * MS { &[1, 3, 3, 40] } else { &[1, 3, 3, 6] }),
        payload: *rng.pick(&[16, 64, 64, 3_000]),
        ack: *rng.pick(&[1000, 950, 700, 0]),
        ping: *rng.pick(&[1000, 900, 500]),
        backoff: Nanos(*rng.pick(&[10 * MS, 500 * MS, 3 * SEC])),
        send: 100,
        abort: maybe_weight(rng, 500, 5),
        disconnect: maybe_weight(rng, 300, 3),
        idle: maybe_weight(rng, 400, 4),
        garbage: maybe_weight(rng, 300, 2),
        freeze: maybe_weight(rng, 300, 2),
        sync: maybe_weight(rng, 600, 8),
        set_token: maybe_weight(rng, 200, 2),
        duplicate: maybe_weight(rng, 500, 30),
        conflict: maybe_weight(rng, 300, 10),
        bad_signature: maybe_weight(rng, 300, 10),
        bad_channel: maybe_weight(rng, 300, 10),
        no_msg_no: maybe_weight(rng, 300, 30),
        unencrypted: maybe_weight(rng, 300, 30),
        to_self: maybe_weight(rng, 300, 20),
        ..Population::default()
    }
}

/// Adjusts the settings of population `p` for the given kind.
fn apply_kind(rng: &mut Rng, kind: PopulationKind, p: &mut Population) {
    p.kind = kind;
    p.group = if rng.chance(750) { *rng.pick(&[200, 500, 900]) } else { 0 };
    if p.group > 0 || rng.chance(300) {
        p.command = maybe_weight(rng, 500, 150);
        p.command_sync = if p.command > 0 || rng.chance(500) { 6 } else { 0 };
        p.no_persist = maybe_weight(rng, 300, 60);
        p.expire = maybe_weight(rng, 200, 40);
        p.visitors = maybe_weight(rng, 120, 300);
    }
    match kind {
        PopulationKind::Chat => {}
        PopulationKind::HotChannel => {
            p.users = *rng.pick(&[6, 12, 20]);
            p.devices = 1;
            p.group = 950;
            p.burst = *rng.pick(&[3, 8, 20]);
        }
        PopulationKind::Storm => {
            p.storm = Nanos(*rng.pick(&[500 * MS, 2 * SEC, 10 * SEC]));
            p.backoff = Nanos(*rng.pick(&[MS, 50 * MS]));
            p.duplicate = 100;
            p.abort = 10;
        }
        PopulationKind::MultiDevice => {
            p.devices = 3;
            p.users = p.users.min(8);
            p.abort = 15;
            p.disconnect = 5;
            p.set_token = 6;
        }
        PopulationKind::Abuse => {
            p.garbage = 10;
            p.bad_signature = 60;
            p.bad_channel = 80;
            p.conflict = 40;
            p.no_login = 200;
            p.oversized = maybe_weight(rng, 300, 4);
            p.burst = *rng.pick(&[3, 40]);
            p.freeze = 5;
        }
    }
}

fn backend(rng: &mut Rng, population_ix: u32, p: &Population) -> Backend {
    Backend {
        population: population_ix,
        think: Nanos((p.think.0 / *rng.pick(&[1, 2, 4])).clamp(10 * MS, 2 * SEC)),
        members: maybe_weight(rng, 800, 20),
        set_members: maybe_weight(rng, 400, 4),
        deny: maybe_weight(rng, 600, 8),
        allow: maybe_weight(rng, 400, 6),
        flags: maybe_weight(rng, 500, 6),
        disband: maybe_weight(rng, 300, 3),
        user_lists: maybe_weight(rng, 500, 8),
        user_flags: maybe_weight(rng, 400, 4),
        system_uids: maybe_weight(rng, 400, 4),
        read: maybe_weight(rng, 700, 12),
        send: maybe_weight(rng, 700, 20),
        command: maybe_weight(rng, 500, 8),
        quit: maybe_weight(rng, 300, 3),
        set_token: maybe_weight(rng, 300, 3),
        undo: *rng.pick(&[100, 400, 400, 700]),
        wait: *rng.pick(&[1000, 500]),
        stream: maybe_weight(rng, 500, 60),
        close: maybe_weight(rng, 300, 2),
        ..Backend::default()
    }
}
