//! Who is told and who is asked (docs/guide/hooks.md). Plugins come and go, so the shell may hand in another one at any time.

use alloc::vec::Vec;
use core::time::Duration;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{ChannelKey, Feed, FeedKind, Receiver, channel, channel_type};
use wukong_base::limits;
use wukong_proto::Text;
use wukong_store::Record;

/// See the module. By default nobody is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HookConfig {
    /// Nothing becomes owed to a feed while it is not here; what was owed before waits until it is back.
    pub feeds: Vec<FeedConfig>,
    /// Asked before a message is accepted, in this order.
    pub interceptors: Vec<Interceptor>,
    /// [`Receiver::TOKEN_CHECK`] judges logins in place of the stored tokens, and has so long for it.
    pub token_check: Option<Duration>,
    /// Stored messages gather for so long when others were told of just before; `None`: `limits::HOOK_BATCH_DELAY`.
    pub batch_delay: Option<Duration>,
    /// System accounts of the data source, sorted.
    pub system_uids: Vec<Text>,
}

impl HookConfig {
    pub fn feeds_of(&self, kind: FeedKind) -> impl Iterator<Item = &FeedConfig> {
        self.feeds.iter().filter(move |f| f.feed.kind == kind)
    }

    #[must_use]
    pub fn has_feed(&self, kind: FeedKind) -> bool {
        self.feeds_of(kind).next().is_some()
    }
}

/// Some types of channels.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChannelTypes {
    Only(Vec<u8>),
    Except(Vec<u8>),
}

impl ChannelTypes {
    pub const ALL: Self = Self::Except(Vec::new());

    #[must_use]
    pub fn contains(&self, kind: u8) -> bool {
        match self {
            Self::Only(kinds) => kinds.contains(&kind),
            Self::Except(kinds) => !kinds.contains(&kind),
        }
    }
}

/// How one feed is served.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedConfig {
    pub feed: Feed,
    /// Items of one call, and calls of one shard that are under way at once.
    pub batch_size: u32,
    pub concurrency: u32,
    /// For one call.
    pub timeout: Duration,
    /// The longest pause after failures.
    pub max_backoff: Duration,
    /// What fails when it is older than this becomes a dead letter.
    pub max_retry_age: Duration,
    pub channel_types: ChannelTypes,
    /// `None`: commands are told like other messages. Else only those whose payload has one of these names as its `cmd`.
    pub commands: Option<Vec<Text>>,
    /// Of `Offline`: whoever has any connection is online, not only who has a master's.
    pub any_connection: bool,
    /// Of `Offline`: it is about these bots alone (sorted), who are not told what plugins and system accounts send.
    pub bots: Option<Vec<Text>>,
}

impl FeedConfig {
    /// As a webhook has it unless the operator says otherwise.
    #[must_use]
    pub fn new(to: Receiver, kind: FeedKind) -> Self {
        let (batch_size, concurrency) = match kind {
            FeedKind::Stored | FeedKind::Status => (limits::HOOK_BATCH, 1),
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
            channel_types: ChannelTypes::Except(excluded.into_iter().collect()),
            commands: None,
            any_connection: false,
            bots: None,
        }
    }

    /// Whether any message of this channel may be told.
    #[must_use]
    pub fn accepts_channel(&self, key: &ChannelKey) -> bool {
        let no_commands = self.commands.as_ref().is_some_and(Vec::is_empty);
        self.channel_types.contains(key.kind) && !(no_commands && channel::base_id(&key.id).len() < key.id.len())
    }

    /// Whether this message of such a channel is.
    #[must_use]
    pub fn accepts_record(&self, record: &Record) -> bool {
        if record.is_imported() && self.feed.to != Receiver::SEARCH {
            return false;
        }
        let Some(names) = self.commands.as_ref().filter(|_| record.flags.sync_once()) else { return true };
        wukong_proto::events::command_name(&record.payload).is_some_and(|name| names.contains(&name))
    }
}

/// Somebody who is asked before a message is accepted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Interceptor {
    pub receiver: Receiver,
    /// For one message. All checkers together have `limits::INTERCEPT_TIMEOUT`.
    pub timeout: Duration,
    /// Where it is asked.
    pub channel_types: ChannelTypes,
    /// Where messages pass when it does not answer; elsewhere they are refused with SystemError.
    pub fail_open: ChannelTypes,
}
