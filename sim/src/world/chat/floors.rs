//! The group with history floors. Users join, leave and are muted, the member list is replaced, the history visibility
//! changes, and the group is disbanded and recreated. Meanwhile, the backend sends, streams and edits messages.

use super::requests::{ChatChannel, ChatMessage};
use super::{ChatWorkload, JOBS_MAX, Job};
use crate::state_machine::SimStateMachine;
use crate::world::{Event, World};
use std::collections::BTreeMap;
use wukong_check::clock::SEC;
use wukong_check::history::ConnIx;
use wukong_check::history::chat::{JOINERS, PREFIX};
use wukong_check::rng::Rng;
use wukong_check::scenario::RecoveryLength;
use wukong_check::scenario::chat::FLOORS_TYPE;
use wukong_core::api::{
    ApiRequest, ApiResponse, ChangeCursor, ChangeList, Disband, ListChange, MessageChange, ReadUpdates, SendRequest,
    SetChannel, SyncByChannels, UpdateMessage,
};
use wukong_core::config::HistoryVisibility::{All, Joined};
use wukong_core::ids::ChannelKey;
use wukong_core::store::lists::{ChannelFlags, ListKind};
use wukong_proto::{Frame, Setting, Text};

/// The sender of all messages, who is not a member.
const SENDER: &str = "chat-s";

#[derive(Debug, Default)]
pub struct FloorsGroup {
    /// Whether a change of the flags or lists is unfinished. Concurrent changes would leave most floors unknown.
    is_changing: bool,
    is_disbanded: bool,
    /// The oldest valid cursor of each user's update feed.
    cursors: BTreeMap<Text, ChangeCursor>,
}

impl FloorsGroup {
    fn random_change(&self, rng: &mut Rng, channel: ChannelKey) -> ApiRequest {
        let uid = Text::from(*rng.pick(&JOINERS));
        let weights = [if self.is_disbanded { 60 } else { 3 }, 2, 10, 5, 4, 1, 2];
        let (list, change) = match rng.weighted(&weights) {
            0 => {
                let history = *rng.pick(&[None, Some(Joined), Some(Joined), Some(All)]);
                return SetChannel { channel, flags: ChannelFlags { history, ..ChannelFlags::default() } }.into();
            }
            1 => return Disband { channel }.into(),
            2 => (ListKind::Members, ListChange::Add(vec![uid])),
            3 => (ListKind::Members, ListChange::Remove(vec![uid])),
            4 => {
                let uids = JOINERS.into_iter().filter(|_| rng.chance(750)).map(Text::from).collect();
                (ListKind::Members, ListChange::Set(uids))
            }
            5 => (ListKind::Denied, ListChange::Add(vec![uid])),
            _ => (ListKind::Denied, ListChange::Remove(vec![uid])),
        };
        ChangeList { channel, list, change }.into()
    }
}

impl ChatWorkload {
    /// Sometimes queues a random request for the group, if the scenario has it.
    pub(super) fn run_floors_action(&mut self, recovery: RecoveryLength) {
        let index = self.shared_channels();
        let Some(channel) = self.channels.get(index).filter(|c| c.is_created && self.jobs() < JOBS_MAX) else { return };
        let candidates = channel.messages.len().min(*self.rng.pick(&[2, 6, 30])).max(1);
        let message = channel.messages.values().rev().nth(self.rng.index(candidates)).cloned();
        match (self.rng.weighted(&[12, 8, 6, 30, 44]), message) {
            (0, _) | (_, None) => self.queue_floors_send(index),
            (1, _) => self.queue_floors_change(index),
            (2, Some(message)) if message.send.setting.stream() => self.queue_stream_event(index, &message, recovery),
            (2, Some(message)) => self.queue_floors_edit(index, &message),
            (3, Some(message)) => self.queue_floors_read(index, &message),
            _ => {}
        }
    }

    fn queue_floors_change(&mut self, index: usize) {
        let Some(group) = self.floors.as_mut().filter(|group| !group.is_changing) else { return };
        group.is_changing = true;
        let request = group.random_change(&mut self.rng, self.channels[index].key.clone());
        self.queue(index, "", request);
    }

    fn queue_floors_send(&mut self, index: usize) {
        let ChannelKey { id: channel_id, kind: channel_type } = self.channels[index].key.clone();
        let (client_msg_no, payload) = self.new_content("sent");
        let from_uid = SENDER.into();
        let setting = if self.rng.chance(300) { Setting::STREAM } else { Setting::default() };
        let send = SendRequest { from_uid, channel_id, channel_type, client_msg_no, payload, ..<_>::default() };
        self.queue(index, SENDER, SendRequest { setting, wait: true, ..send });
    }

    fn queue_floors_edit(&mut self, index: usize, message: &ChatMessage) {
        let (request_id, payload) = self.new_content("edited");
        let expected_version = message.version;
        let change = MessageChange::Edit { expected_version, expected_content_epoch: 0, request_id, payload };
        let locator = self.channels[index].locator("");
        self.queue(index, "", UpdateMessage { locator, message_id: message.id, change, author_rule: None });
    }

    fn queue_floors_read(&mut self, index: usize, message: &ChatMessage) {
        let uid = *self.rng.pick(&JOINERS);
        let locator = self.channels[index].locator(uid);
        match self.rng.below(10) {
            0 => {
                let channels = vec![(locator.channel_id, FLOORS_TYPE)];
                self.queue(index, uid, SyncByChannels { uid: uid.into(), channels, msg_count: 10, is_small: false });
            }
            1 | 2 => {
                let cursor =
                    self.floors.as_ref().and_then(|group| group.cursors.get(locator.actor.login_uid())).copied();
                self.queue(index, uid, ReadUpdates { locator, cursor, limit: 0, floor: 0 });
            }
            _ => self.queue_read_as(index, locator, message),
        }
    }
}

impl<M: SimStateMachine> World<M> {
    /// Creates the group, and a device for each of the `JOINERS` except the first, who is always offline.
    pub(super) fn add_floors_group(&mut self) {
        let channel = ChannelKey { id: format!("{PREFIX}{FLOORS_TYPE}").into(), kind: FLOORS_TYPE };
        let history = (!self.scenario.node.history_joined).then_some(Joined);
        let chat = &mut self.chat;
        let flags = ChannelFlags { history, ..ChannelFlags::default() };
        chat.queue(chat.channels.len(), "", SetChannel { channel: channel.clone(), flags });
        chat.channels.push(ChatChannel::new(channel, false));
        chat.floors = Some(FloorsGroup::default());
        for uid in &JOINERS[1..] {
            let user = self.history.intern_user(uid);
            let device = self.devices.len() as u32;
            let d = self.add_device(user, "dev0", 0, 5);
            d.wants_connection = true;
            d.ack_share = 800;
            self.schedule(SEC, Event::Reconnect { device, timer_generation: 0 });
        }
    }

    /// Handles the definite result of a job for the group.
    pub(super) fn on_floors_response(&mut self, job: &Job, response: &ApiResponse) {
        let (Some(group), channel) = (&mut self.chat.floors, &mut self.chat.channels[job.channel]) else { return };
        match (&job.request, response) {
            (ApiRequest::SetChannel(_), _) => {
                group.is_changing = false;
                channel.is_created = true;
                if std::mem::take(&mut group.is_disbanded) && self.history.strict {
                    self.coverage.hit("group recreated in strict mode");
                }
            }
            (ApiRequest::Disband(_), _) => {
                group.is_changing = false;
                group.is_disbanded = true;
            }
            (ApiRequest::ChangeList(_), _) => group.is_changing = false,
            (ApiRequest::Send(send), ApiResponse::Sent(sent)) if sent.seq > 0 => {
                channel.messages.insert(sent.seq, ChatMessage::new(send, sent));
                // A user who joins now races with the distribution of the message, and with its redelivery.
                if self.chat.rng.chance(500) {
                    self.chat.queue_floors_change(job.channel);
                }
            }
            (_, ApiResponse::Updated(updated)) => {
                channel.messages.entry(updated.seq).and_modify(|m| m.version = m.version.max(updated.revision.version));
            }
            (_, ApiResponse::Updates(page)) if page.reset_required => {
                group.cursors.insert(job.uid.clone(), page.next);
            }
            (_, ApiResponse::Messages(page)) if page.deleted_to > 0 && !page.messages.is_empty() => {
                self.coverage.hit("read limited by history floor");
            }
            _ => {}
        }
    }

    /// Records a frame of the server if it belongs to the group, and returns `true` in that case.
    pub(super) fn try_take_joiner_frame(&mut self, conn: ConnIx, frame: &Frame) -> bool {
        let user = self.devices[self.conns[conn as usize].device as usize].user;
        match frame {
            _ if self.chat.floors.is_none() => return false,
            Frame::Recv(recv) if recv.channel_type == FLOORS_TYPE => {
                self.coverage.hit("push in group with history floors")
            }
            Frame::Event(_) if JOINERS.contains(&self.history.users[user as usize].as_str()) => {}
            _ => return false,
        }
        self.log_event(format_args!("conn {conn}: {frame:?}"));
        self.history.chat.joiner_frames.push((self.now, conn, frame.clone()));
        true
    }
}
