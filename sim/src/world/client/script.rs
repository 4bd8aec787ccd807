//! Scripted workloads. A script fixes which messages a user sends and in which order, independently of timing, so that
//! two runs of one scenario can be compared.

use super::DeviceState;
use super::send::Draft;
use crate::state_machine::SimStateMachine;
use crate::world::World;
use std::collections::VecDeque;
use wukong_check::history::{ChannelIx, ConnIx, UserIx};
use wukong_check::rng::Rng;
use wukong_check::scenario::Population;
use wukong_proto::Text;

/// A device pauses its script while this many SENDs are unacknowledged.
const PENDING_MAX: usize = 12;

/// One step in the script of a device.
#[derive(Clone, Debug)]
pub enum ScriptStep {
    /// Sends a burst of messages. Each entry holds the `client_msg_no`, the channel and the payload size in bytes.
    Send(Vec<(Text, ChannelIx, u32)>),
    /// Waits until the message with this `client_msg_no` is acknowledged, then sends it again.
    Resend(Text),
    /// Waits until the device has received the message with this `client_msg_no`.
    AwaitRecv(Text),
    /// Aborts the connection, even if SENDs are unacknowledged, and reconnects.
    Reconnect,
}

impl<M: SimStateMachine> World<M> {
    /// Generates the scripts for the devices of population `index`. The first device of each user follows a script; the
    /// other devices only receive.
    pub(crate) fn generate_scripts(&mut self, index: usize, p: &Population) {
        if p.scripted_sends == 0 {
            return;
        }
        let devices = (0..self.devices.len() as u32).filter(|d| self.devices[*d as usize].population == Some(index));
        let senders: Vec<u32> = devices.filter(|d| *self.devices[*d as usize].id == *"dev0").collect();
        if p.alternate {
            return self.generate_alternating_scripts(p, &senders);
        }
        for device in senders {
            let script = self.generate_script(device, p);
            self.devices[device as usize].script = script;
        }
    }

    fn generate_script(&mut self, device: u32, p: &Population) -> VecDeque<ScriptStep> {
        let mut rng = Rng::fork(self.scenario.seed, "script", u64::from(device));
        let mut script = VecDeque::new();
        let mut msg_nos: Vec<Text> = Vec::new();
        while msg_nos.len() < p.scripted_sends as usize {
            let burst_max = (p.scripted_sends as u64 - msg_nos.len() as u64).min(4);
            let mut messages = Vec::new();
            for _ in 0..rng.between(1, burst_max) {
                let d = &self.devices[device as usize];
                let user = d.user;
                let peers = d.peers.clone();
                let groups = d.groups.clone();
                let channel = match rng.index(peers.len() + groups.len()) {
                    index if index < peers.len() => self.history.intern_person_channel(user, peers[index]),
                    index => groups[index - peers.len()],
                };
                let msg_no = Text::from(format!("d{device}s{}", msg_nos.len()));
                msg_nos.push(msg_no.clone());
                messages.push((msg_no, channel, rng.between(8, u64::from(p.payload.max(8))) as u32));
            }
            script.push_back(ScriptStep::Send(messages));
            if rng.chance(100) {
                script.push_back(ScriptStep::Resend(rng.pick(&msg_nos).clone()));
            }
            if rng.chance(80) {
                script.push_back(ScriptStep::Reconnect);
            }
        }
        script
    }

    /// Generates scripts in which each pair of neighbors in `senders` takes turns sending to their person channel. A
    /// user sends only after receiving the other user's previous message.
    fn generate_alternating_scripts(&mut self, p: &Population, senders: &[u32]) {
        let pairs: Vec<(u32, u32)> = senders.iter().copied().zip(senders.iter().copied().skip(1)).collect();
        let mut last_msg_nos: Vec<Option<Text>> = vec![None; pairs.len()];
        for round in 0..p.scripted_sends as usize {
            for (index, (a, b)) in pairs.iter().enumerate() {
                let [sender, recipient] = if round.is_multiple_of(2) { [*a, *b] } else { [*b, *a] };
                let user = |d: u32| -> UserIx { self.devices[d as usize].user };
                let from = user(sender);
                let to = user(recipient);
                let channel = self.history.intern_person_channel(from, to);
                let msg_no = Text::from(format!("p{index}r{round}"));
                let script = &mut self.devices[sender as usize].script;
                script.extend(last_msg_nos[index].replace(msg_no.clone()).map(ScriptStep::AwaitRecv));
                script.push_back(ScriptStep::Send(vec![(msg_no, channel, 8)]));
            }
        }
    }

    /// Returns `true` if any device has script steps left.
    pub(crate) fn has_unfinished_script(&self) -> bool {
        self.devices.iter().any(|d| !d.script.is_empty())
    }

    /// Runs the next step of the device's script, unless that step has to wait.
    pub(super) fn run_script_step(&mut self, device: u32, conn: ConnIx) {
        // Scripts start only when all devices are logged in and the API calls that add the group members
        // (`retried_calls`) have completed.
        self.scripts_started |= self.retried_calls.iter().all(|call| call.done)
            && self.devices.iter().all(|d| matches!(d.state, DeviceState::Active(_)));
        let can_proceed = self.scripts_started
            && match self.devices[device as usize].script.front() {
                None => false,
                Some(ScriptStep::Send(_)) => self.devices[device as usize].pending.len() < PENDING_MAX,
                Some(ScriptStep::Resend(msg_no)) => self.is_acked(device, msg_no),
                Some(ScriptStep::AwaitRecv(msg_no)) => self.devices[device as usize].received_msg_nos.contains(msg_no),
                Some(ScriptStep::Reconnect) => true,
            };
        if !can_proceed {
            return;
        }
        match self.devices[device as usize].script.pop_front() {
            Some(ScriptStep::Send(messages)) => {
                for (msg_no, channel, bytes) in messages {
                    let draft = Draft { channel: Some(channel), msg_no: Some(msg_no), bytes, ..Draft::default() };
                    let intent = self.add_intent(device, draft);
                    self.send(device, conn, intent, false);
                }
                self.flush_to_server(conn);
            }
            Some(ScriptStep::Resend(msg_no)) => {
                let d = &self.devices[device as usize];
                let intent =
                    d.sent_intents.iter().copied().find(|i| self.history.intents[*i as usize].msg_no == msg_no);
                if let Some(intent) = intent {
                    self.send(device, conn, intent, false);
                    self.flush_to_server(conn);
                }
            }
            Some(ScriptStep::Reconnect) => self.abort_conn(conn, true),
            Some(ScriptStep::AwaitRecv(_)) | None => {}
        }
    }

    fn is_acked(&self, device: u32, msg_no: &Text) -> bool {
        let d = &self.devices[device as usize];
        let has_msg_no = |intent: &u32| self.history.intents[*intent as usize].msg_no == *msg_no;
        d.sent_intents.iter().any(has_msg_no) && !d.pending.values().any(has_msg_no)
    }
}
