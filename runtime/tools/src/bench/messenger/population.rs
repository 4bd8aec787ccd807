//! The users and the conversations of the `messenger` workload.

use anyhow::{Result, ensure};
use std::ops::Range;

use super::Phase;
use super::limits::{CONVERSATIONS_MAX, MEMBERS, MEMBERSHIPS_MAX, PAYLOAD_MIN, USERS_PER_ONLINE_USER};
use crate::bench::args::Args;
use crate::bench::plan::{ChannelSpec, GROUP, Plan};

/// The indexes of channels in which each user is a recipient at most once.
pub type Layer = Range<usize>;

/// A direct chat or a group. Its only sender is an online user.
pub struct Chat {
    pub spec: ChannelSpec,
    /// The indexes of all members except the sender, whether online or offline.
    pub recipients: Vec<usize>,
}

/// The users and channels of a run.
#[derive(Default)]
pub struct Population {
    /// The uids of all users. The online users come first, so their indexes are also those of their connections.
    pub uids: Vec<String>,
    /// The number of online users.
    pub online: usize,
    pub chats: Vec<Chat>,
    /// The direct chats between two online users.
    pub online_layers: Vec<Layer>,
    /// The direct chats in which an online user writes to an offline user.
    pub offline_layers: Vec<Layer>,
    /// The groups.
    pub group_layers: Vec<Layer>,
}

/// Returns the number of online users.
#[must_use]
pub fn online_users(args: &Args) -> usize {
    args.users() / args.members() * (args.members() / USERS_PER_ONLINE_USER)
}

/// Checks that `args` describe a population that has the channels for all `--phases`.
///
/// # Errors
/// Fails with the invalid value and a remedy.
pub fn check_args(args: &Args) -> Result<()> {
    let Args { conversations, groups, payload, .. } = *args;
    let users = args.users();
    let members = args.members();
    ensure!(MEMBERS.contains(&members), "--members {members}: expected {} to {}", MEMBERS.start(), MEMBERS.end());
    ensure!(users.is_multiple_of(members), "--users {users}: expected a multiple of --members {members}");
    let max = CONVERSATIONS_MAX.min(MEMBERSHIPS_MAX / users);
    ensure!((1..=max).contains(&conversations), "--conversations {conversations}: expected 1 to {max} for these users");
    ensure!((1..=conversations).contains(&groups), "--groups {groups}: expected 1 to --conversations");
    let online = online_users(args);
    ensure!(
        conversations - groups <= online,
        "--conversations {conversations}: only {online} users are online to chat with; raise --users or --groups"
    );
    ensure!(
        groups < conversations || !args.phases.iter().any(|phase| matches!(phase, Phase::Online | Phase::Offline)),
        "--groups {groups}: the phases online and offline need direct chats; lower it, or omit them from --phases"
    );
    ensure!(payload >= PAYLOAD_MIN, "--payload {payload}: a text message needs at least {PAYLOAD_MIN} bytes");
    Ok(())
}

impl Population {
    /// Forms the population that `args` describe. They must have passed [`check_args`].
    #[must_use]
    pub fn new(args: &Args) -> Population {
        let users = args.users();
        let online = online_users(args);
        let uids = (0..users).map(|user| format!("u{user}")).collect();
        let mut this = Population { uids, online, ..Population::default() };
        let direct_chats = args.conversations - args.groups;
        // Each layer gives an online user two chats: one as the sender, and one as the recipient.
        for distance in 1..=direct_chats.div_ceil(2).min((online - 1) / 2) {
            let layer = this.add_layer(0..online, |this, user| this.direct_chat((user + distance) % online, user));
            this.online_layers.push(layer);
        }
        for shift in 0..direct_chats {
            let layer = this.add_layer(online..users, |this, user| this.direct_chat((user + shift) % online, user));
            this.offline_layers.push(layer);
        }
        let group_count = users / args.members();
        for shift in 0..args.groups {
            let layer = this.add_layer(0..group_count, |this, no| this.group(no, group_count, shift));
            this.group_layers.push(layer);
        }
        this
    }

    fn add_layer(&mut self, numbers: Range<usize>, chat: impl Fn(&Population, usize) -> Chat) -> Layer {
        let start = self.chats.len();
        for number in numbers {
            self.chats.push(chat(self, number));
        }
        start..self.chats.len()
    }

    fn direct_chat(&self, sender: usize, recipient: usize) -> Chat {
        let receivers = Vec::from_iter((recipient < self.online).then_some(recipient));
        let spec = ChannelSpec::pair([&self.uids[sender], &self.uids[recipient]], sender, receivers);
        Chat { spec, recipients: vec![recipient] }
    }

    /// Returns number `no` of the `count` groups that divide the users after a rotation by `shift`.
    fn group(&self, no: usize, count: usize, shift: usize) -> Chat {
        let share = |users: Range<usize>| {
            let size = users.len() / count;
            (0..size).map(move |member| users.start + (no * size + member + shift) % users.len())
        };
        let mut receivers: Vec<usize> = share(0..self.online).collect();
        let sender = receivers.remove(0);
        receivers.sort_unstable();
        let recipients = receivers.iter().copied().chain(share(self.online..self.uids.len())).collect();
        let spec = ChannelSpec::group(&format!("g{shift}-{no}"), GROUP, vec![sender], receivers, &self.uids[sender]);
        Chat { spec, recipients }
    }

    /// Returns the connections of the online users, and all channels.
    #[must_use]
    pub fn plan(&self) -> Plan {
        let channels = self.chats.iter().map(|chat| chat.spec.clone()).collect();
        Plan { uids: self.uids[..self.online].to_vec(), channels }
    }

    /// Returns the groups as (channel ID, channel type, member uids).
    #[must_use]
    pub fn groups(&self) -> Vec<(String, u8, Vec<&str>)> {
        let describe = |Chat { spec, recipients }: &Chat| {
            let members = spec.senders.iter().chain(recipients).map(|user| self.uids[*user].as_str());
            (spec.send_channel_id.to_string(), GROUP, members.collect())
        };
        self.chats.iter().filter(|chat| chat.spec.channel_type == GROUP).map(describe).collect()
    }
}
