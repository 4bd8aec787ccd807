//! Scripts: what each user says and in which order, whatever the timing. Two runs of one scenario can then be compared.

use super::State;
use super::say::Draft;
use crate::machine::Machine;
use crate::world::World;
use std::collections::VecDeque;
use wukong_check::history::{ChannelIx, LinkIx, UserIx};
use wukong_check::rng::Rng;
use wukong_check::scenario::Population;
use wukong_proto::Text;

/// Unanswered SENDs beyond which a device waits.
const PENDING_MAX: usize = 12;

/// One thing that a device does.
#[derive(Clone, Debug)]
pub enum Step {
    /// Messages of so many bytes, by their `client_msg_no`.
    Say(Vec<(Text, ChannelIx, u32)>),
    /// Sends a message again when it is acknowledged.
    Again(Text),
    /// Waits until it has read that message.
    Await(Text),
    /// Hangs up, whatever is unanswered, and comes back.
    Leave,
}

impl<M: Machine> World<M> {
    /// The scripts of a population; of each user the first device follows one, the others listen.
    pub(crate) fn write_scripts(&mut self, index: usize, p: &Population) {
        if p.sends == 0 {
            return;
        }
        let all = (0..self.devices.len() as u32).filter(|d| self.devices[*d as usize].population == Some(index));
        let speakers: Vec<u32> = all.filter(|d| *self.devices[*d as usize].id == *"dev0").collect();
        if p.turns {
            return self.write_turns(p, &speakers);
        }
        for device in speakers {
            let script = self.draw_script(device, p);
            self.devices[device as usize].script = script;
        }
    }

    fn draw_script(&mut self, device: u32, p: &Population) -> VecDeque<Step> {
        let mut rng = Rng::fork(self.sc.seed, "script", u64::from(device));
        let (mut script, mut said): (_, Vec<Text>) = (VecDeque::new(), Vec::new());
        while said.len() < p.sends as usize {
            let most = (p.sends as u64 - said.len() as u64).min(4);
            let mut messages = Vec::new();
            for _ in 0..rng.between(1, most) {
                let d = &self.devices[device as usize];
                let (user, peers, rooms) = (d.user, d.peers.clone(), d.rooms.clone());
                let channel = match rng.index(peers.len() + rooms.len()) {
                    at if at < peers.len() => self.history.channel(user, peers[at]),
                    at => rooms[at - peers.len()],
                };
                let no = Text::from(format!("d{device}s{}", said.len()));
                said.push(no.clone());
                messages.push((no, channel, rng.between(8, u64::from(p.payload.max(8))) as u32));
            }
            script.push_back(Step::Say(messages));
            if rng.chance(100) {
                script.push_back(Step::Again(rng.pick(&said).clone()));
            }
            if rng.chance(80) {
                script.push_back(Step::Leave);
            }
        }
        script
    }

    /// In each channel of two one user after the other: nobody speaks before it has read what came before.
    fn write_turns(&mut self, p: &Population, speakers: &[u32]) {
        let pairs: Vec<(u32, u32)> = speakers.iter().copied().zip(speakers.iter().copied().skip(1)).collect();
        let mut last: Vec<Option<Text>> = vec![None; pairs.len()];
        for round in 0..p.sends as usize {
            for (at, (a, b)) in pairs.iter().enumerate() {
                let [speaks, listens] = if round.is_multiple_of(2) { [*a, *b] } else { [*b, *a] };
                let user = |d: u32| -> UserIx { self.devices[d as usize].user };
                let (from, to) = (user(speaks), user(listens));
                let channel = self.history.channel(from, to);
                let no = Text::from(format!("p{at}r{round}"));
                let script = &mut self.devices[speaks as usize].script;
                script.extend(last[at].replace(no.clone()).map(Step::Await));
                script.push_back(Step::Say(vec![(no, channel, 8)]));
            }
        }
    }

    /// Somebody has not come to the end of its script.
    pub(crate) fn has_more_to_say(&self) -> bool {
        self.devices.iter().any(|d| !d.script.is_empty())
    }

    pub(super) fn follow_script(&mut self, device: u32, link: LinkIx) {
        // Nobody begins before everybody is there, and the channels have their members.
        self.assembled |=
            self.due.iter().all(|due| due.done) && self.devices.iter().all(|d| matches!(d.state, State::Active(_)));
        let goes_on = self.assembled
            && match self.devices[device as usize].script.front() {
                None => false,
                Some(Step::Say(_)) => self.devices[device as usize].pending.len() < PENDING_MAX,
                Some(Step::Again(no)) => self.is_answered(device, no),
                Some(Step::Await(no)) => self.devices[device as usize].read.contains(no),
                Some(Step::Leave) => true,
            };
        if !goes_on {
            return;
        }
        match self.devices[device as usize].script.pop_front() {
            Some(Step::Say(messages)) => {
                for (no, channel, bytes) in messages {
                    let draft = Draft { channel: Some(channel), no: Some(no), bytes, ..Draft::default() };
                    let intent = self.intend(device, draft);
                    self.send(device, link, intent, false);
                }
                self.flush_up(link);
            }
            Some(Step::Again(no)) => {
                let d = &self.devices[device as usize];
                let intent = d.sent.iter().copied().find(|i| self.history.intents[*i as usize].no == no);
                if let Some(intent) = intent {
                    self.send(device, link, intent, false);
                    self.flush_up(link);
                }
            }
            Some(Step::Leave) => self.cut(link, true),
            Some(Step::Await(_)) | None => {}
        }
    }

    fn is_answered(&self, device: u32, no: &Text) -> bool {
        let d = &self.devices[device as usize];
        let is = |intent: &u32| self.history.intents[*intent as usize].no == *no;
        d.sent.iter().any(is) && !d.pending.values().any(is)
    }
}
