//! Connects the search index to the hook system. The index receives three feeds: stored messages, edited or recalled
//! messages, and the lanes that have ended. A *lane* is one stream of updates to a message that was already sent, such
//! as the text of an AI reply.

use crate::entry::Document;
use crate::{Error, Search, limits};
use std::sync::Arc;
use std::time::Duration;
use wukong_api::api::hooks::{HookCall, HookItem, HookPayload, HookResult};
use wukong_api::api::{ChannelLocator, EventSync, FindMessages};
use wukong_api::config::{ChannelTypes, FeedConfig, HookConfig};
use wukong_api::error::{Refusal, StoreFault};
use wukong_api::ids::{ChannelKey, FeedKind, Receiver, kind};
use wukong_api::store::Record;
use wukong_api::store::events::Lane;
use wukong_api::store::hooks::EndedStream;
use wukong_hooks::{CallFuture, HookCaller};
use wukong_proto::events::parse_text;
use wukong_proto::{Actor, Text};

/// Returns the feed settings for the indexes `receivers`. The feeds exclude the messages that no query could return:
/// commands (messages with `sync_once`), and messages of temporary and live channels.
pub fn hook_config(receivers: impl IntoIterator<Item = Receiver>, max_backoff: Duration) -> HookConfig {
    let feed = |to, kind, batch_size| FeedConfig {
        batch_size,
        concurrency: limits::FEED_CONCURRENCY,
        timeout: limits::CALL_TIMEOUT,
        max_backoff,
        max_retry_age: limits::RETRY_AGE_MAX,
        channel_types: ChannelTypes::Except(
            (0..=u8::MAX).filter(|channel_type| kind::is_short_lived(*channel_type)).collect(),
        ),
        commands: Some(Vec::new()),
        ..FeedConfig::new(to, kind)
    };
    let feeds_for = |to| {
        [
            feed(to, FeedKind::Stored, limits::BATCH_SIZE),
            feed(to, FeedKind::Stream, limits::STREAM_BATCH_SIZE),
            feed(to, FeedKind::Updated, limits::BATCH_SIZE),
        ]
    };
    let feeds = receivers.into_iter().flat_map(feeds_for).collect();
    HookConfig { feeds, ..HookConfig::default() }
}

impl HookCaller for Search {
    fn call(self: Arc<Self>, call: HookCall) -> CallFuture {
        Box::pin(async move {
            let HookPayload::Notify { items, .. } = call.payload else {
                return HookResult::Failed("the search index is not an interceptor".into());
            };
            match self.index_items(call.to, items).await {
                Ok(()) => HookResult::Accepted,
                // These errors may be caused by a single message of the batch. `Failed` lets the shard isolate that
                // message, so that it does not block the other messages.
                Err(error @ Error::Core(Refusal::Invalid(_) | Refusal::Store(StoreFault::Corrupt))) => {
                    HookResult::Failed(error.to_string().into())
                }
                Err(error) => HookResult::Unavailable(error.to_string().into()),
            }
        })
    }
}

impl Search {
    /// Adds the messages in `items` to the index `to`, which may be on another node.
    async fn index_items(&self, to: Receiver, items: Vec<HookItem>) -> Result<(), Error> {
        let member = self.cluster_indexes.as_ref().map_or(Ok(None), |indexes| indexes.remote_member(to))?;
        let remote = self.cluster_indexes.as_ref().zip(member.as_deref());
        if remote.is_none() {
            self.check_space()?;
        }
        let add = |documents| async move {
            match remote {
                Some((indexes, member)) => indexes.send(member, documents).await,
                None => self.run_on(&self.writer, |index| index.add(documents)).await,
            }
        };
        let mut documents = Vec::new();
        let mut bytes = 0;
        for item in items {
            let (channel, generation, records) = match item {
                HookItem::Stored { channel, generation, record } => (channel, generation, vec![record]),
                HookItem::Stream(ended) => {
                    (ended.channel.clone(), ended.generation, self.stream_message(&ended).await?)
                }
                HookItem::Offline { .. } | HookItem::Status { .. } | HookItem::Members(_) | HookItem::Report(_) => {
                    continue;
                }
            };
            for record in records {
                // Always read the lanes from the store instead of taking them from the hook item, for two reasons. An
                // index rebuild delivers only stored messages, so it produces no items for ended lanes. Also, only the
                // store knows which lanes are private.
                let lanes = self.read_lanes(&channel, &record).await?;
                let stream_texts =
                    lanes.iter().filter(|l| l.status.is_terminal()).filter_map(|l| parse_text(&l.snapshot)).collect();
                let document = Document { channel: channel.clone(), generation, record, stream_texts };
                bytes += document.bytes();
                documents.push(document);
                if bytes >= limits::WRITE_BATCH_BYTES {
                    add(std::mem::take(&mut documents)).await?;
                    bytes = 0;
                }
            }
        }
        add(documents).await
    }

    /// Returns the message to which an ended lane belongs. The result is empty if the message is deleted or expired.
    async fn stream_message(&self, ended: &EndedStream) -> Result<Vec<Record>, Error> {
        let locator = ChannelLocator::new(Actor::Backend, ended.channel.id.clone(), ended.channel.kind);
        let seqs = vec![ended.seq];
        let ids = Vec::new();
        let client_msg_nos = Vec::new();
        let request = FindMessages { locator, seqs, ids, client_msg_nos, from_uid: Text::EMPTY };
        Ok(self.call_core(request).await?.messages)
    }

    /// Returns the lanes of a message that are not private, ordered by the seq of their last event.
    pub(super) async fn read_lanes(&self, channel: &ChannelKey, record: &Record) -> Result<Vec<Lane>, Error> {
        if !record.setting.stream() {
            return Ok(Vec::new());
        }
        let channel_id = channel.id.clone();
        let client_msg_no = record.client_msg_no.clone();
        let query = EventSync {
            channel_id,
            channel_type: channel.kind,
            client_msg_no,
            for_message_id: record.message_id,
            ..EventSync::new(Actor::Backend)
        };
        match self.call_core(query).await {
            // The message's channel id or `client_msg_no` is not valid in an event request, so the message cannot have
            // events.
            Err(Error::Core(Refusal::Invalid(_))) => Ok(Vec::new()),
            result => Ok(result?.lanes),
        }
    }
}
