//! Many seeds; stops at the first failure and keeps its scenario.

use super::kept;
use super::seeds::{Sweep, each};
use crate::report;
use crate::run::{Outcome, run_caught};
use crate::sometimes::{Seen, missing, wanting};
use crate::world::Mode;
use crate::world::retention;
use std::time::Instant;
use wukong_check::scenario::{Scenario, plan};
use wukong_core::Shard;

#[derive(Default)]
struct Totals {
    runs: u64,
    /// Of the heap: what arrived, completed, or was due.
    events: u64,
    handled: u64,
    acked: u64,
    received: u64,
    crashes: u64,
    simulated: u64,
    failed: Vec<(u64, Outcome)>,
    seen: Seen,
    judged: std::collections::BTreeMap<&'static str, u64>,
}

/// A sweep of fewer seeds need not reach everything.
const JUDGED_FROM: u64 = 200;
const RETENTION_JUDGED_FROM: u64 = 30;
/// Some things happen in one world of a hundred. A sweep that has not met them yet goes on, up to so many times its seeds.
const MORE: u64 = 4;
/// Seeds between two lines that say how far a sweep is.
const PROGRESS_EVERY: u64 = 250;

/// What every drawn world gets.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct With {
    /// Receivers and checkers in every world, not only in some
    #[arg(long)]
    hooks: bool,
    /// A back end that deletes messages, in the place of most people
    #[arg(long, conflicts_with = "hooks")]
    retention: bool,
}

impl With {
    #[must_use]
    pub fn added(self, to: Scenario) -> Scenario {
        match self {
            Self { hooks: true, .. } => to.with_hooks(),
            Self { retention: true, .. } => to.with_retention(),
            _ => to,
        }
    }

    const fn flag(self) -> &'static str {
        match self {
            Self { hooks: true, .. } => " --hooks",
            Self { retention: true, .. } => " --retention",
            _ => "",
        }
    }
}

impl Totals {
    fn is_vacuous(&self) -> bool {
        self.judged.values().any(|n| *n == 0)
    }

    /// Everything required was seen, and every oracle had something to judge.
    fn is_complete(&self, with: With) -> bool {
        if with.retention {
            return self.runs < RETENTION_JUDGED_FROM || missing(&self.seen, retention::REQUIRED).is_empty();
        }
        self.runs < JUDGED_FROM || (!self.is_vacuous() && wanting(&self.seen).is_empty())
    }

    fn add(&mut self, seed: u64, o: Outcome) {
        self.runs += 1;
        self.events += o.popped;
        self.handled += o.handled;
        self.acked += o.acked;
        self.received += o.received;
        self.crashes += o.crashes;
        self.simulated += o.simulated;
        self.seen.add(&o.seen);
        for (name, n) in &o.judged {
            *self.judged.entry(name).or_default() += n;
        }
        if !o.violations.is_empty() {
            self.failed.push((seed, o));
        }
    }
}

/// Runs the seeds, each for so many inputs at least; true when all of them passed and everything required was seen.
#[must_use]
pub fn sweep(seeds: u64, events: u64, nodes: u8, with: With, how: Sweep) -> bool {
    let began = Instant::now();
    let mut t = Totals::default();
    let draw = |seed| with.added(plan::generate_on(nodes, seed, events));
    let run = |seed| run_caught::<Shard>(&draw(seed), Mode::default());
    let mut next = how.from;
    while next == how.from || (t.failed.is_empty() && !t.is_complete(with) && next < how.from + MORE * seeds) {
        let batch = if next == how.from { seeds } else { seeds / 4 };
        each(next..next + batch, how.jobs, run, |seed, outcome| {
            let good = outcome.violations.is_empty();
            if let Some(violation) = outcome.violations.first().filter(|_| how.keep_going) {
                eprintln!("seed {seed} violates {}", violation.invariant);
            }
            t.add(seed, outcome);
            if t.runs.is_multiple_of(PROGRESS_EVERY) {
                eprintln!("{} of {seeds} seeds, {} failed, {} s", t.runs, t.failed.len(), began.elapsed().as_secs());
            }
            good || how.keep_going
        });
        next += batch;
    }
    t.failed.sort_by_key(|(seed, _)| *seed);
    let took = began.elapsed().as_secs_f64();
    println!(
        "{} seeds from {}  {} events  {} inputs  {} acked  {} received  {} crashes  simulated {} h  {:.1} s  {:.1} seeds/s  {:.0} events/s",
        t.runs,
        how.from,
        t.events,
        t.handled,
        t.acked,
        t.received,
        t.crashes,
        t.simulated / 3_600_000_000_000,
        took,
        t.runs as f64 / took,
        t.events as f64 / took
    );
    let judged: Vec<String> = t.judged.iter().map(|(name, n)| format!("{name} {n}")).collect();
    println!("judged: {}", judged.join(", "));
    if with.retention && !how.all {
        retention::REQUIRED.iter().for_each(|name| println!("{:>8} {name}", t.seen.count(name)));
    } else {
        print!("{}", report::coverage(&t.seen, how.all));
    }
    for (seed, outcome) in t.failed.iter().take(how.shown()) {
        let scenario = draw(*seed);
        match report::keep(&kept(), &scenario, outcome) {
            Ok(path) if how.keep_going => {
                let v = &outcome.violations[0];
                let what: String = v.what.chars().take(200).collect();
                println!("FAILED {} seed {seed}: {what}  {}", v.invariant, path.display());
            }
            Ok(path) => print!("{}", report::screen(&scenario, outcome, &path)),
            Err(e) => eprintln!("cannot keep the scenario: {e}"),
        }
    }
    if t.runs >= JUDGED_FROM && t.is_vacuous() && !with.retention {
        println!("an oracle had nothing to judge in the whole batch");
    }
    if how.keep_going && !t.failed.is_empty() {
        print!("{}", report::table(&t.failed));
        println!(
            "{} of {} seeds failed; one of them: sim run --nodes {nodes} --events {events}{} --seed N",
            t.failed.len(),
            t.runs,
            with.flag()
        );
    }
    t.failed.is_empty() && t.is_complete(with)
}
