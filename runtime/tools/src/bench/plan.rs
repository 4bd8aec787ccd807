//! Who writes to whom in the workloads that keep a rate.

use wukong_proto::Text;

use super::net::ConnNo;
use super::target::Target;

const PERSON: u8 = 1;
const GROUP: u8 = 2;
/// A type of channel to which anybody may write, member or not: its receivers are exactly its members.
const INFO: u8 = 6;

/// A channel of a run: connections that write to it by turns, and others that receive and never write.
#[derive(Clone, Debug)]
pub struct Room {
    /// What a SEND names: the uid of the receiver, or the id of the group.
    pub to: Text,
    /// What a RECV names.
    pub seen_as: Text,
    /// The channel type.
    pub kind: u8,
    pub senders: Vec<ConnNo>,
    /// No connection receives from two channels.
    pub receivers: Vec<ConnNo>,
    /// Who may read the channel back.
    pub reader: Text,
}

/// All connections and channels of a run. A connection that writes to several channels is the only one that writes to
/// each of them.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    /// The user of each connection.
    pub uids: Vec<String>,
    pub rooms: Vec<Room>,
}

impl Room {
    fn of_group(id: &str, kind: u8, senders: Vec<usize>, receivers: Vec<usize>, reader: &str) -> Room {
        Room { to: id.into(), seen_as: id.into(), kind, senders, receivers, reader: reader.into() }
    }

    fn of_pair([from, to]: [&str; 2], sender: usize, receivers: Vec<usize>) -> Room {
        let from = Text::from(from);
        Room { to: to.into(), seen_as: from.clone(), kind: PERSON, senders: vec![sender], receivers, reader: from }
    }
}

/// `pairs`: connection 2i writes to connection 2i + 1.
#[must_use]
pub fn pairs(run: &str, count: usize) -> Plan {
    let uids: Vec<String> = (0..count).flat_map(|i| [format!("w{run}a{i:05}"), format!("w{run}b{i:05}")]).collect();
    let room = |i: usize| Room::of_pair([&uids[2 * i], &uids[2 * i + 1]], 2 * i, vec![2 * i + 1]);
    let rooms = (0..count).map(room).collect();
    Plan { uids, rooms }
}

/// `hot-channel`: `senders` who are no members write to one channel with `receivers` members.
///
/// # Errors
/// The API is not there, or refuses.
pub fn hot(target: &Target, run: &str, senders: usize, receivers: usize) -> Result<Plan, String> {
    let uid = |i: usize| format!("h{run}{}{i:05}", if i < senders { 's' } else { 'r' });
    let uids: Vec<String> = (0..senders + receivers).map(uid).collect();
    let id = format!("h{run}hot");
    let members = uids[senders..].iter().map(String::as_str).collect();
    target.make_groups(&[(id.clone(), INFO, members)])?;
    let all = (0..senders).collect();
    let room = Room::of_group(&id, INFO, all, (senders..senders + receivers).collect(), &uids[senders]);
    Ok(Plan { uids, rooms: vec![room] })
}

/// `many-channels`: `groups` of `members` each; of each group one member is connected and receives, another one writes (the same
/// `senders` users for all groups, by turns), and the rest are away.
///
/// # Errors
/// The API is not there, or refuses.
pub fn many(target: &Target, run: &str, groups: usize, members: usize, senders: usize) -> Result<Plan, String> {
    let uid = |i: usize| if i < senders { format!("m{run}s{i:05}") } else { format!("m{run}r{:05}", i - senders) };
    let uids: Vec<String> = (0..senders + groups).map(uid).collect();
    let away: Vec<String> = (0..groups * members.saturating_sub(2)).map(|i| format!("m{run}o{i:06}")).collect();
    let ids: Vec<String> = (0..groups).map(|g| format!("m{run}g{g:05}")).collect();
    let each = members.saturating_sub(2);
    let group = |(g, id): (usize, &String)| {
        let absent = away[g * each..(g + 1) * each].iter();
        let there = [&uids[g % senders], &uids[senders + g]];
        (id.clone(), GROUP, there.into_iter().chain(absent).map(String::as_str).collect())
    };
    let made: Vec<(String, u8, Vec<&str>)> = ids.iter().enumerate().map(group).collect();
    target.make_groups(&made)?;
    let room =
        |(g, id): (usize, &String)| Room::of_group(id, GROUP, vec![g % senders], vec![senders + g], &uids[senders + g]);
    let rooms = ids.iter().enumerate().map(room).collect();
    Ok(Plan { uids, rooms })
}

/// `fan-out`: connection 0 writes to a group in which `receivers` others are connected.
///
/// # Errors
/// The API is not there, or refuses.
pub fn fan_out(target: &Target, run: &str, receivers: usize) -> Result<Plan, String> {
    let uids: Vec<String> = (0..=receivers).map(|i| format!("f{run}u{i:06}")).collect();
    let id = format!("f{run}g");
    target.make_groups(&[(id.clone(), GROUP, uids.iter().map(String::as_str).collect())])?;
    let room = Room::of_group(&id, GROUP, vec![0], (1..=receivers).collect(), &uids[0]);
    Ok(Plan { uids, rooms: vec![room] })
}

/// `offline-sync`: half of the conversations of `reader`, who is away, are with persons, half are groups; each of half as many
/// others writes to one of each.
///
/// # Errors
/// The API is not there, or refuses.
pub fn offline(target: &Target, run: &str, reader: &str, conversations: usize) -> Result<Plan, String> {
    let uids: Vec<String> = (0..conversations.div_ceil(2)).map(|i| format!("o{run}u{i:05}")).collect();
    let ids: Vec<String> = (0..conversations / 2).map(|g| format!("o{run}g{g:05}")).collect();
    let group = |(id, uid): (&String, &'_ String)| (id.clone(), [reader.to_owned(), uid.clone()]);
    let members: Vec<(String, [String; 2])> = ids.iter().zip(&uids).map(group).collect();
    let made: Vec<(String, u8, Vec<&str>)> =
        members.iter().map(|(id, two)| (id.clone(), GROUP, two.iter().map(String::as_str).collect())).collect();
    target.make_groups(&made)?;
    // A writer's rooms come in ascending order: first all persons, then all groups.
    let person =
        |(i, uid): (usize, &String)| Room { reader: reader.into(), ..Room::of_pair([uid, reader], i, Vec::new()) };
    let group = |(i, id): (usize, &String)| Room::of_group(id, GROUP, vec![i], Vec::new(), reader);
    let rooms = uids.iter().enumerate().map(person).chain(ids.iter().enumerate().map(group)).collect();
    Ok(Plan { uids, rooms })
}

/// `restart`: `count` users write to one person each, who is away.
#[must_use]
pub fn lonely(run: &str, count: usize) -> Plan {
    let uids: Vec<String> = (0..count).map(|i| format!("l{run}a{i:05}")).collect();
    let room = |(i, uid): (usize, &String)| Room::of_pair([uid, &format!("l{run}b{i:05}")], i, Vec::new());
    let rooms = uids.iter().enumerate().map(room).collect();
    Plan { uids, rooms }
}
