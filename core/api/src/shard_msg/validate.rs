//! Validates shard messages from other nodes (cluster-and-raft 4.21).
//!
//! The code that handles shard messages trusts their content, because input from clients and the API is validated when
//! it enters the server. An invalid message from a faulty node could therefore crash this process, so messages from
//! other nodes are checked again. The checks do not detect well-formed messages with false content.
//!
//! The ids of slots, shards, connections and requests need no check, because every lookup handles a missing entry.

use super::{
    MsgRun, Notification, Push, PushAck, ReadJob, ReadKind, SendEvent, ShardMsg, ShardRequest, ShardResponse, Work,
};
use crate::clock::ClockMsg;
use crate::impairment::HealthMsg;
use crate::limits;
use wukong_base::ids::{ChannelKey, ShardAddr};
use wukong_proto::Text;

pub(super) fn are_valid_names<'a>(texts: impl IntoIterator<Item = &'a Text>) -> bool {
    texts.into_iter().all(|text| text.len() <= limits::SHARD_MSG_NAME_MAX)
}

pub(super) fn is_valid_channel(key: &ChannelKey) -> bool {
    key.id.len() <= limits::LINK_CHANNEL_ID_MAX
}

fn is_valid_audience(uids: &[Text]) -> bool {
    uids.len() <= limits::AUDIENCE_MAX && uids.iter().all(|uid| uid.len() <= limits::UID_MAX)
}

impl ShardMsg {
    /// Returns whether a correctly working shard `from` on another node could have sent this message to the shard `to`.
    pub fn is_valid(&self, from: ShardAddr, to: ShardAddr) -> bool {
        match self {
            Self::Work(Work::Connect(event)) => event.conn.shard == from && are_valid_names([&event.uid]),
            Self::Work(Work::ChannelSend(event)) => event.is_valid(from),
            Self::Work(Work::Push(push)) => push.is_valid(from),
            Self::Work(Work::Deliver { .. }) => true,
            Self::Request(ShardRequest::Invalidate { reply_to, .. } | ShardRequest::Lease { reply_to }) => {
                reply_to.shard == from
            }
            Self::Request(ShardRequest::Heads { reply_to, .. }) => *reply_to == from,
            Self::Request(ShardRequest::Dirty { reply_to, after, .. }) => {
                *reply_to == from && after.iter().all(is_valid_channel)
            }
            Self::Response(ShardResponse::Dirty { from: sender, channels, .. }) => {
                *sender == from && channels.iter().all(is_valid_channel)
            }
            Self::LeaderRequest(leader_request) => leader_request.request.is_valid(),
            Self::Response(ShardResponse::PushAck(ack)) => ack.is_valid(to),
            Self::Response(response) => response.can_cross_nodes_unwrapped(),
            // Only the requester knows which response to expect, so it checks it with `ShardRequest::accepts`.
            Self::LeaderResponse(_) => true,
            // The notifications in this arm never leave a process. Requests that are not matched above may cross nodes
            // only inside a `LeaderRequest`.
            Self::Request(_)
            | Self::Notification(
                Notification::Status { .. } | Notification::Transient { .. } | Notification::ReceiverHealthy { .. },
            ) => false,
            Self::Notification(Notification::StoreCheck(_) | Notification::FeatureLevel(_)) => false,
            Self::Notification(Notification::Hint(_) | Notification::DrainStarted { .. }) => false,
            Self::Notification(Notification::PresenceResync(resync)) => {
                are_valid_names(resync.conns.iter().map(|entry| &entry.uid))
            }
            Self::Notification(Notification::Clock(msg)) => {
                matches!(**msg, ClockMsg::Probe { .. } | ClockMsg::Reading { .. })
            }
            Self::Notification(Notification::Health(msg)) => matches!(msg, HealthMsg::Node(report)
                if report.own.node == from.node() && u8::try_from(report.peers.len()).is_ok()),
            Self::Notification(Notification::Topology(topology)) => topology.is_valid(),
            Self::Notification(Notification::ConfirmLeader { slots, .. }) => slots.is_sorted_by(|a, b| a.0 < b.0),
            Self::Notification(Notification::LeaderConfirmed { slots, .. }) => slots.is_sorted_by(|a, b| a < b),
            Self::Notification(_) => true,
            Self::Credit { count, .. } => *count as usize <= limits::SHARD_MSG_CREDIT_RETURN_MAX,
            Self::Run(run) => run.item_count() <= limits::MSG_RUN_ITEMS_MAX && run.has_valid_items(from, to),
        }
    }
}

impl ShardResponse {
    /// Returns whether this response may travel between nodes without a [`super::LeaderResponse`] around it.
    const fn can_cross_nodes_unwrapped(&self) -> bool {
        matches!(
            self,
            Self::Connected { .. }
                | Self::Forwarded { .. }
                | Self::Admitted { .. }
                | Self::Invalidated { .. }
                | Self::Lease { .. }
                | Self::Heads { .. }
        )
    }
}

impl MsgRun {
    fn has_valid_items(&self, from: ShardAddr, to: ShardAddr) -> bool {
        match self {
            Self::Sends(sends) => sends.iter().all(|send| send.is_valid(from)),
            Self::Outcomes(_) => true,
            Self::Pushes(pushes) => pushes.iter().all(|push| push.is_valid(from)),
            Self::PushAcks(acks) => acks.iter().all(|ack| ack.is_valid(to)),
            Self::Deliveries { bodies, targets } => targets.iter().all(|target| target.body < bodies.len()),
        }
    }
}

impl Push {
    fn is_valid(&self, from: ShardAddr) -> bool {
        self.id.reply_to.shard == from
    }
}

impl PushAck {
    fn is_valid(&self, to: ShardAddr) -> bool {
        self.id.reply_to.shard.node() == to.node()
    }
}

impl SendEvent {
    fn is_valid(&self, from: ShardAddr) -> bool {
        self.conn.shard == from
            && self.forward.is_some()
            && self.payload.len() <= limits::PAYLOAD_MAX
            && self.channel.as_ref().is_none_or(is_valid_channel)
            && are_valid_names([&self.from_uid, &self.client_msg_no, &self.stream_no, &self.topic])
            && are_valid_names(self.import_source().map(|original| &original.from_uid))
            && self.extras.as_ref().is_none_or(|extras| is_valid_audience(&extras.audience))
    }
}

impl ReadJob {
    pub(super) fn is_valid(&self) -> bool {
        let kind_is_valid = match &self.kind {
            ReadKind::Window { limit, .. } => *limit > 0,
            // The range may be empty (`from == to + 1`), but not reversed any further.
            ReadKind::Log { from, to, .. } => from.saturating_sub(1) <= *to,
            ReadKind::Find { ids, client_msg_nos, from_uid, .. } => {
                ids.len() + client_msg_nos.len() <= limits::FIND_MESSAGES_MAX
                    && are_valid_names(client_msg_nos)
                    && are_valid_names([from_uid])
            }
            ReadKind::Message(query) => are_valid_names([&query.client_msg_no, &query.from_uid]),
            ReadKind::Newest { .. } | ReadKind::Unread { .. } | ReadKind::Latest { .. } | ReadKind::Count { .. } => {
                true
            }
        };
        let recipients = if let super::Access::ForRecipients(_, uids) = &self.access { uids.as_slice() } else { &[] };
        kind_is_valid
            && is_valid_channel(&self.channel)
            && recipients.len() <= limits::OFFLINE_RECIPIENTS_MAX
            && are_valid_names(recipients.iter().chain([self.viewer.login_uid()]))
    }
}
