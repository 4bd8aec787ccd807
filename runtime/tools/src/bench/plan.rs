//! Who writes to whom in the workloads that keep a rate.

use wukong_proto::Text;

use super::net::ConnIndex;
use super::target::Target;

const PERSON: u8 = 1;
const GROUP: u8 = 2;
/// A type of channel to which anybody may write, member or not: its receivers are exactly its members.
const INFO: u8 = 6;

/// A channel of a run: connections that write to it by turns, and others that receive and never write.
#[derive(Clone, Debug)]
pub struct ChannelSpec {
    /// What a SEND names: the uid of the receiver, or the id of the group.
    pub send_channel_id: Text,
    /// What a RECV names.
    pub recv_channel_id: Text,
    /// The channel type.
    pub channel_type: u8,
    pub senders: Vec<ConnIndex>,
    /// No connection receives from two channels.
    pub receivers: Vec<ConnIndex>,
    /// Who may read the channel back.
    pub reader: Text,
}

/// All connections and channels of a run. A connection that writes to several channels is the only one that writes to
/// each of them.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    /// The user of each connection.
    pub uids: Vec<String>,
    pub channels: Vec<ChannelSpec>,
}

impl ChannelSpec {
    fn group(id: &str, channel_type: u8, senders: Vec<usize>, receivers: Vec<usize>, reader: &str) -> ChannelSpec {
        ChannelSpec {
            send_channel_id: id.into(),
            recv_channel_id: id.into(),
            channel_type,
            senders,
            receivers,
            reader: reader.into(),
        }
    }

    fn pair([from, to]: [&str; 2], sender: usize, receivers: Vec<usize>) -> ChannelSpec {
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

/// `pairs`: connection 2i writes to connection 2i + 1.
#[must_use]
pub fn pairs(run_id: &str, count: usize) -> Plan {
    let uids: Vec<String> =
        (0..count).flat_map(|i| [format!("w{run_id}a{i:05}"), format!("w{run_id}b{i:05}")]).collect();
    let spec = |i: usize| ChannelSpec::pair([&uids[2 * i], &uids[2 * i + 1]], 2 * i, vec![2 * i + 1]);
    let channels = (0..count).map(spec).collect();
    Plan { uids, channels }
}

/// `hot-channel`: `senders` who are no members write to one channel with `receivers` members.
///
/// # Errors
/// The API is not there, or refuses.
pub fn hot_channel(target: &Target, run_id: &str, senders: usize, receivers: usize) -> Result<Plan, String> {
    let uid = |i: usize| format!("h{run_id}{}{i:05}", if i < senders { 's' } else { 'r' });
    let uids: Vec<String> = (0..senders + receivers).map(uid).collect();
    let id = format!("h{run_id}hot");
    let members = uids[senders..].iter().map(String::as_str).collect();
    target.create_groups(&[(id.clone(), INFO, members)])?;
    let sender_conns = (0..senders).collect();
    let spec = ChannelSpec::group(&id, INFO, sender_conns, (senders..senders + receivers).collect(), &uids[senders]);
    Ok(Plan { uids, channels: vec![spec] })
}

/// `many-channels`: `groups` of `members` each; of each group one member is connected and receives, another one writes (the same
/// `senders` users for all groups, by turns), and the rest are away.
///
/// # Errors
/// The API is not there, or refuses.
pub fn many_channels(
    target: &Target,
    run_id: &str,
    groups: usize,
    members: usize,
    senders: usize,
) -> Result<Plan, String> {
    let uid =
        |i: usize| if i < senders { format!("m{run_id}s{i:05}") } else { format!("m{run_id}r{:05}", i - senders) };
    let uids: Vec<String> = (0..senders + groups).map(uid).collect();
    let offline_uids: Vec<String> =
        (0..groups * members.saturating_sub(2)).map(|i| format!("m{run_id}o{i:06}")).collect();
    let ids: Vec<String> = (0..groups).map(|g| format!("m{run_id}g{g:05}")).collect();
    let offline_per_group = members.saturating_sub(2);
    let group = |(g, id): (usize, &String)| {
        let offline_members = offline_uids[g * offline_per_group..(g + 1) * offline_per_group].iter();
        let online_members = [&uids[g % senders], &uids[senders + g]];
        (id.clone(), GROUP, online_members.into_iter().chain(offline_members).map(String::as_str).collect())
    };
    let new_groups: Vec<(String, u8, Vec<&str>)> = ids.iter().enumerate().map(group).collect();
    target.create_groups(&new_groups)?;
    let spec = |(g, id): (usize, &String)| {
        ChannelSpec::group(id, GROUP, vec![g % senders], vec![senders + g], &uids[senders + g])
    };
    let channels = ids.iter().enumerate().map(spec).collect();
    Ok(Plan { uids, channels })
}

/// `fan-out`: connection 0 writes to a group in which `receivers` others are connected.
///
/// # Errors
/// The API is not there, or refuses.
pub fn fan_out(target: &Target, run_id: &str, receivers: usize) -> Result<Plan, String> {
    let uids: Vec<String> = (0..=receivers).map(|i| format!("f{run_id}u{i:06}")).collect();
    let id = format!("f{run_id}g");
    target.create_groups(&[(id.clone(), GROUP, uids.iter().map(String::as_str).collect())])?;
    let spec = ChannelSpec::group(&id, GROUP, vec![0], (1..=receivers).collect(), &uids[0]);
    Ok(Plan { uids, channels: vec![spec] })
}

/// `offline-sync`: half of the conversations of `reader`, who is away, are with persons, half are groups; each of half as many
/// others writes to one of each.
///
/// # Errors
/// The API is not there, or refuses.
pub fn offline_sync(target: &Target, run_id: &str, reader: &str, conversations: usize) -> Result<Plan, String> {
    let uids: Vec<String> = (0..conversations.div_ceil(2)).map(|i| format!("o{run_id}u{i:05}")).collect();
    let ids: Vec<String> = (0..conversations / 2).map(|g| format!("o{run_id}g{g:05}")).collect();
    let group = |(id, uid): (&String, &'_ String)| (id.clone(), [reader.to_owned(), uid.clone()]);
    let members: Vec<(String, [String; 2])> = ids.iter().zip(&uids).map(group).collect();
    let new_groups: Vec<(String, u8, Vec<&str>)> =
        members.iter().map(|(id, pair)| (id.clone(), GROUP, pair.iter().map(String::as_str).collect())).collect();
    target.create_groups(&new_groups)?;
    // A writer's rooms come in ascending order: first all persons, then all groups.
    let person = |(i, uid): (usize, &String)| ChannelSpec {
        reader: reader.into(),
        ..ChannelSpec::pair([uid, reader], i, Vec::new())
    };
    let group = |(i, id): (usize, &String)| ChannelSpec::group(id, GROUP, vec![i], Vec::new(), reader);
    let channels = uids.iter().enumerate().map(person).chain(ids.iter().enumerate().map(group)).collect();
    Ok(Plan { uids, channels })
}

/// `restart`: `count` users write to one person each, who is away.
#[must_use]
pub fn offline_pairs(run_id: &str, count: usize) -> Plan {
    let uids: Vec<String> = (0..count).map(|i| format!("l{run_id}a{i:05}")).collect();
    let spec = |(i, uid): (usize, &String)| ChannelSpec::pair([uid, &format!("l{run_id}b{i:05}")], i, Vec::new());
    let channels = uids.iter().enumerate().map(spec).collect();
    Plan { uids, channels }
}
