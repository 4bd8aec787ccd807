//! Draws hook receivers, interceptors and their faults.

use super::Generator;
use crate::clock::{MS, SEC, US};
use crate::rng::Rng;
use crate::scenario::Scenario;
use crate::scenario::fault::{Fault, FaultFields, FaultKind, Target};
use crate::scenario::hooks::{Feed, HookFaultMode as M, Hooks, Interceptor};
use crate::scenario::line::Nanos;
use wukong_api::ids::{FeedKind, Receiver};

pub(super) fn hooks(Generator { s, rng, .. }: &mut Generator) {
    s.hooks = Hooks {
        latency: *rng.pick(&[(10 * US, 200 * US), (100 * US, 5 * MS), (MS, 30 * MS)]),
        batch_delay: Nanos(*rng.pick(&[0, 0, MS, 50 * MS])),
        token_timeout: Nanos(if rng.chance(250) { *rng.pick(&[200 * MS, 2 * SEC]) } else { 0 }),
        operator_interval: Nanos(if rng.chance(500) { s.run.length.0 / 4 } else { 0 }),
    };
    // Receiver 0 is the main webhook, 2 is the before-send interceptor, and 16 and above are plugins.
    for (to, share) in [(0, 750), (16, 250)] {
        for kind in [FeedKind::Stored, FeedKind::Offline, FeedKind::Status, FeedKind::Stream] {
            s.feeds.extend(rng.chance(share).then(|| generate_feed(rng, to, kind)));
        }
    }
    for (to, share) in [(2, 450), (17, 200)] {
        s.interceptors.extend(rng.chance(share).then(|| generate_interceptor(rng, to)));
    }
    add_hook_faults(rng, s);
    if s.retention.channels > 0 {
        adapt_to_retention(s);
    }
}

/// The receiver of offline messages is down for longer than the server keeps those that are not stored.
pub(super) fn long_outage(g: &mut Generator) {
    g.s.feeds.retain(|feed| feed.to != 0 || feed.kind != FeedKind::Offline);
    g.s.feeds.push(Feed { kind: FeedKind::Offline, max_backoff: Nanos(10 * SEC), ..Feed::default() });
    g.s.populations.iter_mut().for_each(|p| p.no_persist = 300);
    g.s.groups.iter_mut().for_each(|groups| groups.offline = groups.offline.max(1));
    g.add(FaultKind::Hook, Target::Node(0), 1_000, 75_000).to = 0;
    g.extend_to(80_000);
}

/// Adds hook receivers that get the messages and stream ends of the retention backend. Their poison items become
/// dead letters within seconds, so that the retention rules can catch up before the run ends.
fn adapt_to_retention(s: &mut Scenario) {
    // The simulated interceptors know only the messages of the other workloads.
    s.interceptors.clear();
    for kind in [FeedKind::Stored, FeedKind::Stream] {
        if !s.feeds.iter().any(|feed| feed.to == 0 && feed.kind == kind) {
            s.feeds.push(Feed { kind, ..Feed::default() });
        }
    }
    for feed in &mut s.feeds {
        feed.exclude_type = if feed.to == 0 { 0 } else { feed.exclude_type };
        if feed.poison > 0 {
            feed.max_retry_age = Nanos(2 * SEC);
            feed.max_backoff = Nanos(200 * MS);
        }
    }
}

fn generate_feed(rng: &mut Rng, to: u8, kind: FeedKind) -> Feed {
    let offline = kind == FeedKind::Offline;
    Feed {
        to,
        kind,
        batch: *rng.pick(&[1, 3, 10, 100]),
        concurrency: *rng.pick(&[1, 2, 16]),
        timeout: Nanos(*rng.pick(&[200 * MS, 2 * SEC, 10 * SEC])),
        max_backoff: Nanos(*rng.pick(&[200 * MS, SEC, 10 * SEC])),
        max_retry_age: Nanos(*rng.pick(&[2, 10, 86_400, 86_400, 86_400]) * SEC),
        poison: *rng.pick(&[0, 0, 0, 3, 20]) * if kind == FeedKind::Stream { 10 } else { 1 },
        exclude_type: *rng.pick(&[0, 0, 0, 0, 1, 2]),
        commands: rng.chance(700),
        any_connection: offline && rng.chance(500),
        bots: if offline && to > 0 && rng.chance(500) { 3 } else { 0 },
    }
}

fn generate_interceptor(rng: &mut Rng, to: u8) -> Interceptor {
    Interceptor {
        to,
        timeout: Nanos(*rng.pick(&[100 * MS, 500 * MS, 3 * SEC])),
        deny: *rng.pick(&[0, 50, 200]),
        rewrite: *rng.pick(&[0, 300, 1000]),
        fail_open: rng.chance(500),
        exclude_type: *rng.pick(&[0, 0, 0, 1, 2]),
    }
}

fn add_hook_faults(rng: &mut Rng, s: &mut Scenario) {
    let token = (s.hooks.token_timeout.0 > 0).then_some(Receiver::TOKEN_CHECK.0 as u8);
    let mut receivers: Vec<u8> =
        s.feeds.iter().map(|f| f.to).chain(s.interceptors.iter().map(|c| c.to)).chain(token).collect();
    receivers.dedup();
    let length = s.run.length.0;
    for to in receivers {
        for _ in 0..*rng.pick(&[0, 1, 2, 5]) {
            let fields = FaultFields {
                at: Nanos(rng.below(length) / US * US),
                duration: Nanos(rng.between(length / 50, length / 2).min(100 * SEC) / US * US),
                mode: *rng.pick(&[M::Down, M::Error, M::Slow, M::Late, M::NoResponse, M::Ignore, M::RespondTwice]),
                share: *rng.pick(&[1000, 1000, 500, 100]),
                to,
                ..FaultFields::default()
            };
            s.faults.push(Fault { kind: FaultKind::Hook, fields });
        }
    }
}
