//! Who is told and asked in a world, and what goes wrong with them. Without these lines nobody is.

use super::Scenario;
use super::fault::{Fault, Fields, Kind};
use super::line::{Span, Value, lines, words};
use crate::clock::{MS, SEC, US};
use crate::rng::Rng;
use core::time::Duration;
use wukong_api::config::{self, ChannelTypes, FeedConfig, HookConfig};
use wukong_api::ids::{FeedKind, Receiver};
use wukong_proto::Text;

/// Per mille of the drawn worlds that have hooks.
const SHARE: u32 = 333;

/// What a receiver does with a call during a `fault hook`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum How {
    /// Nobody looks at it, and the shell says so.
    Down,
    /// It answers with an error.
    Error,
    /// It takes most of the time that it has.
    Slow,
    /// It does what is asked, and answers when the time is over.
    Late,
    /// It does what is asked, and forgets to answer.
    Mute,
    /// It neither does anything nor answers.
    Deaf,
    /// It answers, and then says the opposite.
    Twice,
}

words! {
    How: "down" = How::Down, "error" = How::Error, "slow" = How::Slow, "late" = How::Late, "mute" = How::Mute,
        "deaf" = How::Deaf, "twice" = How::Twice;
    FeedKind: "stored" = FeedKind::Stored, "offline" = FeedKind::Offline, "status" = FeedKind::Status,
        "stream" = FeedKind::Stream;
}

lines! {
    /// What all receivers and checkers have in common.
    Hooks "hooks" {
        /// How long a call takes.
        answer: (u64, u64) = (100 * US, 5 * MS),
        /// Stored messages gather for so long; 0: as in production.
        gather: Span = Span(0),
        /// The back end judges logins, and has so long for one; 0: it does not.
        token: Span = Span(0),
        /// Mean time between two looks of the operator at dead letters; 0: only in the end.
        operator: Span = Span(0),
    }
}

lines! {
    /// One kind of event for one receiver.
    Feed "feed" {
        to: u8 = 0,
        kind: FeedKind = FeedKind::Stored,
        batch: u32 = 100,
        calls: u32 = 1,
        timeout: Span = Span(2 * SEC),
        /// The longest pause after failures.
        pause: Span = Span(SEC),
        horizon: Span = Span(86_400 * SEC),
        /// Per mille of the items that make every call fail that has one, until the receiver is mended in the end.
        poison: u32 = 0,
        /// A type of channels that is left out; 0: none.
        without: u8 = 0,
        commands: bool = true,
        /// Of `offline`: any connection counts as online; it is about so many users of the first population alone, as bots.
        any: bool = false,
        bots: u32 = 0,
    }
}

lines! {
    /// Somebody who is asked before a message is accepted.
    Checker "checker" {
        to: u8 = 2,
        timeout: Span = Span(500 * MS),
        /// Per mille of the messages that it refuses, and of the calls in which it makes up a new payload.
        deny: u32 = 0,
        change: u32 = 0,
        /// Messages pass when it does not answer.
        open: bool = false,
        /// A type of channels for which it is not asked; 0: none.
        without: u8 = 0,
    }
}

const fn duration(span: Span) -> Duration {
    Duration::from_nanos(span.0)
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
        (c.batch, c.calls) = (self.batch, self.calls);
        (c.timeout, c.pause_max, c.horizon) = (duration(self.timeout), duration(self.pause), duration(self.horizon));
        (c.channel_types, c.commands) = (ChannelTypes::AllBut(vec![self.without]), (!self.commands).then(Vec::new));
        (c.any_connection, c.bots) = (self.any, self.bot_uids());
        c
    }
}

impl Checker {
    #[must_use]
    pub fn receiver(&self) -> Receiver {
        Receiver(self.to.into())
    }

    fn config(&self) -> config::Checker {
        config::Checker {
            receiver: self.receiver(),
            timeout: duration(self.timeout),
            channel_types: ChannelTypes::AllBut(vec![self.without]),
            fail_open: if self.open { ChannelTypes::ALL } else { ChannelTypes::Only(Vec::new()) },
        }
    }
}

impl Scenario {
    /// What the shards are told of all this.
    #[must_use]
    pub fn hook_config(&self) -> HookConfig {
        let if_any = |span: Span| (span.0 > 0).then_some(duration(span));
        HookConfig {
            feeds: self.feeds.iter().map(Feed::config).collect(),
            checkers: self.checkers.iter().map(Checker::config).collect(),
            token_check: if_any(self.hooks.token),
            gather: if_any(self.hooks.gather),
            ..HookConfig::default()
        }
    }

    /// The same world, in which nobody is told or asked.
    #[must_use]
    pub fn without_hooks(mut self) -> Self {
        self.faults.retain(|f| f.kind != Kind::Hook);
        Self { hooks: Hooks::default(), feeds: Vec::new(), checkers: Vec::new(), ..self }
    }

    /// The same world, with the hooks that its seed draws.
    #[must_use]
    pub fn with_hooks(self) -> Self {
        let mut s = self.without_hooks();
        let rng = &mut Rng::fork(s.seed, "hooks", 0);
        s.hooks = Hooks {
            answer: *rng.pick(&[(10 * US, 200 * US), (100 * US, 5 * MS), (MS, 30 * MS)]),
            gather: Span(*rng.pick(&[0, 0, MS, 50 * MS])),
            token: Span(if rng.chance(250) { *rng.pick(&[200 * MS, 2 * SEC]) } else { 0 }),
            operator: Span(if rng.chance(500) { s.run.length.0 / 4 } else { 0 }),
        };
        for (to, share) in [(0, 750), (16, 250)] {
            for kind in FeedKind::ALL {
                s.feeds.extend(rng.chance(share).then(|| feed(rng, to, kind)));
            }
        }
        for (to, share) in [(2, 450), (17, 200)] {
            s.checkers.extend(rng.chance(share).then(|| checker(rng, to)));
        }
        faults(rng, &mut s);
        s
    }

    /// The same, if its seed is one of those that have hooks.
    pub(super) fn perhaps_with_hooks(self) -> Self {
        if Rng::fork(self.seed, "has hooks", 0).chance(SHARE) { self.with_hooks() } else { self }
    }

    pub(super) fn check_hooks(&self) -> Result<(), String> {
        if self.feeds.iter().any(|f| f.batch == 0 || f.calls == 0) {
            return Err("feed: batch and calls must be above 0".into());
        }
        if self.feeds.iter().enumerate().any(|(i, f)| self.feeds[..i].iter().any(|o| o.id() == f.id())) {
            return Err("feed: two have the same `to` and `kind`".into());
        }
        if self.checkers.iter().enumerate().any(|(i, c)| self.checkers[..i].iter().any(|o| o.to == c.to)) {
            return Err("checker: two have the same `to`".into());
        }
        Ok(())
    }
}

fn feed(rng: &mut Rng, to: u8, kind: FeedKind) -> Feed {
    let offline = kind == FeedKind::Offline;
    Feed {
        to,
        kind,
        batch: *rng.pick(&[1, 3, 10, 100]),
        calls: *rng.pick(&[1, 2, 16]),
        timeout: Span(*rng.pick(&[200 * MS, 2 * SEC, 10 * SEC])),
        pause: Span(*rng.pick(&[200 * MS, SEC, 10 * SEC])),
        horizon: Span(*rng.pick(&[2, 10, 86_400, 86_400, 86_400]) * SEC),
        poison: *rng.pick(&[0, 0, 0, 3, 20]) * if kind == FeedKind::Stream { 10 } else { 1 },
        without: *rng.pick(&[0, 0, 0, 0, 1, 2]),
        commands: rng.chance(700),
        any: offline && rng.chance(500),
        bots: if offline && to > 0 && rng.chance(500) { 3 } else { 0 },
    }
}

fn checker(rng: &mut Rng, to: u8) -> Checker {
    Checker {
        to,
        timeout: Span(*rng.pick(&[100 * MS, 500 * MS, 3 * SEC])),
        deny: *rng.pick(&[0, 50, 200]),
        change: *rng.pick(&[0, 300, 1000]),
        open: rng.chance(500),
        without: *rng.pick(&[0, 0, 0, 1, 2]),
    }
}

fn faults(rng: &mut Rng, s: &mut Scenario) {
    let token = (s.hooks.token.0 > 0).then_some(Receiver::TOKEN_CHECK.0 as u8);
    let mut all: Vec<u8> = s.feeds.iter().map(|f| f.to).chain(s.checkers.iter().map(|c| c.to)).chain(token).collect();
    all.dedup();
    let length = s.run.length.0;
    for to in all {
        for _ in 0..*rng.pick(&[0, 1, 2, 5]) {
            let fields = Fields {
                at: Span(rng.below(length) / US * US),
                span: Span(rng.between(length / 50, length / 2).min(100 * SEC) / US * US),
                how: *rng.pick(&[How::Down, How::Error, How::Slow, How::Late, How::Mute, How::Deaf, How::Twice]),
                share: *rng.pick(&[1000, 1000, 500, 100]),
                to,
                ..Fields::default()
            };
            s.faults.push(Fault { kind: Kind::Hook, fields });
        }
    }
    s.faults.sort_by_key(|f| (f.fields.at, f.kind));
}
