//! Channels with members, as the back end makes them when the run begins; and what it takes back when the run calms down. Each call is
//! made until it is done.

use crate::machine::Machine;
use crate::world::{Event, World};
use wukong_check::clock::{MS, SEC};
use wukong_check::history::{ChannelIx, UserIx};
use wukong_check::rng::Rng;
use wukong_check::scenario::Groups;
use wukong_core::api::{ApiAnswer, ApiRequest, ListChange};
use wukong_core::ids::{ChannelKey, channel, channel_type as t};
use wukong_core::store::lists::List;
use wukong_proto::Text;

/// A call that is made again until it is done.
#[derive(Clone, Debug)]
pub struct Due {
    request: ApiRequest,
    channels: Vec<ChannelIx>,
    call: Option<usize>,
    pub done: bool,
}

impl<M: Machine> World<M> {
    pub(crate) fn until_done(&mut self, request: ApiRequest, channels: Vec<ChannelIx>, after: u64) {
        let index = self.due.len() as u32;
        self.due.push(Due { request, channels, call: None, done: false });
        self.later(after, Event::Due { index });
    }

    pub(crate) fn due(&mut self, index: u32) {
        let due = &self.due[index as usize];
        let call = due.call.map(|c| &self.history.calls[c]);
        if let Some(c) = call {
            if c.ended.is_none() && !c.lost {
                self.later(500 * MS, Event::Due { index });
                return;
            }
            // A refusal that names a broken rule is final.
            if matches!(&c.answer, Some(ApiAnswer::Done))
                || matches!(&c.answer, Some(ApiAnswer::Refused(wukong_core::error::Refusal::Invalid(_))))
            {
                self.due[index as usize].done = true;
                return;
            }
        }
        let (request, channels) = (due.request.clone(), due.channels.clone());
        let call = self.call(request, false, channels);
        self.due[index as usize].call = call;
        self.later(SEC, Event::Due { index });
    }

    /// The channels of a `groups` line; their users speak in them.
    pub(crate) fn found(&mut self, line: usize, g: &Groups) {
        let mut rng = Rng::fork(self.sc.seed, "groups", line as u64);
        let users: Vec<UserIx> =
            (0..self.sc.populations[g.of as usize].users).map(|u| self.user_of(g.of as usize, u)).collect();
        for n in 0..g.count {
            let at = rng.index(users.len());
            let (key, parties) = self.key_of(g.kind, line, n, users[at], users[(at + 1) % users.len()]);
            let channel = self.history.place(key.clone(), parties);
            self.history.commands(channel);
            let digits = 5 + g.longer as usize;
            let mut members: Vec<Text> = (0..g.pad)
                .map(|i| Text::from(format!("{}{line}x{i:0digits$}", if i < g.before { "a" } else { "z" })))
                .collect();
            for user in &users {
                if rng.chance(g.share) {
                    members.push(self.history.users[*user as usize].clone());
                }
            }
            if !members.is_empty() && g.kind != t::AGENT {
                let change = ListChange::Add(members);
                let logs = self.logs_of(channel);
                let request = ApiRequest::ChangeList { channel: key, list: List::Members, change };
                self.until_done(request, logs, rng.between(20, 400) * MS);
            }
            for d in self.devices.iter_mut().filter(|d| d.population == Some(g.of as usize)) {
                d.rooms.push(channel);
            }
        }
    }

    /// The log of a channel, and that of its commands: what a change of its members looks at.
    pub(crate) fn logs_of(&mut self, channel: ChannelIx) -> Vec<ChannelIx> {
        vec![channel, self.history.commands(channel)]
    }

    fn key_of(&self, kind: u8, line: usize, n: u32, a: UserIx, b: UserIx) -> (ChannelKey, Vec<UserIx>) {
        let uid = |u: UserIx| &self.history.users[u as usize];
        let (id, users) = match kind {
            t::CUSTOMER_SERVICE => (format!("{}|desk{line}x{n}", uid(a)), vec![a]),
            t::COMMUNITY_TOPIC => (format!("com{line}@topic{n}"), Vec::new()),
            t::VISITORS => (uid(a).to_string(), vec![a]),
            // Of the two orders the one that is not the id of the pair's own channel, so that no two channels share an id here.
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
