//! Creates the groups of a scenario at the start of a run.
//!
//! Also implements [`RetriedCall`], an API call that is retried until it completes. Such calls add the initial members
//! of the groups, and lift bans during the recovery phase.

use crate::state_machine::SimStateMachine;
use crate::world::{Event, World};
use wukong_check::clock::{MS, SEC};
use wukong_check::history::UserIx;
use wukong_check::rng::Rng;
use wukong_check::scenario::Groups;
use wukong_core::api::{ApiRequest, ApiResponse, ChangeList, ListChange, SetChannel};
use wukong_core::ids::{ChannelKey, channel, channel_type as t};
use wukong_core::store::lists::ListKind;
use wukong_proto::Text;

/// An API call that is retried until it succeeds or is rejected as invalid.
#[derive(Clone, Debug)]
pub struct RetriedCall {
    request: ApiRequest,
    /// Index of the latest attempt in `History::calls`. `None` if no attempt was made yet, or if no node was available.
    call: Option<usize>,
    /// `true` once the call has a final response.
    pub done: bool,
}

impl<M: SimStateMachine> World<M> {
    /// Makes an API call after `delay` nanoseconds, and retries it until it succeeds or is rejected as invalid.
    pub(crate) fn call_until_done(&mut self, request: ApiRequest, delay: u64) {
        let index = self.retried_calls.len() as u32;
        self.retried_calls.push(RetriedCall { request, call: None, done: false });
        self.schedule(delay, Event::PollRetriedCall { index });
    }

    /// Checks the latest attempt of a retried call. Starts a new attempt if there is none yet, or if the latest one
    /// failed.
    pub(crate) fn poll_retried_call(&mut self, index: u32) {
        let retried = &self.retried_calls[index as usize];
        let call = retried.call.map(|c| &self.history.calls[c]);
        if let Some(c) = call {
            if c.ended.is_none() && !c.lost {
                self.schedule(500 * MS, Event::PollRetriedCall { index });
                return;
            }
            // An invalid request cannot succeed on a retry.
            if matches!(&c.response, Some(ApiResponse::Done))
                || matches!(&c.response, Some(ApiResponse::Refused(wukong_core::error::Refusal::Invalid(_))))
            {
                self.retried_calls[index as usize].done = true;
                return;
            }
        }
        let call = self.call(retried.request.clone(), false, Vec::new());
        self.retried_calls[index as usize].call = call;
        self.schedule(SEC, Event::PollRetriedCall { index });
    }

    /// Creates the channels of one `groups` line of the scenario. The devices of the population that the line names
    /// will send messages to these channels.
    pub(crate) fn create_groups(&mut self, line: usize, g: &Groups) {
        let mut rng = Rng::fork(self.scenario.seed, "groups", line as u64);
        let users: Vec<UserIx> = (0..self.scenario.populations[g.population as usize].users)
            .map(|u| self.population_user(g.population as usize, u))
            .collect();
        for n in 0..g.count {
            let user_index = rng.index(users.len());
            let (key, parties) =
                self.group_key(g.channel_type, line, n, users[user_index], users[(user_index + 1) % users.len()]);
            let channel = self.history.intern_channel(key.clone(), parties);
            self.history.intern_command_channel(channel);
            let digits = 5 + g.uid_padding as usize;
            // Members that never log in. The prefix "a" or "z" makes their uids sort before or after those of the other
            // members.
            let mut members: Vec<Text> = (0..g.offline)
                .map(|i| Text::from(format!("{}{line}x{i:0digits$}", if i < g.offline_first { "a" } else { "z" })))
                .collect();
            for user in &users {
                if rng.chance(g.share) {
                    members.push(self.history.users[*user as usize].clone());
                }
            }
            let delay = rng.between(20, 400) * MS;
            let has_members = !members.is_empty() && g.channel_type != t::AGENT;
            if has_members && self.start_action(&format!("groups{line}"), n.into()).is_some() {
                let change = ListChange::Add(members);
                let request = ApiRequest::ChangeList(ChangeList { channel: key, list: ListKind::Members, change });
                self.call_until_done(request, delay);
            } else if g.channel_type == t::AGENT && self.scenario.node.strict {
                let request = SetChannel { channel: key, flags: <_>::default() };
                self.call_until_done(request.into(), delay);
            }
            for d in self.devices.iter_mut().filter(|d| d.population == Some(g.population as usize)) {
                d.groups.push(channel);
            }
        }
    }

    /// Returns the key of group `n` of a `groups` line, and the users whose uids are part of the channel ID.
    fn group_key(&self, kind: u8, line: usize, n: u32, a: UserIx, b: UserIx) -> (ChannelKey, Vec<UserIx>) {
        let uid = |u: UserIx| &self.history.users[u as usize];
        let (id, users) = match kind {
            t::CUSTOMER_SERVICE => (format!("{}|desk{line}x{n}", uid(a)), vec![a]),
            t::COMMUNITY_TOPIC => (format!("com{line}@topic{n}"), Vec::new()),
            t::VISITORS => (uid(a).to_string(), vec![a]),
            // The IDs of agent channels and person channels both have the form `x@y`. Order the two uids in the
            // opposite way from the person channel of `a` and `b`, so that channel IDs stay unique in the simulation.
            t::AGENT => {
                let (a, b) = if *channel::compose(uid(a), uid(b)) == *format!("{}@{}", uid(a), uid(b)) {
                    (b, a)
                } else {
                    (a, b)
                };
                (format!("{}@{}", uid(a), uid(b)), vec![a, b])
            }
            _ => (format!("g{kind}x{line}x{n}"), Vec::new()),
        };
        (ChannelKey { id: Text::from(id), kind }, users)
    }
}
