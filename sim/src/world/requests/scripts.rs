//! The requests that create the channels, and the final reads of every user's view.

use super::follow_ups::continuation;
use super::{Job, World};
use crate::state_machine::SimStateMachine;
use wukong_check::generator::{FIRST_GROUP, Subject, USERS};
use wukong_check::history::requests::RequestCall;
use wukong_check::rng::Rng;
use wukong_core::api::notifications::{ListMentions, NotificationTarget, RegisterTarget};
use wukong_core::api::{
    ApiRequest, ApiResponse, ChangeGroup, ChangeList, ChannelLocator, CheckFile, ConversationChannels,
    ConversationSync, CountUnread, CreateGroup, GroupOp, ListChange, ListConversations, MessageSync, PinMessage,
    ReadChannel, ReadList, ReadPins, ReadReactions, ReadReceipts, ReadUpdates, RecordLogin, Role, SendRequest,
    SetChannel, SyncConversationSettings, SyncReadState, UserChannels,
};
use wukong_core::ids::channel::person_key;
use wukong_core::ids::{ChannelKey, channel_type, kind};
use wukong_core::store::lists::{ChannelFlags, ListKind};
use wukong_proto::{Actor, Text};

/// The topic of the messages that the backend pins after it has sent them.
const PINNED_TOPIC: &str = "chat-pinned";

/// Returns one message more than a channel can have pinned.
fn messages_to_pin(key: &ChannelKey) -> impl Iterator<Item = ApiRequest> {
    (0..=50).map(|number| {
        let send = SendRequest { channel_id: key.id.clone(), channel_type: key.kind, wait: true, ..<_>::default() };
        let payload = format!(r#"{{"pinned":{number}}}"#);
        let client_msg_no = format!("{PINNED_TOPIC}-{number}").into();
        let subscribers = Vec::from_iter((number == 1).then(|| USERS[1].into()));
        SendRequest { topic: PINNED_TOPIC.into(), payload: payload.into(), client_msg_no, subscribers, ..send }.into()
    })
}

/// Returns the request that pins the message of `call`, if that is one of [`messages_to_pin`].
pub(super) fn pin_after(call: &RequestCall) -> Option<ApiRequest> {
    let (ApiRequest::Send(send), Some(ApiResponse::Sent(sent))) = (&call.request, &call.response) else { return None };
    let locator = ChannelLocator::new(Actor::Backend, send.channel_id.clone(), send.channel_type);
    let pin = PinMessage { locator, message_id: sent.message_id, is_pinned: true, floor: 0 };
    (send.topic == PINNED_TOPIC).then(|| pin.into())
}

/// Returns the request that makes `uid` an admin of a group.
fn promote(key: &ChannelKey, uid: &Text) -> ApiRequest {
    let op = GroupOp::SetRole(Role::Admin);
    ChangeGroup { actor: Actor::Backend, channel: key.clone(), op, uids: vec![uid.clone()] }.into()
}

/// Returns the requests that create a channel with these members. The first user owns the groups.
fn create_channel(key: &ChannelKey, members: Vec<Text>) -> Vec<ApiRequest> {
    let channel = || key.clone();
    let owner = Text::from(USERS[0]);
    if key.id.starts_with("grp_") {
        return vec![
            CreateGroup { owner, request_id: FIRST_GROUP.into(), uids: members, patch: <_>::default() }.into(),
        ];
    }
    let flags = ChannelFlags { allow_stranger: true, ..ChannelFlags::default() };
    let mut requests = vec![SetChannel { channel: channel(), flags }.into()];
    if !kind::is_two_party(key.kind) {
        let change = ListChange::Add([members, vec![owner.clone()]].concat());
        requests.push(ChangeList { channel: channel(), list: ListKind::Members, change }.into());
    }
    if key.kind == channel_type::GROUP {
        let op = GroupOp::SetRole(Role::Owner);
        requests.push(ChangeGroup { actor: Actor::Backend, channel: channel(), op, uids: vec![owner] }.into());
    }
    requests
}

/// Returns the requests that read a user's conversations, mentions and messages.
fn read_user(uid: &Text, channels: &[ChannelKey]) -> Vec<ApiRequest> {
    let actor = Actor::from_login_uid(uid.clone());
    let mut requests = vec![
        ConversationSync { uid: uid.clone(), msg_count: 3, ..<_>::default() }.into(),
        ListConversations { uid: uid.clone(), after: None, limit: 0 }.into(),
        ConversationChannels { uid: uid.clone() }.into(),
        UserChannels { uid: uid.clone(), after: None, limit: 2 }.into(),
        CountUnread { uid: uid.clone(), include_muted: false }.into(),
        ListMentions { uid: uid.clone() }.into(),
    ];
    for key in channels.iter().filter(|key| !kind::is_two_party(key.kind) || kind::names(key, uid)) {
        let ChannelKey { id: channel_id, kind: channel_type } = key.clone();
        requests.push(MessageSync { channel_id, channel_type, limit: 1_000, ..MessageSync::new(actor.clone()) }.into());
    }
    requests
}

/// Returns the backend's reads of a channel.
fn read_channel(key: &ChannelKey) -> Vec<ApiRequest> {
    let locator = ChannelLocator::new(Actor::Backend, key.id.clone(), key.kind);
    vec![
        ReadChannel { channel: key.clone() }.into(),
        ReadList { channel: key.clone(), list: ListKind::Members, after: Text::EMPTY, limit: 1_000 }.into(),
        ReadPins { locator: locator.clone(), floor: 0 }.into(),
        ReadReceipts::new(locator).into(),
    ]
}

/// Returns the first reads of the feeds of a user, and of those of `channels` as that user sees them.
fn read_feeds(uid: &Text, channels: &[ChannelKey]) -> Vec<ApiRequest> {
    let page = SyncConversationSettings { uid: uid.clone(), cursor: None, limit: 2 };
    let mut requests = vec![
        ConversationSync { uid: uid.clone(), msg_count: 3, ..<_>::default() }.into(),
        SyncReadState { page: page.clone() }.into(),
        page.into(),
    ];
    for key in channels {
        let locator = ChannelLocator::new(Actor::from_login_uid(uid.clone()), key.id.clone(), key.kind);
        let query = ReadUpdates { locator, cursor: None, limit: 2, floor: 0 };
        requests.extend([ReadReactions { query: query.clone() }.into(), query.into()]);
    }
    requests
}

/// Returns the reads that can show the effects of a burst.
pub(super) fn read_subject(Subject { user, channel, .. }: &Subject) -> Vec<ApiRequest> {
    let channels = std::slice::from_ref(channel);
    [read_user(user, channels), read_feeds(user, channels), read_channel(channel)].concat()
}

impl<M: SimStateMachine> World<M> {
    /// Queues the requests that create the channels and register a device for most users.
    pub(super) fn plan_setup(&mut self) {
        let mut rng = Rng::fork(self.scenario.seed, "request setup", 0);
        let mut requests = Vec::new();
        if self.scenario.node.directory && !self.has_upgrade() {
            requests.extend(USERS[..5].iter().map(|uid| ApiRequest::from(RecordLogin { uid: (*uid).into() })));
        }
        for uid in USERS.map(Text::from).iter().filter(|_| self.scenario.node.person_whitelist) {
            let flags = ChannelFlags { allow_stranger: true, ..ChannelFlags::default() };
            requests.push(SetChannel { channel: person_key(uid), flags }.into());
        }
        for key in &self.requests.pools.channels {
            let members = Vec::from_iter(USERS[1..5].iter().filter(|_| rng.chance(700)).map(|uid| Text::from(*uid)));
            requests.extend(create_channel(key, members.clone()));
            let admins = members.iter().filter(|_| key.kind == channel_type::GROUP && rng.chance(500));
            requests.extend(admins.map(|uid| promote(key, uid)));
        }
        for uid in USERS.map(Text::from).into_iter().filter(|_| rng.chance(500)) {
            let target = NotificationTarget { device_id: uid.clone(), address: uid.clone(), ..<_>::default() };
            requests.push(RegisterTarget { uid, target, login_index: None }.into());
        }
        if let Some(key) = self.requests.pools.channels.first().filter(|key| key.kind == channel_type::GROUP)
            && self.nodes.len() == 1
            && rng.chance(150)
        {
            requests.extend(messages_to_pin(key));
        }
        self.requests.setup = self.select_actions("request-setup", requests).into();
        let first = self.requests.setup.front().map(|request| Job::retried(request.clone(), None));
        self.requests.failed.extend(first);
    }

    /// Starts to follow the feeds of all users, and the first user's feeds of all channels. The final reads continue
    /// each feed, so that it must report all changes of the run.
    pub(super) fn plan_feed_reads(&mut self) {
        let channels = |uid: &str| if uid == USERS[0] { &self.requests.pools.channels[..] } else { &[] };
        let reads = USERS.iter().flat_map(|uid| read_feeds(&(*uid).into(), channels(uid))).collect();
        let reads = self.select_actions("request-feeds", reads);
        self.requests.queued.extend(reads.into_iter().map(|request| Job::once(request, None)));
    }

    /// Queues the reads of all users, channels, feeds and files.
    pub(super) fn plan_final_reads(&mut self) {
        let workload = &self.requests;
        let history = &self.history.requests;
        let channels = &workload.pools.channels;
        let reads = USERS.iter().flat_map(|uid| read_user(&(*uid).into(), channels));
        let files = workload.pools.files.iter().map(|(id, ..)| CheckFile { id: id.clone(), sweep: None }.into());
        let reads = reads.chain(channels.iter().flat_map(read_channel)).chain(files);
        let mut jobs = Vec::from_iter(reads.map(|request| Job::retried(request, None)));
        for index in workload.chains.values() {
            jobs.extend(
                continuation(history, &history.calls[*index]).map(|(next, _)| Job::retried(next, Some(*index))),
            );
        }
        self.requests.queued = self.select_actions("final-requests", jobs).into();
    }

    /// Returns those of `items` that a shrunk scenario keeps.
    fn select_actions<T>(&mut self, source: &'static str, items: Vec<T>) -> Vec<T> {
        (0..)
            .zip(items)
            .filter(|(number, _)| self.start_action(source, *number).is_some())
            .map(|(_, item)| item)
            .collect()
    }
}
