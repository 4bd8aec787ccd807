//! Makes API calls for simulated clients and backends. These include the message syncs, conversation syncs and command
//! syncs that a client application requests through its backend.
//!
//! A *command* is a message with the `sync_once` flag. Each channel has a separate *command channel* that stores its
//! commands. The *active phase* of a run, which has the workload and the faults, is followed by a fault-free *recovery
//! phase*.

use crate::state_machine::SimStateMachine;
use crate::world::{Phase, World};
use wukong_check::history::{Call, ChannelIx, UserIx};
use wukong_core::Input;
use wukong_core::api::{
    ApiRequest, ApiResponse, CommandAck, CommandPage, CommandSync, ConversationSync, MessageSync, SetToken,
};
use wukong_core::ids::{CallId, channel, channel_type};
use wukong_proto::{Actor, Text};

impl<M: SimStateMachine> World<M> {
    /// Makes an API call at a random running node. Returns the index of the call in `History::calls`, or `None` if no
    /// node is available.
    ///
    /// If `any_shard` is set, the call goes to a random shard instead of the request's target shard. `channels` lists
    /// the channels that the call may read. The history records their last acknowledged seqs.
    pub(crate) fn call(&mut self, request: ApiRequest, any_shard: bool, channels: Vec<ChannelIx>) -> Option<usize> {
        let Some(n) = self.pick_node_for_call(&request) else {
            // A `SetToken` call must be retried, because the devices already use the new token. Other calls are
            // dropped.
            if let ApiRequest::SetToken(SetToken { uid, token, device_flag, .. }) = request {
                let user = self.history.intern_user(&uid);
                self.schedule_set_token(user, device_flag, token);
            }
            return None;
        };
        Some(self.call_at(n, request, any_shard, channels))
    }

    /// Picks a random running node, or the slot's working leader for a change that `safe_writes` applies to.
    fn pick_node_for_call(&mut self, request: &ApiRequest) -> Option<usize> {
        use ApiRequest::{ChangeList, ChangeSystemUids, EndDevice, QuitDevices, SetChannel, SetToken};
        let is_change = matches!(
            request,
            ChangeList(_) | ChangeSystemUids(_) | EndDevice(_) | QuitDevices(_) | SetChannel(_) | SetToken(_)
        );
        if is_change && self.scenario.run.safe_writes && self.phase == Phase::Active {
            return self.working_leader(request.serving_slot(self.scenario.node.slots)?);
        }
        self.pick_node().filter(|n| self.is_up(*n))
    }

    /// Makes an API call at node `n`, which must be running, and returns the index of the call. See `call` for the
    /// other arguments.
    pub(crate) fn call_at(
        &mut self,
        n: usize,
        request: ApiRequest,
        any_shard: bool,
        channels: Vec<ChannelIx>,
    ) -> usize {
        let shards = self.running_shard_count(n);
        let target_shard = request.target_shard(self.scenario.node.slots, self.nodes[n].shard_map).0;
        let shard = if any_shard { self.rng.clients.below(u64::from(shards)) as u8 } else { target_shard };
        let acked_seqs = channels.into_iter().map(|c| (c, self.last_acked(c))).collect();
        let call = self.history.calls.len();
        self.log_event(format_args!("call {call} at n{n}: {request:?}"));
        self.history.calls.push(Call { node: n, acked_seqs, ..Call::new(request.clone(), self.now) });
        self.deliver_input(n, shard, Input::Call { call: CallId(call as u64), request });
        call
    }

    pub(super) fn send_random_sync(&mut self, device: u32) {
        let d = &mut self.devices[device as usize];
        let user = d.user;
        let any_shard = d.rng.chance(200);
        if d.rng.chance(400) {
            let query = ConversationSync { msg_count: d.rng.between(1, 4) as i64, ..ConversationSync::default() };
            self.sync_conversations(user, query, any_shard);
            return;
        }
        let peer = if d.peers.is_empty() { user } else { *d.rng.pick(&d.peers) };
        let limit = *d.rng.pick(&[0, 1, 2, 5, 100]);
        let pull_up = d.rng.chance(500);
        let random_start = d.rng.u64();
        let random_end = d.rng.u64();
        let group = if d.groups.is_empty() || random_start & 1 == 0 {
            None
        } else {
            Some(d.groups[random_end as usize % d.groups.len()])
        };
        let channel = group.unwrap_or_else(|| self.history.intern_person_channel(user, peer));
        let last_seq = self.last_written(channel);
        let seq_from_random = |random: u64| if random.is_multiple_of(4) { 0 } else { (random >> 8) % (last_seq + 4) };
        let query = MessageSync {
            start: seq_from_random(random_start),
            end: seq_from_random(random_end),
            limit,
            pull_up,
            ..MessageSync::new(Actor::Backend)
        };
        self.sync_messages(user, channel, query, any_shard);
    }

    /// Requests a message sync of `channel` on behalf of `user`.
    pub(crate) fn sync_messages(&mut self, user: UserIx, channel: ChannelIx, query: MessageSync, any_shard: bool) {
        let c = &self.history.channels[channel as usize];
        let client_channel_id = self.history.client_channel_id(channel, user);
        let channel_id = if c.origin.is_some() { channel::command_id(&client_channel_id) } else { client_channel_id };
        // An agent channel connects a user and an agent. Only that user addresses it by the agent's uid. All others use
        // the full channel ID.
        let needs_full_id = c.key.kind == channel_type::AGENT && c.users.first() != Some(&user);
        let channel_id = if needs_full_id { c.key.id.clone() } else { channel_id };
        let actor = Actor::from_login_uid(self.history.users[user as usize].clone());
        let request = MessageSync { actor, channel_id, channel_type: c.key.kind, ..query };
        self.call(request.into(), any_shard, vec![channel]);
    }

    pub(crate) fn sync_conversations(&mut self, user: UserIx, query: ConversationSync, any_shard: bool) {
        let uid = self.history.users[user as usize].clone();
        let user_channels = self.history.channels_of(user, false);
        self.call(ApiRequest::ConversationSync(ConversationSync { uid, ..query }), any_shard, user_channels);
    }

    pub(crate) fn sync_commands(&mut self, user: UserIx) {
        let uid = self.history.users[user as usize].clone();
        let logs = self.history.channels_of(user, true);
        let limit = *self.rng.clients.pick(&[1, 2, 5, 200, 200]);
        let limit = if self.phase > Phase::Active { 200 } else { limit };
        self.call(ApiRequest::CommandSync(CommandSync { uid, limit, device: None }), false, logs);
    }

    /// Handles the response to a `CommandSync` or `CommandAck` call. During the active phase, the client acknowledges
    /// most of the responses that contain commands. After that phase, it alternates between the two calls until no
    /// commands are left.
    pub(super) fn on_commands_response(&mut self, call: usize) {
        let c = &self.history.calls[call];
        let recovering = self.phase > Phase::Active;
        match (&c.request, &c.response) {
            (
                ApiRequest::CommandSync(CommandSync { uid, .. }),
                Some(ApiResponse::Commands(CommandPage { commands: list, .. })),
            ) if !list.is_empty() => {
                let uid: Text = uid.clone();
                if recovering || self.rng.clients.chance(700) {
                    self.call(ApiRequest::CommandAck(CommandAck { uid, device: None }), false, Vec::new());
                }
            }
            (ApiRequest::CommandAck(CommandAck { uid, device: None }), Some(ApiResponse::Done)) if recovering => {
                let uid = uid.clone();
                let user = self.history.intern_user(&uid);
                self.sync_commands(user);
            }
            _ => {}
        }
    }
}
