//! The subscriptions and hint topics of a [`Client`](crate::Client). The server keeps them only as long as the
//! connection, so the client repeats them after each reconnect.

use std::collections::{BTreeMap, BTreeSet};

use tokio::sync::{OwnedSemaphorePermit, oneshot};
use wukong_proto::hints::{Hint, HintTopic};
use wukong_proto::{Event, ReasonCode, SubAck};

use crate::client::{EndReason, Notification};
use crate::connection::Connection;
use crate::message::Channel;

/// An error from [`Client::subscribe`](crate::Client::subscribe) or [`unsubscribe`](crate::Client::unsubscribe).
#[derive(Clone, Debug, thiserror::Error)]
pub enum SubscribeError {
    /// The request was rejected with this reason code, for example because the channel is a private group.
    #[error("the subscription was rejected: {0}")]
    Refused(ReasonCode),
    /// The client ended before the server responded.
    #[error(transparent)]
    Ended(EndReason),
}

/// A SUB or UNSUB whose caller waits for the SUBACK.
#[derive(Debug)]
pub(crate) struct SubRequest {
    pub channel: Channel,
    /// `false` for an UNSUB.
    pub is_subscribe: bool,
    pub result_tx: oneshot::Sender<ReasonCode>,
    /// Counts the request toward `UNACKED_SENDS_MAX`.
    pub _permit: OwnedSemaphorePermit,
}

/// The state that the worker restores on each new connection.
#[derive(Default)]
pub(crate) struct Subscriptions {
    /// The channels whose latest request is a SUB that the server has not rejected or ended.
    channels: BTreeSet<Channel>,
    topics: BTreeSet<HintTopic>,
    /// The requests without a SUBACK, by `sub_no`.
    pending: BTreeMap<u64, SubRequest>,
    last_sub_no: u64,
}

impl Subscriptions {
    /// Queues all opt-ins, subscriptions and unanswered requests on a new connection.
    pub fn restore(&mut self, connection: &mut Connection) {
        self.topics.iter().for_each(|topic| connection.enable_hints(*topic));
        for channel in self.channels.iter().filter(|channel| !self.has_pending(channel)) {
            // The same frame was encoded for an earlier connection, so this cannot fail.
            let _ = connection.subscribe("restore", channel);
        }
        for request in std::mem::take(&mut self.pending).into_values() {
            self.start(request, Some(connection));
        }
    }

    /// Opts in to `topic`. `connection` is `None` while the worker is reconnecting.
    pub fn enable_hints(&mut self, topic: HintTopic, connection: Option<&mut Connection>) {
        self.topics.insert(topic);
        if let Some(connection) = connection {
            connection.enable_hints(topic);
        }
    }

    /// Sends `request`, or keeps it for the next connection if `connection` is `None`.
    pub fn start(&mut self, request: SubRequest, connection: Option<&mut Connection>) {
        self.last_sub_no += 1;
        self.channels.remove(&request.channel);
        let queue = if request.is_subscribe { Connection::subscribe } else { Connection::unsubscribe };
        if connection.is_some_and(|to| queue(to, &self.last_sub_no.to_string(), &request.channel).is_err()) {
            let _ = request.result_tx.send(ReasonCode::CHANNEL_ID_ERROR);
            return;
        }
        self.channels.extend(request.is_subscribe.then(|| request.channel.clone()));
        self.pending.insert(self.last_sub_no, request);
    }

    /// Completes the request of `ack`. Returns a notification if the server has ended an existing subscription.
    pub fn on_sub_ack(&mut self, ack: &SubAck) -> Option<Notification> {
        let request = ack.sub_no.parse::<u64>().ok().and_then(|sub_no| self.pending.remove(&sub_no));
        let named = || Channel { id: ack.channel_id.as_str().to_owned(), kind: ack.channel_type };
        let channel = request.as_ref().map_or_else(named, |request| request.channel.clone());
        // A later request for the same channel decides whether it stays subscribed.
        let has_ended =
            ack.reason != ReasonCode::SUCCESS && !self.has_pending(&channel) && self.channels.remove(&channel);
        let Some(request) = request else {
            return has_ended.then_some(Notification::Unsubscribed(channel, ack.reason));
        };
        // The caller may have dropped its future.
        let _ = request.result_tx.send(ack.reason);
        None
    }

    /// Returns the notification for `event`, or `None` if the event belongs to no enabled topic.
    pub fn on_event(&self, event: &Event) -> Option<Notification> {
        if self.topics.is_empty() {
            return None;
        }
        if let Some(topic) = event.kind.strip_suffix(".ready").and_then(HintTopic::from_name) {
            return Some(Notification::HintsReady(topic));
        }
        let (id, kind, hint) = Hint::parse(event)?;
        Some(Notification::Hint(Channel { id: id.as_str().to_owned(), kind }, hint))
    }

    fn has_pending(&self, channel: &Channel) -> bool {
        self.pending.values().any(|request| request.channel == *channel)
    }
}
