//! Chooses the actions in the chats, and converts them into API requests.

use super::{JobOwner, RETRY_DELAY};
use crate::state_machine::SimStateMachine;
use crate::world::World;
use bytes::Bytes;
use wukong_check::history::chat::PREFIX;
use wukong_check::history::device_sync::{Action, ActionRecord, DIRECT_CHAT, PRIVATE_GROUP, USERS};
use wukong_check::rng::Rng;
use wukong_check::scenario::device_sync::GROUP_TYPE;
use wukong_core::api::retention::{Deletion, Selection};
use wukong_core::api::{
    ApiRequest, ApiResponse, ChangeList, ChannelLocator, ConversationChannels, CursorMove, ListChange, MarkRead,
    MessageChange, MoveCursor, SendRequest, SetChannel, UpdateMessage,
};
use wukong_core::config::HistoryVisibility;
use wukong_core::ids::channel::{person_key, stored_key};
use wukong_core::ids::{ChannelKey, channel_type::PERSON};
use wukong_core::store::lists::{ChannelFlags, ListKind};
use wukong_proto::{Actor, Flags, Text};

/// Returns the chat as `user` names it.
pub fn locator(chat: usize, user: usize) -> ChannelLocator {
    let (channel_id, channel_type) = match chat {
        DIRECT_CHAT => (Text::from(USERS[1 - user]), PERSON),
        _ => (format!("sync-{chat}").into(), GROUP_TYPE),
    };
    ChannelLocator::new(Actor::from_login_uid(USERS[user]), channel_id, channel_type)
}

/// An acknowledged message, with the changes that have been requested.
#[derive(Debug, Default)]
pub struct SentMessage {
    pub id: i64,
    /// The number of edits and recalls.
    pub version: u64,
    is_recalled: bool,
    pub is_deleted: bool,
}

/// The state that is needed to choose valid actions in a chat.
#[derive(Debug)]
pub struct SyncChat {
    index: usize,
    pub key: ChannelKey,
    /// Whether each user is a member.
    is_member: [bool; 2],
    /// The messages in the order of their seqs, which start at 1.
    pub messages: Vec<SentMessage>,
    /// The time of the latest attempt with an unknown outcome. `None` once that attempt can no longer take effect.
    pub abandoned_at: Option<u64>,
}

impl SyncChat {
    pub fn new(index: usize) -> Self {
        let ChannelLocator { actor, channel_id, channel_type } = locator(index, 0);
        let key = stored_key(actor.login_uid(), &channel_id, channel_type)
            .expect("the channel IDs of the workload are valid");
        Self { index, key, is_member: [index == DIRECT_CHAT; 2], messages: Vec::new(), abandoned_at: None }
    }

    /// Returns a valid action of `user`. `number` counts the earlier actions in the chat.
    fn random_action(&self, rng: &mut Rng, user: usize, number: usize) -> Action {
        let is_group = self.index != DIRECT_CHAT;
        let payload = Bytes::from(format!("text {number}"));
        if is_group && number == 0 {
            return Action::Create;
        }
        if rng.chance(100) {
            // A user's allow list also updates a membership row, and no response says when.
            let list = if is_group && rng.chance(300) { ListKind::Allowed } else { ListKind::Denied };
            return Action::SetListed(list, rng.chance(500));
        }
        if !self.is_member[user] {
            return Action::SetListed(ListKind::Members, true);
        }
        let seq = (self.messages.len() as u64).saturating_sub(*rng.pick(&[0, 0, 0, 1, 1, 2, 4]));
        let message = seq.checked_sub(1).map(|index| &self.messages[index as usize]).filter(|m| !m.is_deleted);
        match (rng.weighted(&[12, 8, 8, 8, 8, 5, 5, 40]), message) {
            (0, Some(_)) => Action::Read(seq),
            (1, Some(_)) => Action::MarkUnread(*rng.pick(&[1, 1, 3])),
            (2, Some(message)) if !message.is_recalled => Action::Edit(seq, payload),
            (3, Some(message)) if !message.is_recalled => Action::Recall(seq),
            (4, Some(_)) => Action::DeleteMessage(seq),
            (5, _) => Action::DeleteConversation,
            (6, _) if is_group => Action::SetListed(ListKind::Members, rng.chance(200)),
            _ => Action::Send(payload, rng.chance(750)),
        }
    }

    /// Records that `action` starts, and returns its request.
    fn start(&mut self, user: usize, action: Action) -> ApiRequest {
        let ChannelLocator { actor, channel_id, channel_type } = locator(self.index, user);
        let uid = actor.login_uid().clone();
        let channel = self.key.clone();
        match action {
            Action::Create => {
                let history =
                    if self.index == PRIVATE_GROUP { HistoryVisibility::Joined } else { HistoryVisibility::All };
                SetChannel { channel, flags: ChannelFlags { history: Some(history), ..ChannelFlags::default() } }.into()
            }
            Action::SetListed(list, is_listed) => {
                if list == ListKind::Members {
                    self.is_member[user] = is_listed;
                }
                let channel = if self.index == DIRECT_CHAT { person_key(&channel_id) } else { channel };
                let change = if is_listed { ListChange::Add(vec![uid]) } else { ListChange::Remove(vec![uid]) };
                ChangeList { channel, list, change }.into()
            }
            Action::Send(payload, has_red_dot) => {
                // The prefix tells the checks of the disks that the message has no intent.
                let client_msg_no = format!("{PREFIX}sync-{}-{}", self.index, self.messages.len() + 1).into();
                let flags = if has_red_dot { Flags::RED_DOT } else { Flags::default() };
                let send = SendRequest { from_uid: uid, channel_id, channel_type, wait: true, ..<_>::default() };
                SendRequest { client_msg_no, flags, payload, ..send }.into()
            }
            Action::Edit(seq, payload) => {
                let expected_version = self.messages[seq as usize - 1].version;
                let request_id = format!("{seq}-{expected_version}").into();
                self.update(
                    seq,
                    MessageChange::Edit { expected_version, expected_content_epoch: 0, request_id, payload },
                )
            }
            Action::Recall(seq) => self.update(seq, MessageChange::Recall),
            Action::DeleteMessage(seq) => {
                self.messages[seq as usize - 1].is_deleted = true;
                let seqs = vec![seq];
                let ids = Vec::new();
                let client_msg_nos = Vec::new();
                Deletion::new(channel, Selection::Explicit { seqs, ids, client_msg_nos, from_uid: Text::EMPTY }).into()
            }
            Action::Read(seq) => MarkRead { uid, channel_id, channel_type, seq }.into(),
            Action::MarkUnread(n) => MoveCursor { uid, channel_id, channel_type, to: CursorMove::Unread(n) }.into(),
            Action::DeleteConversation => MoveCursor { uid, channel_id, channel_type, to: CursorMove::Delete }.into(),
        }
    }

    /// Records an update, and returns its request. The backend makes it, because a user may no longer see the message.
    fn update(&mut self, seq: u64, change: MessageChange) -> ApiRequest {
        let message = &mut self.messages[seq as usize - 1];
        message.version += 1;
        message.is_recalled = change == MessageChange::Recall;
        let mut locator = locator(self.index, 0);
        if self.index != DIRECT_CHAT {
            locator.actor = Actor::Backend;
        }
        UpdateMessage { locator, message_id: message.id, change, author_rule: None }.into()
    }
}

impl<M: SimStateMachine> World<M> {
    /// Starts a random action, unless an attempt of the chat's previous action may still take effect.
    pub(super) fn start_action_in(&mut self, chat: usize) {
        let workload = &mut self.device_sync;
        let actions = &mut self.history.device_sync.actions[chat];
        if workload.jobs.contains_key(&JobOwner::Chat(chat)) || workload.chats[chat].abandoned_at.is_some() {
            return;
        }
        let user = workload.rng.index(USERS.len());
        let action = workload.chats[chat].random_action(&mut workload.rng, user, actions.len());
        let request = workload.chats[chat].start(user, action.clone());
        workload.queue(JobOwner::Chat(chat), request, self.now);
        actions.push(ActionRecord { user, action, started: self.now, ended: u64::MAX });
    }

    /// Continues or ends the action in a chat after a definite response.
    pub(super) fn continue_action_in(&mut self, chat: usize, response: &ApiResponse) -> Result<(), &'static str> {
        let workload = &mut self.device_sync;
        let owner = JobOwner::Chat(chat);
        let now = self.now;
        let record = self.history.device_sync.actions[chat].last_mut().ok_or("no action")?;
        let state = &mut workload.chats[chat];
        let channels = ConversationChannels { uid: USERS[record.user].into() };
        match (&record.action, response) {
            // The user's conversations may follow the member list only after the response (semantics 6.2.8).
            (Action::SetListed(ListKind::Members, _), ApiResponse::Done) => workload.queue(owner, channels.into(), now),
            (_, ApiResponse::Channels(keys)) if keys.contains(&state.key) != state.is_member[record.user] => {
                workload.queue(owner, channels.into(), now + RETRY_DELAY);
            }
            (_, ApiResponse::Deletion(next)) if !next.is_done() => workload.queue(owner, (**next).clone().into(), now),
            (Action::Send(payload, red_dot), ApiResponse::Sent(sent))
                if sent.seq == state.messages.len() as u64 + 1 =>
            {
                state.messages.push(SentMessage { id: sent.message_id, ..SentMessage::default() });
                for (index, device) in workload.devices.iter_mut().enumerate() {
                    let is_online = !workload.jobs.contains_key(&JobOwner::Device(index)) && workload.rng.chance(300);
                    if is_online && state.is_member[device.user] {
                        device.chats[chat].save_live_message(sent.seq, payload, *red_dot && device.user != record.user);
                    }
                }
                record.ended = now;
            }
            (_, ApiResponse::Sent(_) | ApiResponse::Refused(_)) => return Err("unexpected response"),
            _ => record.ended = now,
        }
        Ok(())
    }
}
