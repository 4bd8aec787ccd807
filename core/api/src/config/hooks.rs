//! The hook configuration (docs/guide/hooks.md).
//!
//! A *receiver* is a target of hook calls: a webhook, a plugin or the search index. A *feed* delivers one kind of event
//! to one receiver, and stores its pending events as *hook tasks*. An *interceptor* is a receiver that checks each
//! message before the server accepts it.
//!
//! Plugins can start and stop at any time, so the runtime may replace the configuration while a shard runs.

use super::limits;
use alloc::vec::Vec;
use core::time::Duration;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{ChannelKey, Feed, FeedKind, Receiver, channel, channel_type};
use wukong_proto::Text;
use wukong_store::Record;
use wukong_store::tables::messages::update_hooks::UpdateHookParams;

/// The feeds, interceptors and token check of a shard. The default has none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HookConfig {
    /// The active feeds. A feed that is not listed gets no new hook tasks, and its existing tasks wait until it is
    /// listed again.
    pub feeds: Vec<FeedConfig>,
    /// The interceptors that check each message before it is accepted, in call order.
    pub interceptors: Vec<Interceptor>,
    /// The timeout of the external token check. If set, [`Receiver::TOKEN_CHECK`] validates logins, and the stored
    /// tokens are not used.
    pub token_check: Option<Duration>,
    /// The minimum interval between two batches of newly stored messages. Messages that are stored in the meantime are
    /// collected for the next batch. The interval grows under high load. `None` means `limits::HOOK_BATCH_DELAY`.
    pub batch_delay: Option<Duration>,
    /// The uids of the system accounts that were fetched from the backend (`datasource.addr`), sorted.
    pub system_uids: Vec<Text>,
    /// The version of the cluster's plugin settings from which `feeds` is derived, or 0 if there are none. A node wins
    /// no election of a regular slot while a linked node has a higher version.
    pub plugin_version: u64,
}

impl HookConfig {
    /// Returns the feeds of the given kind.
    pub fn feeds_of(&self, kind: FeedKind) -> impl Iterator<Item = &FeedConfig> {
        self.feeds.iter().filter(move |f| f.feed.kind == kind)
    }

    /// Returns whether any feed of the given kind is configured.
    #[must_use]
    pub fn has_feed(&self, kind: FeedKind) -> bool {
        self.feeds_of(kind).next().is_some()
    }

    /// Returns the receivers of an event of `kind` in `channel`. `now_ms` is the time of the steady clock.
    #[must_use]
    pub fn update_params(&self, kind: FeedKind, channel: &ChannelKey, now_ms: u64) -> UpdateHookParams {
        let feeds = self.feeds_of(kind).filter(|config| config.accepts_channel(channel));
        UpdateHookParams { receivers: feeds.map(|config| config.feed.to).collect(), now_ms }
    }
}

/// A set of channel types.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChannelTypes {
    /// Only the listed types.
    Only(Vec<u8>),
    /// All types except the listed ones.
    Except(Vec<u8>),
}

impl ChannelTypes {
    /// The set of all channel types.
    pub const ALL: Self = Self::Except(Vec::new());

    /// Returns whether the set contains the channel type `kind`.
    #[must_use]
    pub fn contains(&self, kind: u8) -> bool {
        match self {
            Self::Only(kinds) => kinds.contains(&kind),
            Self::Except(kinds) => !kinds.contains(&kind),
        }
    }
}

/// The delivery settings and filters of one feed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedConfig {
    /// The feed's receiver and event kind.
    pub feed: Feed,
    /// The maximum number of events per call.
    pub batch_size: u32,
    /// The maximum number of calls in flight per shard.
    pub concurrency: u32,
    /// The timeout of one call.
    pub timeout: Duration,
    /// The maximum backoff between retries.
    pub max_backoff: Duration,
    /// The age limit for retries. If the delivery of an event fails and the event is older than this limit, it is no
    /// longer retried automatically. It is stored as a *dead letter* for an operator to handle.
    pub max_retry_age: Duration,
    /// The maximum size in bytes of the recipient lists that one shard adds to the backlog on disk. Above it, new
    /// events are dropped. Applies to `Offline` feeds only.
    pub backlog_bytes_max: usize,
    /// The channel types whose messages are delivered.
    pub channel_types: ChannelTypes,
    /// The names of the commands (`sync_once` messages) to deliver, matched against the `cmd` field of the payload.
    /// `None` delivers all commands. Other messages are not affected.
    pub commands: Option<Vec<Text>>,
    /// If `true`, a user with any connection counts as online. If `false`, only a connection whose device level is
    /// master counts. Applies to `Offline` feeds only.
    pub any_connection: bool,
    /// The uids of bots, sorted. If set, the feed reports only these recipients. The feed then also omits messages from
    /// plugins and system accounts, because automatic replies could loop forever. Applies to `Offline` feeds only.
    pub bots: Option<Vec<Text>>,
}

impl FeedConfig {
    /// Creates a feed with the default settings of a webhook.
    #[must_use]
    pub fn new(to: Receiver, kind: FeedKind) -> Self {
        let (batch_size, concurrency) = match kind {
            FeedKind::Stored | FeedKind::Status | FeedKind::Updated | FeedKind::Members | FeedKind::Reports => {
                (limits::HOOK_BATCH, 1)
            }
            FeedKind::Offline | FeedKind::Stream => (1, limits::HOOK_CONCURRENCY),
        };
        let excluded = (kind == FeedKind::Offline).then_some(channel_type::AGENT);
        Self {
            feed: Feed { to, kind },
            batch_size,
            concurrency,
            timeout: limits::HOOK_TIMEOUT,
            max_backoff: limits::HOOK_BACKOFF_MAX,
            max_retry_age: limits::HOOK_RETRY_AGE_MAX,
            backlog_bytes_max: limits::HOOK_BACKLOG_BYTES_MAX,
            channel_types: ChannelTypes::Except(excluded.into_iter().collect()),
            commands: None,
            any_connection: false,
            bots: None,
        }
    }

    /// Returns whether the feed may deliver any message of this channel.
    #[must_use]
    pub fn accepts_channel(&self, key: &ChannelKey) -> bool {
        let no_commands = self.commands.as_ref().is_some_and(Vec::is_empty);
        // Commands are stored in separate command channels, whose ids end with a suffix that `base_id` removes. A feed
        // that delivers no commands skips those channels.
        self.channel_types.contains(key.kind) && !(no_commands && channel::base_id(&key.id).len() < key.id.len())
    }

    /// Returns whether the feed delivers this message, given that it accepts the message's channel.
    #[must_use]
    pub fn accepts_record(&self, record: &Record) -> bool {
        // An imported message comes from another server, which has already run its hooks. Only the search index still
        // needs the message. A later edit happens on this server, so it is reported.
        if record.is_imported() && !self.feed.to.is_search() && self.feed.kind != FeedKind::Updated {
            return false;
        }
        let Some(names) = self.commands.as_ref().filter(|_| record.flags.sync_once()) else { return true };
        wukong_proto::events::command_name(&record.payload).is_some_and(|name| names.contains(&name))
    }
}

/// A receiver that checks each message before it is accepted, and can reject it or change its payload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Interceptor {
    /// The receiver to call.
    pub receiver: Receiver,
    /// The timeout for checking one message. All interceptors together are limited to `limits::INTERCEPT_TIMEOUT`.
    pub timeout: Duration,
    /// The maximum number of calls in flight from all shards of the node together. `u32::MAX` means no limit.
    pub concurrency: u32,
    /// The channel types whose messages are checked.
    pub channel_types: ChannelTypes,
    /// The channel types whose messages are accepted if the interceptor does not respond. Messages of other channel
    /// types are rejected with `SystemError` in that case.
    pub fail_open: ChannelTypes,
    /// Whether the messages of the backend and of system accounts are checked too.
    pub checks_trusted: bool,
}

impl Interceptor {
    /// Returns whether the interceptor checks a message. `is_trusted` is `true` for the backend and system accounts.
    #[must_use]
    pub fn applies_to(&self, channel_type: u8, is_trusted: bool) -> bool {
        self.channel_types.contains(channel_type) && (self.checks_trusted || !is_trusted)
    }
}
