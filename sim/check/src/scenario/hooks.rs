//! The `hooks`, `feed` and `interceptor` lines of a scenario.
//!
//! A *hook* is a call from the server to a *receiver*, such as a webhook or a plugin. A *dead letter* holds hook events
//! that the server has stopped retrying.
//!
//! A scenario without these lines runs without hooks.

use super::Scenario;
use super::fault::FaultKind;
use super::line::{Nanos, Value, lines, words};
use crate::clock::{MS, SEC, US};
use anyhow::{Result, anyhow};
use core::time::Duration;
use wukong_api::config::{self, ChannelTypes, FeedConfig, HookConfig};
use wukong_api::ids::{FeedKind, Receiver};
use wukong_proto::Text;

/// The behavior of a receiver during a `hook` fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HookFaultMode {
    /// The receiver is unreachable, and the runtime reports it as unavailable.
    Down,
    /// The receiver responds with an error.
    Error,
    /// The receiver responds after 50% to 100% of the timeout.
    Slow,
    /// The receiver processes the call but responds after the timeout.
    Late,
    /// The receiver processes the call but never responds.
    NoResponse,
    /// The receiver neither processes the call nor responds.
    Ignore,
    /// The receiver responds, and then responds again with the opposite result.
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
        "stream" = FeedKind::Stream,
        "updated" = FeedKind::Updated,
        "members" = FeedKind::Members,
        "reports" = FeedKind::Reports;
}

lines! {
    /// The `hooks` line: settings shared by all receivers and interceptors.
    Hooks "hooks" {
        /// Range of the latency of a hook call, in nanoseconds.
        latency: (u64, u64) = (100 * US, 5 * MS),
        /// Duration for which stored messages are batched before a call. 0 selects the production default.
        batch_delay: Nanos = Nanos(0),
        /// Timeout of the hook call that asks the backend to check a login token. 0 disables that hook.
        token_timeout: Nanos = Nanos(0),
        /// Mean interval at which the simulated operator inspects dead letters. With 0, the operator does so only at
        /// the end of the run.
        operator_interval: Nanos = Nanos(0),
    }
}

lines! {
    /// A `feed` line: one kind of event that is delivered to one receiver.
    Feed "feed" {
        /// ID of the receiver.
        to: u8 = 0,
        /// The kind of event: `stored`, `offline`, `status` or `stream`.
        kind: FeedKind = FeedKind::Stored,
        /// Maximum number of items per call. Must be above 0.
        batch: u32 = 100,
        /// Maximum number of calls in flight per shard. Must be above 0.
        concurrency: u32 = 1,
        /// Timeout of one call.
        timeout: Nanos = Nanos(2 * SEC),
        /// Maximum delay between retries after failures.
        max_backoff: Nanos = Nanos(SEC),
        /// Age above which a failing item becomes a dead letter.
        max_retry_age: Nanos = Nanos(86_400 * SEC),
        /// Fraction of the items (events) that are poison, per mille. The receiver rejects every call that contains a
        /// poison item, until the receiver is repaired at the end of the run.
        poison: u32 = 0,
        /// A channel type that the feed excludes. 0 excludes none.
        exclude_type: u8 = 0,
        /// Whether the feed includes commands (messages with the `sync_once` flag).
        commands: bool = true,
        /// In an `offline` feed, whether any connection makes a user count as online. If `false`, only a connection
        /// with the master device level does.
        any_connection: bool = false,
        /// If above 0, an `offline` feed covers only this many users of the first population, which act as bots.
        bots: u32 = 0,
    }
}

lines! {
    /// An `interceptor` line: a receiver that the server calls before it accepts a message.
    Interceptor "interceptor" {
        /// ID of the receiver.
        to: u8 = 2,
        /// Timeout of one call.
        timeout: Nanos = Nanos(500 * MS),
        /// Fraction of the messages that the interceptor rejects, per mille.
        deny: u32 = 0,
        /// Fraction of the calls in which the interceptor replaces the payload, per mille.
        rewrite: u32 = 0,
        /// Whether messages are accepted when the call fails or times out.
        fail_open: bool = false,
        /// A channel type for which the interceptor is not called. 0 excludes none.
        exclude_type: u8 = 0,
    }
}

const fn duration(nanos: Nanos) -> Duration {
    Duration::from_nanos(nanos.0)
}

impl Feed {
    /// Returns the server's identifier of this feed.
    #[must_use]
    pub fn id(&self) -> wukong_api::ids::Feed {
        wukong_api::ids::Feed { to: Receiver(self.to.into()), kind: self.kind }
    }

    /// Returns the sorted uids of the feed's bots, or `None` if the feed covers all users.
    #[must_use]
    pub fn bot_uids(&self) -> Option<Vec<Text>> {
        let mut uids: Vec<Text> = (0..self.bots).map(|n| format!("p0u{n}").into()).collect();
        uids.sort();
        (self.bots > 0).then_some(uids)
    }

    fn config(&self, channel_types: ChannelTypes) -> FeedConfig {
        let mut c = FeedConfig::new(self.id().to, self.kind);
        c.batch_size = self.batch;
        c.concurrency = self.concurrency;
        c.timeout = duration(self.timeout);
        c.max_backoff = duration(self.max_backoff);
        c.max_retry_age = duration(self.max_retry_age);
        c.channel_types = channel_types;
        c.commands = (!self.commands).then(Vec::new);
        c.any_connection = self.any_connection;
        c.bots = self.bot_uids();
        c
    }
}

impl Interceptor {
    /// Returns the server's identifier of this interceptor's receiver.
    #[must_use]
    pub fn receiver(&self) -> Receiver {
        Receiver(self.to.into())
    }

    fn config(&self, channel_types: ChannelTypes) -> config::Interceptor {
        config::Interceptor {
            receiver: self.receiver(),
            timeout: duration(self.timeout),
            concurrency: u32::MAX,
            channel_types,
            fail_open: if self.fail_open { ChannelTypes::ALL } else { ChannelTypes::Only(Vec::new()) },
            checks_trusted: false,
        }
    }
}

impl Scenario {
    /// Returns the hook configuration for the shards.
    #[must_use]
    pub fn hook_config(&self) -> HookConfig {
        let if_nonzero = |nanos: Nanos| (nanos.0 > 0).then_some(duration(nanos));
        let without = |kind| ChannelTypes::Except(vec![kind, super::registers::CHANNEL_TYPE]);
        HookConfig {
            feeds: self.feeds.iter().map(|feed| feed.config(without(feed.exclude_type))).collect(),
            interceptors: self.interceptors.iter().map(|line| line.config(without(line.exclude_type))).collect(),
            token_check: if_nonzero(self.hooks.token_timeout),
            batch_delay: if_nonzero(self.hooks.batch_delay),
            ..HookConfig::default()
        }
    }

    /// Removes all hooks and hook faults from the scenario.
    #[must_use]
    pub fn without_hooks(mut self) -> Self {
        self.faults.retain(|f| f.kind != FaultKind::Hook);
        Self { hooks: Hooks::default(), feeds: Vec::new(), interceptors: Vec::new(), ..self }
    }

    pub(super) fn check_hooks(&self) -> Result<()> {
        if self.feeds.iter().any(|f| f.batch == 0 || f.concurrency == 0) {
            return Err(anyhow!("feed: batch and concurrency must be above 0"));
        }
        if self.feeds.iter().enumerate().any(|(i, f)| self.feeds[..i].iter().any(|o| o.id() == f.id())) {
            return Err(anyhow!("feed: two lines have the same `to` and `kind`"));
        }
        if self.interceptors.iter().enumerate().any(|(i, c)| self.interceptors[..i].iter().any(|o| o.to == c.to)) {
            return Err(anyhow!("interceptor: two lines have the same `to`"));
        }
        Ok(())
    }
}
