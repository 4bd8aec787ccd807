//! The index as a receiver of stored messages and of ended lanes.

use super::terms::Document;
use super::{Error, Search, limits};
use crate::{Answering, Caller};
use std::sync::Arc;
use wukong_api::api::hooks::{Asked, HookAnswer, HookCall, Item};
use wukong_api::api::{ApiAnswer, ApiRequest, EventSync, Place};
use wukong_api::config::{ChannelTypes, FeedConfig, HookConfig};
use wukong_api::error::{Refusal, StoreFault};
use wukong_api::ids::{ChannelKey, FeedKind, Receiver, kind};
use wukong_api::limits::HOOK_PAUSE_MAX;
use wukong_api::store::Record;
use wukong_api::store::events::Lane;
use wukong_api::store::hooks::EndedStream;
use wukong_proto::Text;
use wukong_proto::events::text_of;

/// Nobody could find commands, or messages of channels that are in no list of conversations.
pub fn config(search: &Search) -> HookConfig {
    let feed = |to, kind, batch| FeedConfig {
        batch,
        calls: limits::CALLS,
        timeout: limits::CALL_TIMEOUT,
        pause_max: if search.nodes.is_some() { limits::CLUSTER_PAUSE_MAX } else { HOOK_PAUSE_MAX },
        horizon: limits::HORIZON,
        channel_types: ChannelTypes::AllBut((0..=u8::MAX).filter(|number| !kind::of(*number).listed).collect()),
        commands: Some(Vec::new()),
        ..FeedConfig::new(to, kind)
    };
    let both = |(to, _)| [feed(to, FeedKind::Stored, limits::BATCH), feed(to, FeedKind::Stream, limits::STREAM_BATCH)];
    let feeds = search.receivers().into_iter().flat_map(both).collect();
    HookConfig { feeds, ..HookConfig::default() }
}

impl Caller for Search {
    fn call(self: Arc<Self>, call: HookCall) -> Answering {
        Box::pin(async move {
            let Asked::Tell { items, .. } = call.what else {
                return HookAnswer::Failed("search checks nothing".into());
            };
            match self.take(call.to, items).await {
                Ok(()) => HookAnswer::Accepted,
                // One message may be to blame, which must not hold up the others.
                Err(error @ Error::Core(Refusal::Invalid(_) | Refusal::Store(StoreFault::Corrupt))) => {
                    HookAnswer::Failed(error.to_string().into())
                }
                Err(error) => HookAnswer::Unavailable(error.to_string().into()),
            }
        })
    }
}

impl Search {
    async fn take(&self, to: Receiver, items: Vec<Item>) -> Result<(), Error> {
        let far = self.nodes.as_ref().filter(|nodes| nodes.own() != to);
        far.map_or_else(|| self.check_space(), |nodes| nodes.check_link(to))?;
        let add = |documents| async move {
            match far {
                Some(nodes) => nodes.send(to, documents).await,
                None => self.on(&self.writer, |index| index.add(documents)).await,
            }
        };
        let (mut documents, mut bytes) = (Vec::new(), 0);
        for item in items {
            let (channel, records) = match item {
                Item::Stored { channel, record } => (channel, vec![record]),
                Item::Stream(ended) => (ended.channel.clone(), self.messages_of(&ended).await?),
                Item::Offline { .. } | Item::Status { .. } => continue,
            };
            for record in records {
                // Read from the store, whatever the item says: a rebuild is told of no lanes, and only the store knows which are private.
                let lanes = self.lanes(&channel, &record).await?;
                let streamed =
                    lanes.iter().filter(|l| l.status.is_terminal()).filter_map(|l| text_of(&l.snapshot)).collect();
                let document = Document { channel: channel.clone(), record, streamed };
                bytes += document.bytes();
                documents.push(document);
                if bytes >= limits::WRITE_BYTES {
                    add(std::mem::take(&mut documents)).await?;
                    bytes = 0;
                }
            }
        }
        add(documents).await
    }

    /// Lanes belong to a `client_msg_no`; the message id of an event is only what its producer said.
    async fn messages_of(&self, ended: &EndedStream) -> Result<Vec<Record>, Error> {
        let at =
            Place { login_uid: Text::EMPTY, channel_id: ended.channel.id.clone(), channel_type: ended.channel.kind };
        let client_msg_nos = vec![ended.client_msg_no.clone()];
        match self.ask(ApiRequest::FindMessages { at, seqs: Vec::new(), ids: Vec::new(), client_msg_nos }).await? {
            ApiAnswer::Messages(page) => Ok(page.messages),
            _ => Err(Error::Unexpected),
        }
    }

    /// The lanes of a message that all its readers may see, by the seq of their last event.
    pub(super) async fn lanes(&self, channel: &ChannelKey, record: &Record) -> Result<Vec<Lane>, Error> {
        if !record.setting.stream() {
            return Ok(Vec::new());
        }
        let (channel_id, client_msg_no) = (channel.id.clone(), record.client_msg_no.clone());
        let query = EventSync {
            channel_id,
            channel_type: channel.kind,
            client_msg_no,
            shown_with: record.message_id,
            ..EventSync::default()
        };
        match self.ask(ApiRequest::EventSync(Box::new(query))).await {
            Ok(ApiAnswer::Events(lanes, _)) => Ok(lanes),
            // No event can name such a message.
            Err(Error::Core(Refusal::Invalid(_))) => Ok(Vec::new()),
            other => other.and(Err(Error::Unexpected)),
        }
    }
}
