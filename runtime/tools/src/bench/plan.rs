//! Builds the `Plan` of each message workload: its users, its channels, and the connections that send to each channel
//! (*senders*) or receive from it (*receivers*). Groups are created on the server through the HTTP API.

use anyhow::Result;
use wukong_proto::Text;

use super::check::ChannelCheck;
use super::net::ConnIndex;
use super::target::Target;

/// The type of a channel between two users.
pub const PERSON: u8 = 1;
/// The type of a group channel.
pub const GROUP: u8 = 2;

/// A channel of a run. Its senders send in round-robin order, and its receivers never send to it.
#[derive(Clone, Debug)]
pub struct ChannelSpec {
    /// The `channel_id` in a SEND: the recipient's uid, or the group ID.
    pub send_channel_id: Text,
    /// The `channel_id` in a RECV: the sender's uid, or the group ID.
    pub recv_channel_id: Text,
    /// The channel type on the wire: `PERSON` or `GROUP`.
    pub channel_type: u8,
    /// The connections that send to the channel.
    pub senders: Vec<ConnIndex>,
    /// The connections that receive from the channel, in ascending order.
    pub receivers: Vec<ConnIndex>,
    /// The uid used to read the channel's messages back through the HTTP API.
    pub reader: Text,
}

/// All connections and channels of a run.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    /// The uid of each connection, indexed by `ConnIndex`.
    pub uids: Vec<String>,
    pub channels: Vec<ChannelSpec>,
}

impl ChannelSpec {
    /// Creates the state for checking the channel's messages.
    #[must_use]
    pub fn new_check(&self) -> ChannelCheck {
        let name = match self.channel_type {
            PERSON => format!("{} to {}", self.recv_channel_id, self.send_channel_id),
            _ => self.send_channel_id.to_string(),
        };
        ChannelCheck::new(name, self.senders.len(), self.receivers.len())
    }

    /// Describes a group whose messages are read back as the member `reader`.
    #[must_use]
    pub fn group(id: &str, channel_type: u8, senders: Vec<usize>, receivers: Vec<usize>, reader: &str) -> ChannelSpec {
        ChannelSpec {
            send_channel_id: id.into(),
            recv_channel_id: id.into(),
            channel_type,
            senders,
            receivers,
            reader: reader.into(),
        }
    }

    /// Describes the person channel in which the user `from`, on the connection `sender`, sends to the user `to`.
    #[must_use]
    pub fn pair([from, to]: [&str; 2], sender: usize, receivers: Vec<usize>) -> ChannelSpec {
        let from = Text::from(from);
        ChannelSpec {
            send_channel_id: to.into(),
            recv_channel_id: from.clone(),
            channel_type: PERSON,
            senders: vec![sender],
            receivers,
            reader: from,
        }
    }
}

/// Plans the `pairs` workload: connection `2i` sends to connection `2i + 1`.
#[must_use]
pub fn pairs(run_id: &str, count: usize) -> Plan {
    let uids: Vec<String> =
        (0..count).flat_map(|i| [format!("w{run_id}a{i:05}"), format!("w{run_id}b{i:05}")]).collect();
    let spec = |i: usize| ChannelSpec::pair([&uids[2 * i], &uids[2 * i + 1]], 2 * i, vec![2 * i + 1]);
    let channels = (0..count).map(spec).collect();
    Plan { uids, channels }
}

/// Returns the number of person channels that [`shared_pairs`] can form among `users` users. It is 499,000 for 1,000.
#[must_use]
pub fn shared_pairs_max(users: usize) -> usize {
    users.saturating_mul(users.saturating_sub(1) / 2)
}

/// Plans `count` person channels among `users` connected users. `count` must not exceed [`shared_pairs_max`].
///
/// In the first `users` channels, each user sends to the next user. In the following `users` channels, each user sends
/// to the second next, and so on. All users therefore send and receive about equally often.
#[must_use]
pub fn shared_pairs(run_id: &str, users: usize, count: usize) -> Plan {
    let uids: Vec<String> = (0..users).map(|i| format!("p{run_id}u{i:06}")).collect();
    let spec = |i: usize| {
        let from = i % users;
        let to = (i + 1 + i / users) % users;
        ChannelSpec::pair([&uids[from], &uids[to]], from, vec![to])
    };
    let channels = (0..count).map(spec).collect();
    Plan { uids, channels }
}

/// Plans a group in which connection 0 sends to `receivers` connected members and `offline` other members.
///
/// # Errors
/// Fails if the group cannot be created through the HTTP API.
pub fn fan_out(target: &Target, run_id: &str, receivers: usize, offline: usize) -> Result<Plan> {
    let mut uids: Vec<String> = (0..=receivers + offline).map(|i| format!("f{run_id}u{i:06}")).collect();
    let id = format!("f{run_id}g");
    target.create_groups(&[(id.clone(), GROUP, uids.iter().map(String::as_str).collect())])?;
    uids.truncate(1 + receivers);
    let spec = ChannelSpec::group(&id, GROUP, vec![0], (1..=receivers).collect(), &uids[0]);
    Ok(Plan { uids, channels: vec![spec] })
}

/// Plans the `offline-sync` workload: the offline user `reader` has `conversations` conversations. Half of them are
/// person channels, and half are groups. Each sender sends to one person channel and at most one group.
///
/// # Errors
/// Fails if the groups cannot be created through the HTTP API.
pub fn offline_sync(target: &Target, run_id: &str, reader: &str, conversations: usize) -> Result<Plan> {
    let uids: Vec<String> = (0..conversations.div_ceil(2)).map(|i| format!("o{run_id}u{i:05}")).collect();
    let ids: Vec<String> = (0..conversations / 2).map(|g| format!("o{run_id}g{g:05}")).collect();
    let group = |(id, uid): (&String, &'_ String)| (id.clone(), [reader.to_owned(), uid.clone()]);
    let members: Vec<(String, [String; 2])> = ids.iter().zip(&uids).map(group).collect();
    let new_groups: Vec<(String, u8, Vec<&str>)> =
        members.iter().map(|(id, pair)| (id.clone(), GROUP, pair.iter().map(String::as_str).collect())).collect();
    target.create_groups(&new_groups)?;
    // List all person channels before all groups. Each sender then alternates between its two channels.
    let person = |(i, uid): (usize, &String)| ChannelSpec {
        reader: reader.into(),
        ..ChannelSpec::pair([uid, reader], i, Vec::new())
    };
    let group = |(i, id): (usize, &String)| ChannelSpec::group(id, GROUP, vec![i], Vec::new(), reader);
    let channels = uids.iter().enumerate().map(person).chain(ids.iter().enumerate().map(group)).collect();
    Ok(Plan { uids, channels })
}

/// Plans the `http-send` workload: each of `count` users sends to a different offline user.
#[must_use]
pub fn offline_pairs(run_id: &str, count: usize) -> Plan {
    let uids: Vec<String> = (0..count).map(|i| format!("l{run_id}a{i:05}")).collect();
    let spec = |(i, uid): (usize, &String)| ChannelSpec::pair([uid, &format!("l{run_id}b{i:05}")], i, Vec::new());
    let channels = uids.iter().enumerate().map(spec).collect();
    Plan { uids, channels }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn shared_pairs_are_distinct_channels() {
        assert_eq!(shared_pairs_max(1000), 499_000);
        for users in [3, 10, 11] {
            let channels = shared_pairs("x", users, shared_pairs_max(users)).channels;
            let members = |spec: &ChannelSpec| BTreeSet::from([spec.senders[0], spec.receivers[0]]);
            let pairs: BTreeSet<_> = channels.iter().map(members).filter(|pair| pair.len() == 2).collect();
            assert_eq!(pairs.len(), channels.len());
        }
    }
}
