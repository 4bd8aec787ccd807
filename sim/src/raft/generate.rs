//! Generates the plan of a seed.
//!
//! Most bugs need a rare order of events, not many entries. Most plans therefore have a light load, so that the CPU
//! time is spent on faults. Each plan enables only some of the fault families (swarm testing).

use super::plan::{Episode, FaultKind, Plan, TRIGGERS};
use wukong_check::rng::Rng;

/// Number of fault families, which are the groups of related faults in `generate_fault`.
const FAULT_FAMILIES: usize = 11;

impl Plan {
    /// Generates a random plan from `seed`, with a fault phase of at most `duration_ms` milliseconds.
    #[must_use]
    pub fn generate(seed: u64, duration_ms: u64) -> Self {
        let mut rng = Rng::fork(seed, "plan", 0);
        let voters = *rng.pick(&[2, 3, 3, 3, 3, 4, 5]);
        let mut plan = Self {
            seed,
            nodes: (voters + 1 + rng.index(2)).min(6),
            voters,
            channels: *rng.pick(&[1, 1, 2, 3]),
            clients: 2 + rng.index(6),
            read_share: rng.between(30, 300) as u32,
            has_slot_load: rng.chance(750),
            notify_peer_down: rng.chance(600),
            batch: *rng.pick(&[1, 1, 3]),
            pipeline: *rng.pick(&[1, 1, 4]),
            latency_us: *rng.pick(&[50, 200, 500, 2_000]),
            sync_us: *rng.pick(&[50, 500, 2_000]),
            io_us: *rng.pick(&[0, 200, 2_000]),
            drift_ppm: rng.below(50_000),
            quiesce_after_ms: *rng.pick(&[300, 300, 1_000, 3_000]),
            duration_ms,
            ..Self::default()
        };
        // Operations per second, summed over all clients.
        let mut rate = *rng.pick(&[2, 8, 25]);
        match rng.below(10) {
            // Heavy load. The disks are slower than the links, so that one sync covers several appends.
            0 => {
                rate = rng.between(1_300, 2_400);
                plan.batch = *rng.pick(&[1, 3, 16]);
                plan.pipeline = *rng.pick(&[32, 128]);
                plan.sync_us = *rng.pick(&[5_000, 10_000, 20_000]);
                plan.duration_ms = duration_ms / 3;
            }
            // Slow links and disks, so that elections overlap and faults interrupt unfinished work.
            1..5 => {
                plan.latency_us = *rng.pick(&[2_000, 10_000, 30_000]);
                plan.sync_us = *rng.pick(&[2_000, 10_000, 30_000]);
                plan.io_us = *rng.pick(&[0, 2_000, 20_000]);
            }
            // Limits that a few entries reach.
            _ => {
                rate = rate.min(8);
                plan.fetch_bytes = *rng.pick(&[50, 100, 500]);
                plan.tail_bytes = *rng.pick(&[0, 200]);
                // A follower above this limit waits for a resend, so smaller pages need a higher limit to catch up.
                plan.unsynced_bytes = if plan.fetch_bytes < 500 { 400 } else { 0 };
            }
        }
        plan.think_ms = (plan.clients as u64 * plan.pipeline.div_ceil(2) * 1_000 / rate).max(5);
        plan.episodes = plan.generate_episodes(&mut rng);
        plan
    }

    fn generate_episodes(&self, rng: &mut Rng) -> Vec<Episode> {
        let mut families: Vec<usize> = (0..FAULT_FAMILIES).filter(|_| rng.chance(450)).collect();
        families.push(rng.index(FAULT_FAMILIES));
        let triggered_share = *rng.pick(&[0, 300, 700]);
        let mean_interval_ms = rng.between(100, 600);
        let mut at_ms = rng.below(2_000);
        let mut episodes = Vec::new();
        while at_ms < self.duration_ms {
            let trigger = rng.chance(triggered_share).then(|| *rng.pick(&TRIGGERS));
            let nodes = if trigger.is_some() { 2 } else { self.nodes };
            let kind = self.generate_fault(*rng.pick(&families), nodes, rng);
            let duration_ms = self.generate_duration(kind, rng);
            let episode = Episode { at_ms, duration_ms, kind, trigger };
            if trigger.is_none() {
                episodes.extend(self.generate_related(episode, rng));
            }
            episodes.push(episode);
            at_ms += rng.around(mean_interval_ms);
        }
        episodes.retain(|episode| episode.at_ms < self.duration_ms);
        episodes.sort_by_key(|episode| episode.at_ms);
        episodes
    }

    /// Returns episodes that lead to a rare state together with `episode`.
    fn generate_related(&self, episode: Episode, rng: &mut Rng) -> Vec<Episode> {
        let Episode { at_ms, duration_ms, .. } = episode;
        let action = |at_ms, kind| Episode { at_ms, duration_ms: 0, kind, trigger: None };
        match episode.kind {
            // The node becomes the leader and appends entries that reach no other replica. It loses the leadership,
            // gets it back when the fault ends, and must then replace those entries.
            FaultKind::BlockChannels(n) => vec![
                action(at_ms.saturating_sub(400), FaultKind::Transfer(n)),
                action(at_ms.saturating_sub(150), FaultKind::Burst),
                action(at_ms + 50, FaultKind::Burst),
                action(at_ms + 200, FaultKind::Transfer((n + 1) % self.voters)),
                action(at_ms + 600, FaultKind::Burst),
                action(at_ms + duration_ms.saturating_sub(100), FaultKind::Transfer(n)),
            ],
            // A leader that is cut off gets a longer log than its successor, and may then need a snapshot.
            FaultKind::Isolate(_) | FaultKind::Split(_) => {
                let end_ms = at_ms + duration_ms;
                let mut actions = vec![
                    action(at_ms + 1, FaultKind::Burst),
                    action(end_ms.saturating_sub(300), FaultKind::Burst),
                    action(end_ms.saturating_sub(50), FaultKind::Compact),
                ];
                actions.retain(|_| rng.chance(700));
                actions
            }
            // The transfer times out after the target has started its campaign.
            FaultKind::Transfer(_) if rng.chance(300) => {
                let kind = *rng.pick(&[FaultKind::Pause(1), FaultKind::OneWay(1, 0), FaultKind::SlowDisk(1, 1_500)]);
                let delay =
                    Episode { at_ms, duration_ms: rng.between(1_000, 2_500), kind, trigger: Some("TimeoutNow") };
                vec![delay, action(at_ms + 1_150, FaultKind::Burst)]
            }
            _ => Vec::new(),
        }
    }

    /// Returns a fault of `family` whose arguments are among the first `nodes` nodes.
    fn generate_fault(&self, family: usize, nodes: usize, rng: &mut Rng) -> FaultKind {
        use FaultKind as F;
        let a = rng.index(nodes);
        let b = (a + 1 + rng.index(nodes - 1)) % nodes;
        let kinds: &[FaultKind] = match family {
            0 => &[
                F::Partition(a, b),
                F::Isolate(a),
                F::Isolate(a),
                F::Split(1 + rng.index(self.nodes - 1)),
                F::OneWay(a, b),
            ],
            1 => &[F::Stall(a, b), F::Reset(a), F::SlowNet(20), F::Pause(a), F::Pause(a)],
            2 => &[F::LossyNet(rng.between(5, 300) as u32), F::LateMessages(rng.between(5, 100) as u32)],
            3 => &[F::Crash(a), F::Crash(a), F::Crash(a), F::Crash(a), F::CrashAll],
            4 => &[F::SlowDisk(a, rng.between(5, 800)), F::FailSync(a), F::ReadFaults(a, 500)],
            5 => &[F::Wipe(a), F::Corrupt(a), F::Corrupt(a)],
            6 => &[F::SlotVotersWithout(a), F::SlotVoters(self.generate_voters(rng))],
            7 => &[F::Transfer(a), F::Transfer(a), F::StepDown(a)],
            8 => &[F::Compact],
            9 => &[F::BlockChannels(a), F::Evict(a)],
            _ => &[F::Recreate(1 + rng.index(self.channels)), F::Idle],
        };
        *rng.pick(kinds)
    }

    /// Returns the mask of a random set of up to five nodes. Three is the most likely size.
    fn generate_voters(&self, rng: &mut Rng) -> u64 {
        let count = (*rng.pick(&[1, 2, 3, 3, 3, 3, 4, 5])).min(self.nodes);
        let mut mask = 0_u64;
        while (mask.count_ones() as usize) < count {
            mask |= 1 << rng.index(self.nodes);
        }
        mask
    }

    fn generate_duration(&self, kind: FaultKind, rng: &mut Rng) -> u64 {
        match kind {
            FaultKind::Reset(_) | FaultKind::Compact | FaultKind::Recreate(_) => 0,
            FaultKind::BlockChannels(_) | FaultKind::LateMessages(_) => 500 + rng.around(1_500),
            FaultKind::Crash(_) | FaultKind::CrashAll | FaultKind::FailSync(_) => rng.around(400),
            FaultKind::Idle => rng.around(self.quiesce_after_ms + 500),
            FaultKind::Wipe(_) | FaultKind::Corrupt(_) => rng.around(600),
            _ => rng.around(1_200),
        }
    }
}
