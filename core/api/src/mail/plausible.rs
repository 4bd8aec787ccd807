//! What no sound node sends to another (cluster-and-raft 4.21). Machines trust their mail, since the edges have checked what it is made of.
//! A peer with a defect must not end this process through that trust, so its mail is looked at once more. Lies are not found here.
//!
//! Numbers of slots, shards, connections and tickets need no check: whoever looks one up expects that it may not be there.

use super::{Answer, EventJob, Mail, Notice, Question, ReadJob, SendEvent, Want, Work};
use wukong_base::ids::{ChannelKey, ShardAddr};
use wukong_base::limits;
use wukong_proto::Text;

fn are_names<'a>(texts: impl IntoIterator<Item = &'a Text>) -> bool {
    texts.into_iter().all(|text| text.len() <= limits::MAIL_NAME_MAX)
}

fn is_channel(key: &ChannelKey) -> bool {
    key.id.len() <= limits::LINK_CHANNEL_ID_MAX
}

fn is_audience(uids: &[Text]) -> bool {
    uids.len() <= limits::AUDIENCE_MAX && uids.iter().all(|uid| uid.len() <= limits::UID_MAX)
}

impl Mail {
    /// Whether the shard `from` of another node may have sent it to the shard `to`.
    pub fn is_plausible(&self, from: ShardAddr, to: ShardAddr) -> bool {
        match self {
            Self::Work(Work::Connect(event)) => event.conn.shard == from && are_names([&event.uid]),
            Self::Work(Work::ChannelSend(event)) => event.conn.shard == from && event.is_plausible(),
            Self::Work(Work::SlotPush(push)) => push.id.back.shard == from,
            Self::Work(Work::Deliver { .. }) => true,
            Self::Question(Question::Forget { back, .. } | Question::Lease { back }) => back.shard == from,
            Self::Question(Question::Heads { back, .. }) => *back == from,
            Self::Question(Question::Dirty { back, after, .. }) => *back == from && after.iter().all(is_channel),
            Self::Answer(Answer::Dirty { by, channels, .. }) => *by == from && channels.iter().all(is_channel),
            Self::Ask(ask) => ask.question.is_plausible(),
            Self::Answer(Answer::Pushed(receipt)) => receipt.id.back.shard.node() == to.node(),
            Self::Answer(answer) => answer.crosses_alone(),
            // Only its asker knows what it should be.
            Self::Told(_) => true,
            // These stay within a process.
            Self::Work(Work::Push(_))
            | Self::Question(_)
            | Self::Notice(Notice::Status { .. } | Notice::Transient { .. } | Notice::Accepting { .. }) => false,
            Self::Notice(Notice::RollCall(call)) => are_names(call.conns.iter().map(|entry| &entry.uid)),
            Self::Notice(_) => true,
            Self::Credit { count, .. } => *count as usize <= limits::MAIL_CREDIT_PLAUSIBLE,
        }
    }
}

impl Answer {
    /// Whether it travels between nodes outside of a [`super::Told`].
    const fn crosses_alone(&self) -> bool {
        matches!(
            self,
            Self::Connected { .. }
                | Self::Forwarded { .. }
                | Self::Forgot { .. }
                | Self::Lease { .. }
                | Self::Heads { .. }
        )
    }

    /// Whether it is of the kind of this question to a leader, and for whoever asked it.
    pub fn fits(&self, question: &Question) -> bool {
        match (question, self) {
            (Question::Membership { back, .. }, Self::Membership { channel, .. }) => back.who == *channel,
            (Question::Memberships(due), Self::Memberships { owed, .. }) => due.back.who == *owed,
            (Question::SendBan { back, .. }, Self::SendBan { conn, .. }) => back.who == *conn,
            (Question::Pair(ask), Self::Pair { channel, .. }) => ask.back.who == *channel,
            (Question::Read(job), Self::Read { reader, .. }) => job.back.who == *reader,
            (Question::Event(job), Self::Event { call, .. }) => job.back.who == *call,
            (Question::Call { back, .. }, Self::Call { call, .. }) => back.who == *call,
            (Question::Online { back, .. }, Self::Online { call, .. })
            | (Question::Propose { back, .. }, Self::Proposed { call, .. })
            | (Question::Delete { back, .. }, Self::Deleted { call, .. }) => back.who == *call,
            _ => false,
        }
    }
}

impl Question {
    fn is_plausible(&self) -> bool {
        match self {
            Self::Membership { uid, channel, .. } => are_names([uid]) && is_channel(channel),
            // Two rows are read for each user.
            Self::Memberships(due) => {
                2 * due.uids.len() <= limits::READ_SET_MAX && are_names(&due.uids) && is_channel(&due.channel)
            }
            Self::SendBan { uid, .. } => are_names([uid]),
            Self::Pair(ask) => are_names([&ask.person, &ask.sender]),
            Self::Read(job) => job.is_plausible(),
            Self::Event(job) => job.is_plausible(),
            Self::Propose { slot, command, .. } => command.reads(*slot).len() <= limits::READ_SET_MAX,
            Self::Delete { channel, .. } => is_channel(channel),
            // A call is forwarded as its caller made it, and checked where it is served.
            Self::Call { .. } | Self::Online { .. } => true,
            Self::Forget { .. } | Self::Lease { .. } | Self::Heads { .. } | Self::Dirty { .. } => false,
            Self::Check(_) | Self::Token { .. } => false,
        }
    }
}

impl SendEvent {
    fn is_plausible(&self) -> bool {
        self.forward.is_some()
            && self.payload.len() <= limits::PAYLOAD_MAX
            && self.channel.as_ref().is_none_or(is_channel)
            && are_names([&self.from_uid, &self.client_msg_no, &self.stream_no, &self.topic])
            && are_names(self.original().map(|original| &original.from_uid))
            && self.extras.as_ref().is_none_or(|extras| is_audience(&extras.audience))
    }
}

impl ReadJob {
    fn is_plausible(&self) -> bool {
        let wanted = match &self.want {
            Want::Window { limit, .. } => *limit > 0,
            Want::Log { from, to, .. } => from.saturating_sub(1) <= *to,
            Want::Find { ids, client_msg_nos, .. } => {
                ids.len() + client_msg_nos.len() <= limits::FIND_MAX && are_names(client_msg_nos)
            }
            Want::Newest { .. } | Want::Unread { .. } | Want::Latest { .. } => true,
        };
        wanted && is_channel(&self.channel) && are_names([&self.viewer])
    }
}

impl EventJob {
    fn is_plausible(&self) -> bool {
        self.event.check().is_ok() && is_channel(&self.channel) && is_audience(&self.for_some.audience)
    }
}
