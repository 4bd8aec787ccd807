//! Who is told and asked in a world, and what goes wrong with them. Without these lines nobody is.

use super::Scenario;
use super::fault::{Fault, FaultFields, FaultKind};
use super::line::{Nanos, Value, lines, words};
use crate::clock::{MS, SEC, US};
use crate::rng::Rng;
use core::time::Duration;
use wukong_api::config::{self, ChannelTypes, FeedConfig, HookConfig};
use wukong_api::ids::{FeedKind, Receiver};
use wukong_proto::Text;

/// Per mille of the drawn worlds that have hooks.
const HOOKS_PER_MILLE: u32 = 333;

/// What a receiver does with a call during a `fault hook`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HookFaultMode {
    /// Nobody looks at it, and the shell says so.
    Down,
    /// It answers with an error.
    Error,
    /// It takes most of the time that it has.
    Slow,
    /// It does what is asked, and answers when the time is over.
    Late,
    /// It does what is asked, and forgets to answer.
    NoResponse,
    /// It neither does anything nor answers.
    Ignore,
    /// It answers, and then says the opposite.
    RespondTwice,
}

words! {
    HookFaultMode:
        "down" = HookFaultMode::Down,
        "error" = HookFaultMode::Error,
        "slow" = HookFaultMode::Slow,
        "late" = HookFaultMode::Late,
        "no-response" = HookFaultMode::NoResponse,
        "ignore" = HookFaultMode::Ignore,
        "respond-twice" = HookFaultMode::RespondTwice;
    FeedKind:
        "stored" = FeedKind::Stored,
        "offline" = FeedKind::Offline,
        "status" = FeedKind::Status,
        "stream" = FeedKind::Stream;
}

lines! {
    /// What all receivers and checkers have in common.
    Hooks "hooks" {
        /// How long a call takes.
        latency: (u64, u64) = (100 * US, 5 * MS),
        /// Stored messages gather for so long; 0: as in production.
        batch_delay: Nanos = Nanos(0),
        /// The back end judges logins, and has so long for one; 0: it does not.
        token_timeout: Nanos = Nanos(0),
        /// Mean time between two looks of the operator at dead letters; 0: only in the end.
        operator_interval: Nanos = Nanos(0),
    }
}

lines! {
    /// One kind of event for one receiver.
    Feed "feed" {
        to: u8 = 0,
        kind: FeedKind = FeedKind::Stored,
        batch: u32 = 100,
        concurrency: u32 = 1,
        timeout: Nanos = Nanos(2 * SEC),
        /// The longest pause after failures.
        max_backoff: Nanos = Nanos(SEC),
        max_retry_age: Nanos = Nanos(86_400 * SEC),
        /// Per mille of the items that make every call fail that has one, until the receiver is mended in the end.
        poison: u32 = 0,
        /// A type of channels that is left out; 0: none.
        exclude_type: u8 = 0,
        commands: bool = true,
        /// Of `offline`: any connection counts as online; it is about so many users of the first population alone, as bots.
        any_connection: bool = false,
        bots: u32 = 0,
    }
}

lines! {
    /// Somebody who is asked before a message is accepted.
    Interceptor "interceptor" {
        to: u8 = 2,
        timeout: Nanos = Nanos(500 * MS),
        /// Per mille of the messages that it refuses, and of the calls in which it makes up a new payload.
        deny: u32 = 0,
        rewrite: u32 = 0,
        /// Messages pass when it does not answer.
        fail_open: bool = false,
        /// A type of channels for which it is not asked; 0: none.
        exclude_type: u8 = 0,
    }
}

const fn duration(nanos: Nanos) -> Duration {
    Duration::from_nanos(nanos.0)
}

impl Feed {
    #[must_use]
    pub fn id(&self) -> wukong_api::ids::Feed {
        wukong_api::ids::Feed { to: Receiver(self.to.into()), kind: self.kind }
    }

    /// Its bots, sorted; `None`: it is about everybody.
    #[must_use]
    pub fn bot_uids(&self) -> Option<Vec<Text>> {
        let mut uids: Vec<Text> = (0..self.bots).map(|n| format!("p0u{n}").into()).collect();
        uids.sort();
        (self.bots > 0).then_some(uids)
    }

    fn config(&self) -> FeedConfig {
        let mut c = FeedConfig::new(self.id().to, self.kind);
        (c.batch_size, c.concurrency) = (self.batch, self.concurrency);
        (c.timeout, c.max_backoff, c.max_retry_age) =
            (duration(self.timeout), duration(self.max_backoff), duration(self.max_retry_age));
        (c.channel_types, c.commands) =
            (ChannelTypes::Except(vec![self.exclude_type]), (!self.commands).then(Vec::new));
        (c.any_connection, c.bots) = (self.any_connection, self.bot_uids());
        c
    }
}

impl Interceptor {
    #[must_use]
    pub fn receiver(&self) -> Receiver {
        Receiver(self.to.into())
    }

    fn config(&self) -> config::Interceptor {
        config::Interceptor {
            receiver: self.receiver(),
            timeout: duration(self.timeout),
            channel_types: ChannelTypes::Except(vec![self.exclude_type]),
            fail_open: if self.fail_open { ChannelTypes::ALL } else { ChannelTypes::Only(Vec::new()) },
        }
    }
}

impl Scenario {
    /// What the shards are told of all this.
    #[must_use]
    pub fn hook_config(&self) -> HookConfig {
        let if_nonzero = |nanos: Nanos| (nanos.0 > 0).then_some(duration(nanos));
        HookConfig {
            feeds: self.feeds.iter().map(Feed::config).collect(),
            interceptors: self.interceptors.iter().map(Interceptor::config).collect(),
            token_check: if_nonzero(self.hooks.token_timeout),
            batch_delay: if_nonzero(self.hooks.batch_delay),
            ..HookConfig::default()
        }
    }

    /// The same world, in which nobody is told or asked.
    #[must_use]
    pub fn without_hooks(mut self) -> Self {
        self.faults.retain(|f| f.kind != FaultKind::Hook);
        Self { hooks: Hooks::default(), feeds: Vec::new(), interceptors: Vec::new(), ..self }
    }

    /// The same world, with the hooks that its seed draws.
    #[must_use]
    pub fn with_hooks(self) -> Self {
        let mut s = self.without_hooks();
        let rng = &mut Rng::fork(s.seed, "hooks", 0);
        s.hooks = Hooks {
            latency: *rng.pick(&[(10 * US, 200 * US), (100 * US, 5 * MS), (MS, 30 * MS)]),
            batch_delay: Nanos(*rng.pick(&[0, 0, MS, 50 * MS])),
            token_timeout: Nanos(if rng.chance(250) { *rng.pick(&[200 * MS, 2 * SEC]) } else { 0 }),
            operator_interval: Nanos(if rng.chance(500) { s.run.length.0 / 4 } else { 0 }),
        };
        for (to, share) in [(0, 750), (16, 250)] {
            for kind in FeedKind::ALL {
                s.feeds.extend(rng.chance(share).then(|| generate_feed(rng, to, kind)));
            }
        }
        for (to, share) in [(2, 450), (17, 200)] {
            s.interceptors.extend(rng.chance(share).then(|| generate_interceptor(rng, to)));
        }
        add_hook_faults(rng, &mut s);
        s
    }

    /// The same, if its seed is one of those that have hooks.
    pub(super) fn maybe_with_hooks(self) -> Self {
        if Rng::fork(self.seed, "has hooks", 0).chance(HOOKS_PER_MILLE) { self.with_hooks() } else { self }
    }

    pub(super) fn check_hooks(&self) -> Result<(), String> {
        if self.feeds.iter().any(|f| f.batch == 0 || f.concurrency == 0) {
            return Err("feed: batch and concurrency must be above 0".into());
        }
        if self.feeds.iter().enumerate().any(|(i, f)| self.feeds[..i].iter().any(|o| o.id() == f.id())) {
            return Err("feed: two have the same `to` and `kind`".into());
        }
        if self.interceptors.iter().enumerate().any(|(i, c)| self.interceptors[..i].iter().any(|o| o.to == c.to)) {
            return Err("interceptor: two have the same `to`".into());
        }
        Ok(())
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
                mode: *rng.pick(&[
                    HookFaultMode::Down,
                    HookFaultMode::Error,
                    HookFaultMode::Slow,
                    HookFaultMode::Late,
                    HookFaultMode::NoResponse,
                    HookFaultMode::Ignore,
                    HookFaultMode::RespondTwice,
                ]),
                share: *rng.pick(&[1000, 1000, 500, 100]),
                to,
                ..FaultFields::default()
            };
            s.faults.push(Fault { kind: FaultKind::Hook, fields });
        }
    }
    s.faults.sort_by_key(|f| (f.fields.at, f.kind));
}
