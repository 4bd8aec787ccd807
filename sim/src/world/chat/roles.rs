//! Users and the backend concurrently change the members and the roles of one group. No call is repeated.

use crate::state_machine::SimStateMachine;
use crate::world::World;
use wukong_check::history::chat::ChatCall;
use wukong_check::rng::Rng;
use wukong_core::api::{
    ApiRequest, ApiResponse, BlockUsers, ChangeGroup, ChangeList, CreateGroup, GroupOp, GroupPatch, ListChange,
    ProfilePatch, ReadMembers, ReadProfile, Role, SetChannel, SetUserProfile,
};
use wukong_core::ids::{CallId, ChannelKey};
use wukong_core::store::lists::{ChannelFlags, ChannelRecord, ListKind};
use wukong_core::tables::members::groups::group_key;
use wukong_proto::{Actor, Text};

/// The ID of a call is this value plus its index in `ChatHistory::role_calls`.
const FIRST_CALL_ID: u64 = 1 << 52;
/// The first user creates the group. The last one never leaves, so only a reset can leave the group without an owner.
const USERS: [&str; 4] = ["role-a", "role-b", "role-c", "role-d"];
const REQUEST_ID: &str = "r";

fn creation() -> ApiRequest {
    let owner = USERS[0].into();
    let uids = USERS.map(Text::from).into();
    CreateGroup { owner, request_id: REQUEST_ID.into(), uids, patch: GroupPatch::default() }.into()
}

/// Returns a request, most often of the owner. The backend soon repairs a group that is disbanded or has no owner.
fn random_request(rng: &mut Rng, channel: ChannelKey, record: &ChannelRecord) -> ApiRequest {
    if record.flags.disband && rng.chance(600) {
        return SetChannel { channel, flags: ChannelFlags::default() }.into();
    }
    let Some(owner) = record.owner() else {
        let uids = vec![Text::from(USERS[3])];
        return ChangeGroup { actor: Actor::Backend, channel, op: GroupOp::SetRole(Role::Owner), uids }.into();
    };
    let uid = if rng.chance(600) { owner.clone() } else { Text::from(*rng.pick(&USERS)) };
    let actor = Actor::from_login_uid(uid.clone());
    let uids = vec![Text::from(*rng.pick(&USERS[..3]))];
    let op = match rng.weighted(&[12, 6, 16, 4, 1, 1, 1, 1, 3, 1]) {
        0 => GroupOp::Add,
        1 => GroupOp::Remove,
        2 => GroupOp::SetRole(*rng.pick(&[Role::Member, Role::Owner, Role::Admin])),
        3 => return ChangeList { channel, list: ListKind::Members, change: ListChange::Remove(uids) }.into(),
        4 => return creation(),
        5 => return BlockUsers { uid: USERS[2].into(), uids: vec![USERS[1].into()] }.into(),
        6 => return ReadProfile { viewer: actor, channel }.into(),
        7 => return ChangeGroup { actor, channel, op: GroupOp::Disband, uids: Vec::new() }.into(),
        8 => {
            let staying = USERS.into_iter().filter(|uid| *uid == USERS[3] || rng.chance(750));
            let change = ListChange::Set(staying.map(Text::from).collect());
            return ChangeList { channel, list: ListKind::Members, change }.into();
        }
        _ => {
            let patch = ProfilePatch { name: Some(owner.clone()), ..ProfilePatch::default() };
            return SetUserProfile { uid, patch, by_backend: false }.into();
        }
    };
    ChangeGroup { actor, channel, op, uids }.into()
}

impl<M: SimStateMachine> World<M> {
    /// Sometimes starts two changes and a read of the members, each on any running node.
    pub(super) fn run_role_action(&mut self) {
        // The users are not on each other's allow lists.
        if !self.scenario.chat.roles || self.history.person_whitelist || !self.chat.role_rng.chance(80) {
            return;
        }
        let running = self.running_nodes();
        let channel = group_key(USERS[0], REQUEST_ID, self.chat.slots);
        if running.is_empty() {
            return;
        }
        let record = self.history.chat.role_calls.iter().rev().find_map(|call| match &call.response {
            Some(ApiResponse::Members(page)) => Some(page.record.clone()),
            _ => None,
        });
        let [first, second] = [(); 2].map(|()| match &record {
            Some(record) => random_request(&mut self.chat.role_rng, channel.clone(), record),
            None => creation(),
        });
        let kind = channel.kind;
        let started = self.now;
        let read = ReadMembers { viewer: Actor::from_login_uid(USERS[3]), channel, after: Text::EMPTY, limit: 10 };
        for request in [first, second, read.into()] {
            let n = *self.chat.role_rng.pick(&running);
            let index = self.history.chat.role_calls.len();
            let uid = Text::EMPTY;
            let ended = u64::MAX;
            let call = ChatCall { kind, uid, request: request.clone(), started, ended, wall_ms: 0, response: None };
            self.history.chat.role_calls.push(call);
            self.deliver_call(n, CallId(FIRST_CALL_ID + index as u64), request);
        }
    }

    /// Records the response if `call` is one of these calls, and returns `true` in that case.
    pub(in crate::world) fn try_take_role_response(&mut self, call: CallId, response: &ApiResponse) -> bool {
        let Some(index) = call.0.checked_sub(FIRST_CALL_ID) else { return false };
        let Some(record) = self.history.chat.role_calls.get_mut(index as usize) else { return false };
        record.ended = self.now;
        record.response = Some(response.clone());
        self.log_event(format_args!("call {call} returns {response:?}"));
        if matches!(response, ApiResponse::Members(page) if page.record.role_of(USERS[0]) != Role::Owner) {
            self.coverage.hit("group has a new owner");
        }
        true
    }
}
