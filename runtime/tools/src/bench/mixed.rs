//! The `mixed` workload: direct chats and groups whose popularity follows Zipf's law, with offline recipients and
//! webhooks. A few channels are busy, and most are idle for so long that the server quiesces or evicts them.

use anyhow::Result;
use std::collections::HashMap;
use std::time::Duration;

use super::args::Args;
use super::message::MessageFactory;
use super::plan::{self, ChannelSpec, GROUP, Plan, Popularity};
use super::report::Report;
use super::rng::Rng;
use super::steady;
use super::target::Target;

/// Every channel whose rank in popularity is a multiple of this number is a group.
const GROUP_INTERVAL: usize = 5;
/// The number of members in the smallest groups, unless `--members` is lower.
const GROUP_MEMBERS_MIN: usize = 3;

/// The channels of a run, including the members who have no connection.
struct Population {
    plan: Plan,
    /// The uids of the offline recipients of each channel.
    offline: Vec<Vec<String>>,
}

impl Population {
    /// Forms `channels` channels among `users` connected users. Each channel has one sender. Each recipient is replaced
    /// with an offline user with the probability `offline_share`. Small groups are more frequent than large ones, and
    /// the largest have `members_max` members, which must not exceed `users`.
    fn new(run_id: &str, [users, channels, members_max]: [usize; 3], offline_share: f64) -> Population {
        let Plan { uids, channels: pairs, .. } = plan::shared_pairs(run_id, users, channels);
        let mut rng = Rng::default();
        let members_min = GROUP_MEMBERS_MIN.min(members_max);
        let build = |(rank, pair): (usize, ChannelSpec)| {
            let sender = pair.senders[0];
            let is_group = rank.is_multiple_of(GROUP_INTERVAL);
            let recipients = if is_group {
                let size = members_min + rng.zipf(members_max - members_min + 1);
                (1..size).map(|offset| (sender + offset) % users).collect()
            } else {
                pair.receivers
            };
            let (offline, mut online): (Vec<usize>, Vec<usize>) =
                recipients.into_iter().partition(|_| rng.fraction() < offline_share);
            online.sort_unstable();
            let offline: Vec<String> = offline.iter().map(|user| format!("{}off", uids[*user])).collect();
            let spec = if is_group {
                ChannelSpec::group(&format!("x{run_id}g{rank:06}"), GROUP, vec![sender], online, &uids[sender])
            } else {
                let recipient = offline.first().unwrap_or_else(|| &uids[online[0]]);
                ChannelSpec::pair([&uids[sender], recipient], sender, online)
            };
            (spec, offline)
        };
        let (channels, offline) = (1..).zip(pairs).map(build).unzip();
        Population { plan: Plan { uids, channels, popularity: Popularity::Zipf }, offline }
    }

    /// Returns the groups as (channel ID, channel type, member uids).
    fn groups(&self) -> Vec<(String, u8, Vec<&str>)> {
        let groups = self.plan.channels.iter().zip(&self.offline).filter(|(spec, _)| spec.channel_type == GROUP);
        let mut described = Vec::new();
        for (spec, offline) in groups {
            let online = spec.senders.iter().chain(&spec.receivers).map(|conn| &self.plan.uids[*conn]);
            let members = online.chain(offline).map(String::as_str).collect();
            described.push((spec.send_channel_id.to_string(), GROUP, members));
        }
        described
    }
}

/// Creates the channels, applies the load like the other constant-load workloads, and checks the webhook events.
///
/// # Errors
/// Fails if the run cannot be set up, or if polling the sockets or an API request fails.
pub fn run(args: &Args, target: &Target, messages: &MessageFactory) -> Result<Report> {
    let mut report = Report::new("mixed");
    let users = args.users();
    let channel_count = args.channels();
    let members_max = args.members();
    let population = Population::new(&messages.run_id(), [users, channel_count, members_max], args.offline / 100.0);
    let groups = population.groups();
    target.create_groups(&groups)?;
    report.add_row(
        "clients",
        format!(
            "{users} connections, {} direct chats, {} groups of up to {members_max}, {} % of recipients offline",
            channel_count - groups.len(),
            groups.len(),
            args.offline
        ),
    );
    let Population { plan, offline } = population;
    let mut channels = steady::start(args, target, messages, plan)?;
    channels.idle(Duration::from_secs(args.idle))?;
    steady::measure(args, target, &mut channels, &mut report)?;
    let expected = steady::finish(args, target, messages, channels, &mut report)?;

    let mut messages_by_uid: HashMap<&str, u64> = HashMap::new();
    for (channel, uids) in expected.iter().zip(&offline) {
        uids.iter().for_each(|uid| *messages_by_uid.entry(uid).or_default() += channel.accepted());
    }
    match &target.webhook {
        Some(receiver) => receiver.report_offline(&messages_by_uid, &mut report),
        None => report.add_note("webhook events were not checked: add --webhook-listen host:port"),
    }
    Ok(report)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn population_has_groups_and_offline_recipients() {
        let population = Population::new("x", [100, 1000, 20], 0.25);
        let groups = population.groups();
        let distinct = |members: &[&str]| members.iter().collect::<BTreeSet<_>>().len();
        assert!(groups.iter().all(|(.., members)| distinct(members) == members.len()));
        let sizes: BTreeSet<usize> = groups.iter().map(|(.., members)| members.len()).collect();
        assert_eq!((groups.len(), sizes.first(), sizes.last()), (200, Some(&3), Some(&20)));
        let offline: usize = population.offline.iter().map(Vec::len).sum();
        let online: usize = population.plan.channels.iter().map(|spec| spec.receivers.len()).sum();
        assert!((20..30).contains(&(100 * offline / (offline + online))), "{offline} offline, {online} online");
    }
}
