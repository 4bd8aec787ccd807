//! Generates any API request from its type.
//!
//! A request is *deserialized* from random values ([`source`]), so a new request or field needs no code here. The
//! name of a field selects its pool of values ([`values`]). The pools are small, so that requests often conflict.

mod source;
mod values;

use crate::history::requests::PREFIX;
use crate::rng::Rng;
use crate::scenario::fault::FaultKind;
use crate::scenario::requests::GROUP_TYPE;
use crate::scenario::{Scenario, Size};
use serde::Deserialize;
use source::Source;
use std::collections::BTreeMap;
use wukong_api::api::retention::{Deletion, Selection};
use wukong_api::api::{ApiRequest, ChangeSettings, GroupOp, ReportTarget, SendRequest, Validate};
use wukong_api::ids::channel::compose;
use wukong_api::ids::{ChannelKey, SlotId, channel_type, kind, slot_of};
use wukong_api::tables::members::groups::group_key;
use wukong_proto::{Actor, Text};

/// The users. The first [`CONNECTED_USERS`] have devices, and the last one is a visitor.
pub const USERS: [&str; 6] = [
    "chat-ann",
    "chat-李雷",
    "chat-7f9c2ba4-e88f-4a1d-9b7c-0d5e3a6f1c28",
    "chat-auth0|65f1",
    "chat-eve",
    "chat-guest___vstr",
];
/// A uid that only users name, and that therefore stays unknown to the directory.
pub const MISTYPED_UID: &str = "chat-typo";
/// The number of users with devices. Only the other workloads revoke logins, so these users keep theirs.
pub const CONNECTED_USERS: usize = 3;
/// The `request_id` of the `CreateGroup` with which the first user creates a group during the setup.
pub const FIRST_GROUP: &str = "first";

/// The lengths in bytes at which a text may have a limit.
const TEXT_LIMITS: [usize; 10] = [32, 64, 120, 128, 255, 1_024, 2_048, 16_384, 256 * 1_024, 700 * 1_024];
/// The lengths at which a list may have a limit.
const LIST_LIMITS: [usize; 6] = [100, 128, 200, 256, 500, 1_000];

/// The relative frequency of each kind of request. Kinds that are not listed have the weight 2.
const WEIGHTS: &[(&str, u32)] = &[
    ("Send", 120),
    ("UpdateMessage", 30),
    ("ChangeList", 24),
    ("ChangeGroup", 48),
    ("CreateGroup", 6),
    ("ConversationSync", 24),
    ("MoveCursor", 18),
    ("React", 16),
    ("MessageSync", 16),
    ("MarkReadAsUser", 16),
    ("MarkRead", 8),
    ("ReadUpdates", 12),
    ("PinMessage", 10),
    ("CheckFile", 10),
    ("CreateReport", 10),
    ("ListReports", 4),
    ("SetChannel", 8),
    ("Delete", 8),
    ("CreateFile", 8),
    ("AppendEvent", 8),
    ("SetConversationSettings", 8),
    ("ReadReactions", 6),
    ("ReadReceipts", 6),
    ("FindMessages", 6),
    ("CountUnread", 6),
    ("ListConversations", 6),
    ("RegisterTarget", 6),
    ("SetUserProfile", 10),
    ("SearchDirectory", 10),
    ("ChangePrivacy", 6),
    ("ReadProfile", 6),
    ("RegisterTargetAsUser", 6),
    ("EndDevice", 4),
    ("DeleteAccount", 1),
    ("Disband", 1),
];

fn usual_weight(kind: &str) -> u32 {
    WEIGHTS.iter().find(|(name, _)| *name == kind).map_or(2, |(_, weight)| *weight)
}

/// Returns a weight for each of [`KINDS`]. On average, a quarter or more of them are not 0.
fn many_kinds(rng: &mut Rng) -> Vec<u32> {
    let share = *rng.pick(&[250, 700, 1_000]);
    let weight = |kind: &&str| match *kind {
        "Send" => usual_weight(kind) * share / 1_000,
        _ => usual_weight(kind) * u32::from(rng.chance(share)) * rng.pick(&[1, 1, 1, 3]),
    };
    KINDS.iter().map(weight).collect()
}

/// Returns a weight for each of [`KINDS`], which is 0 except for SENDs and up to `count` others.
fn few_kinds(rng: &mut Rng, count: u32) -> Vec<u32> {
    let mut weights = Vec::from_iter(KINDS.iter().map(|kind| if *kind == "Send" { 1 + count / 3 } else { 0 }));
    let chances = Vec::from_iter(KINDS.iter().map(|kind| if *kind == "Send" { 0 } else { usual_weight(kind) }));
    for _ in 0..count {
        weights[rng.weighted(&chances)] += 1;
    }
    weights
}

macro_rules! request_kinds {
    ($($name:ident,)*) => {
        /// The names of all variants of [`ApiRequest`].
        pub const KINDS: &[&str] = &[$(stringify!($name),)*];

        /// Returns the name of the variant of `request`.
        #[must_use]
        pub const fn kind_of(request: &ApiRequest) -> &'static str {
            match request {
                $(ApiRequest::$name(_) => stringify!($name),)*
            }
        }

        fn is_valid(request: &ApiRequest) -> bool {
            match request {
                $(ApiRequest::$name(request) => request.check().is_ok(),)*
            }
        }

        /// Returns the request as the HTTP layer would pass it on, or `None` if that layer would reject it.
        fn normalized(mut request: ApiRequest) -> Option<ApiRequest> {
            match &mut request {
                $(ApiRequest::$name(request) => request.normalize_and_check().ok()?,)*
            }
            Some(request)
        }
    };
}

wukong_api::with_api_requests!(request_kinds);

/// A message whose SEND was acknowledged.
#[derive(Clone, Debug, Default)]
pub struct KnownMessage {
    /// The ID of the message.
    pub id: i64,
    /// The seq of the message.
    pub seq: u64,
    /// The highest version that a response has reported.
    pub version: u64,
    /// The request that has sent the message.
    pub send: SendRequest,
}

/// The values that requests refer to. The workload adds those that responses report.
#[derive(Clone, Debug, Default)]
pub struct Pools {
    /// The channels of the run, in stored form.
    pub channels: Vec<ChannelKey>,
    /// The messages of each channel, oldest first.
    pub messages: BTreeMap<ChannelKey, Vec<KnownMessage>>,
    /// The ID, the channel and the uploader of each file, oldest first.
    pub files: Vec<(Text, ChannelKey, Text)>,
    /// The current time in Unix milliseconds.
    pub now_ms: u64,
    /// The weight of each of [`KINDS`].
    weights: Vec<u32>,
    seed: u64,
    slots: u16,
    /// Whether messages may expire. After a clock jump, the model would not know when they do.
    has_expiry: bool,
    /// Whether the server has the directory.
    has_directory: bool,
    /// Whether the server has its default page sizes. With tiny pages, a long list would dominate the run.
    has_long_lists: bool,
    /// The length up to which a valid text fits into the queues and the output buffers.
    text_max: usize,
}

/// The channel, the message and the user that the requests of one burst have in common.
#[derive(Clone, Debug)]
pub struct Subject {
    /// The channel, in stored form.
    pub channel: ChannelKey,
    message: KnownMessage,
    /// The user.
    pub user: Text,
}

impl Pools {
    /// Selects the channels and the kinds of requests of a scenario. Each seed has only some of them (swarm testing).
    #[must_use]
    pub fn new(s: &Scenario) -> Self {
        let mut rng = Rng::fork(s.seed, "request pools", 0);
        let key = |id: &str, kind| ChannelKey { id: id.into(), kind };
        let [a, b, _, bot, _, visitor] = USERS;
        let candidates = [
            (group_key(a, FIRST_GROUP, s.node.slots), 700),
            (key("chat-team", channel_type::GROUP), 300),
            (key("chat-群", GROUP_TYPE), 400),
            (key("chat-room", s.requests.room_type), 500),
            (key(&compose(a, b), channel_type::PERSON), 600),
            (key(&compose(b, USERS[rng.index(5)]), channel_type::PERSON), 300),
            (key(&format!("{a}@{bot}"), channel_type::AGENT), 120),
            (key(visitor, channel_type::VISITORS), 120),
            (key(&format!("{visitor}|{PREFIX}desk"), channel_type::CUSTOMER_SERVICE), 120),
        ];
        let mut channels =
            Vec::from_iter(candidates.iter().filter(|(_, share)| rng.chance(*share)).map(|(key, _)| key.clone()));
        channels.extend(channels.is_empty().then(|| candidates[0].0.clone()));
        channels.dedup();
        while s.requests.kinds > 0 && channels.len() > 2 {
            channels.remove(rng.index(channels.len()));
        }
        Self {
            channels,
            weights: if s.requests.kinds > 0 { few_kinds(&mut rng, s.requests.kinds) } else { many_kinds(&mut rng) },
            seed: s.seed,
            slots: s.node.slots,
            has_directory: s.node.directory,
            has_expiry: s.faults.iter().all(|fault| fault.kind != FaultKind::ClockJump),
            has_long_lists: s.node.page_size.0.is_none(),
            text_max: if s.node.output_buffer == Size::Large && s.node.queue_divisor <= 1 { usize::MAX } else { 2_049 },
            ..Self::default()
        }
    }

    /// Returns the index of a random one of [`KINDS`].
    pub fn kind(&self, rng: &mut Rng) -> usize {
        rng.weighted(&self.weights)
    }

    /// Selects a channel, one of its recent messages and a user. `age` skips that many of the newest messages.
    pub fn subject(&self, rng: &mut Rng, age: usize) -> Subject {
        let channel = rng.pick(&self.channels).clone();
        let messages = self.messages.get(&channel).map(Vec::as_slice).unwrap_or_default();
        let bound = *rng.pick(&[1, 3, 8, 40]);
        let age = (age + rng.index(bound)) % messages.len().max(1);
        let message = messages.iter().rev().nth(age).cloned().unwrap_or_default();
        let named = Vec::from_iter(kind::participants(&channel));
        let user = match rng.below(10) {
            0..3 if !message.send.from_uid.is_empty() => message.send.from_uid.clone(),
            3..9 if kind::is_two_party(channel.kind) => (*rng.pick(&named)).into(),
            3..5 => (*named.first().unwrap_or(&USERS[0])).into(),
            _ => (*rng.pick(&USERS)).into(),
        };
        Subject { channel, message, user }
    }

    /// Generates a request of the kind `KINDS[kind]`. `number` makes its content unique.
    pub fn generate(&self, rng: &mut Rng, kind: usize, subject: &Subject, number: u64) -> ApiRequest {
        let stream = Rng::new(rng.u64());
        let generate = |resized| {
            let mut source = Source::new(self, subject, stream.clone(), (kind, number), resized);
            let request = ApiRequest::deserialize(&mut source).expect("every request can be built from any values");
            (request, source.sized_fields)
        };
        let (mut request, sized_fields) = generate(None);
        if !sized_fields.is_empty() && rng.chance(40) {
            let field = rng.index(sized_fields.len());
            let is_list = sized_fields[field];
            let sizes = if is_list { &LIST_LIMITS[..] } else { &TEXT_LIMITS };
            let with_size = |size| generate(Some((field, size))).0;
            // If the server validates no limit for this field, try a common one, in case only the model has it.
            let limit = sizes.iter().find(|size| is_valid(&with_size(**size)) && !is_valid(&with_size(**size + 1)));
            let size = *limit.unwrap_or_else(|| rng.pick(&sizes[..sizes.len() / 2]));
            let resized = with_size(size + rng.index(2));
            let is_send = matches!(resized, ApiRequest::Send(_) | ApiRequest::SendBatch(_));
            let is_cheap = if is_list { self.has_long_lists && size <= 200 && !is_send } else { size < self.text_max };
            if is_cheap || !is_valid(&resized) {
                request = resized;
            }
        }
        self.restrict(&mut request, subject, rng);
        if self.has_directory && rng.chance(60) {
            mistype(&mut request);
        }
        // The core must not rely on the checks of the HTTP layer, so it also gets the requests that fail them.
        normalized(request.clone()).unwrap_or(request)
    }

    /// Keeps a request from disturbing the other workloads, and sets the fields that depend on each other.
    fn restrict(&self, request: &mut ApiRequest, subject: &Subject, rng: &mut Rng) {
        let is_connected = |uid: &Text| USERS[..CONNECTED_USERS].contains(&uid.as_str());
        let other_user = Text::from(*rng.pick(&USERS[CONNECTED_USERS..]));
        let unused_name = Text::from("chat-nobody");
        match request {
            ApiRequest::SetToken(r) if is_connected(&r.uid) => r.uid = other_user,
            ApiRequest::QuitDevices(r) if is_connected(&r.uid) => r.uid = other_user,
            ApiRequest::EndDevice(r) if is_connected(&r.uid) => r.uid = other_user,
            ApiRequest::DeleteAccount(r) if is_connected(&r.uid) => r.uid = other_user,
            ApiRequest::FinishAccountDeletion(r) => r.index = 0,
            ApiRequest::RegisterTargetAsUser(r) => {
                let target = &mut r.register.target;
                target.device_flag = r.token.jwt().map_or(target.device_flag.or(Some(0)), |jwt| jwt.device_flag);
                if rng.chance(700) {
                    r.register.uid = other_user;
                }
            }
            ApiRequest::SetChannel(r) if is_connected(&r.channel.id) && (r.flags.ban || r.flags.disband) => {
                r.channel.id = other_user;
            }
            ApiRequest::QueueNotifications(r) => {
                r.conversations.iter_mut().for_each(|new| new.uid = unused_name.clone())
            }
            ApiRequest::QueueForTargets(r) => {
                r.queue.conversations.iter_mut().for_each(|new| new.uid = unused_name.clone())
            }
            ApiRequest::RecordGroupMentions(r) => r.channel.id = unused_name,
            ApiRequest::FinishNotification(r) => r.attempt.entry.uid = unused_name,
            ApiRequest::FinishNotifications(r) => r.attempts.iter_mut().for_each(|a| a.entry.uid = unused_name.clone()),
            ApiRequest::RequestConsent(r) => r.uid = unused_name,
            ApiRequest::ChangeGroup(r) => match r.op {
                GroupOp::Accept { .. } | GroupOp::Join { .. } if rng.chance(950) => {
                    r.uids = vec![r.actor.login_uid().clone()]
                }
                GroupOp::Remove | GroupOp::DropInvitation if rng.chance(400) => {
                    r.uids = vec![r.actor.login_uid().clone()]
                }
                GroupOp::CreateLink { .. } | GroupOp::RevokeLink { .. } if rng.chance(950) => r.uids.clear(),
                _ => {}
            },
            ApiRequest::RecordReceipt(r) => r.channel = subject.channel.clone(),
            ApiRequest::ListReports(r) if rng.chance(800) => r.slot = slot_of(&subject.user, self.slots),
            ApiRequest::ChangeCluster(r) => r.dry_run = true,
            ApiRequest::EraseRows(r) => r.dry_run = true,
            ApiRequest::TransferSlot(r) => r.slot = SlotId(u16::MAX),
            ApiRequest::SetRule(r) if r.scope.id.is_empty() => r.scope.id = unused_name,
            ApiRequest::Import(r) => r.messages.iter_mut().for_each(|record| record.seq += 1 << 40),
            ApiRequest::Delete(r) => {
                let Deletion { channel, selection, actor, dry_run, erase, .. } = Deletion::clone(r);
                let actor = if matches!(selection, Selection::Rule(_)) { Actor::Backend } else { actor };
                // Only the maintenance loops erase, and they act as the backend.
                let erase = erase && actor.is_backend();
                **r = Deletion { actor, dry_run, erase, ..Deletion::new(channel, selection) };
            }
            ApiRequest::ChangeSettings(r) => {
                let ChangeSettings { changes, .. } = &mut **r;
                changes.sort();
                changes.dedup_by(|a, b| a.0 == b.0);
            }
            ApiRequest::Send(r) if subject.message.id != 0 && rng.chance(50) => **r = subject.message.send.clone(),
            _ => {}
        }
    }
}

/// Makes a user's direct message, report or addition to a group name [`MISTYPED_UID`].
fn mistype(request: &mut ApiRequest) {
    let is_user = |uid: &Text| USERS.contains(&uid.as_str());
    match request {
        ApiRequest::Send(r) if r.check && is_user(&r.from_uid) && r.channel_type == channel_type::PERSON => {
            r.channel_id = MISTYPED_UID.into();
        }
        ApiRequest::CreateReport(r) => r.target = ReportTarget::Account { reported_uid: MISTYPED_UID.into() },
        ApiRequest::CreateGroup(r) if is_user(&r.owner) => r.uids.push(MISTYPED_UID.into()),
        ApiRequest::ChangeGroup(r) if r.op == GroupOp::Add && is_user(r.actor.login_uid()) => {
            r.uids.push(MISTYPED_UID.into());
        }
        _ => {}
    }
}
