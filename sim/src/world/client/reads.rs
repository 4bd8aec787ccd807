//! Calls of the API, and those that a client's application makes through its back end: syncs of messages, conversations, commands.

use crate::machine::Machine;
use crate::world::{Phase, World};
use wukong_check::history::{Call, ChannelIx, UserIx};
use wukong_core::Input;
use wukong_core::api::{ApiAnswer, ApiRequest, ConversationSync, MessageSync, Place};
use wukong_core::ids::{CallId, channel, channel_type};
use wukong_proto::Text;

impl<M: Machine> World<M> {
    /// A call of the business backend; none when the node is down.
    pub(crate) fn call(&mut self, request: ApiRequest, anywhere: bool, channels: Vec<ChannelIx>) -> Option<usize> {
        let Some(n) = self.any_node().filter(|n| self.is_up(*n)) else {
            if let ApiRequest::SetToken { uid, token, device_flag, .. } = request {
                let user = self.history.user(&uid);
                self.token_due(user, device_flag, token);
            }
            return None;
        };
        Some(self.call_at(n, request, anywhere, channels))
    }

    /// The same at a node that runs.
    pub(crate) fn call_at(&mut self, n: usize, request: ApiRequest, anywhere: bool, channels: Vec<ChannelIx>) -> usize {
        let shards = self.shards_up(n);
        let home = request.home(self.sc.node.slots, shards).0;
        let shard = if anywhere { self.rng.clients.below(u64::from(shards)) as u8 } else { home };
        let bounds = channels.into_iter().map(|c| (c, self.last_acked(c), 0)).collect();
        let call = self.history.calls.len();
        let wall = self.calendars();
        self.narrate(format_args!("call {call} at n{n}: {request:?}"));
        self.history.calls.push(Call { node: n, bounds, wall, ..Call::new(request.clone(), self.now) });
        self.arrive(n, shard, Input::Call { call: CallId(call as u64), request });
        call
    }

    pub(super) fn some_sync(&mut self, device: u32) {
        let d = &mut self.devices[device as usize];
        let user = d.user;
        let anywhere = d.rng.chance(200);
        if d.rng.chance(400) {
            let query = self.some_conversations(device);
            self.conversations(user, query, anywhere);
            return;
        }
        let d = &mut self.devices[device as usize];
        let peer = if d.peers.is_empty() { user } else { *d.rng.pick(&d.peers) };
        let limit = *d.rng.pick(&[0, 1, 2, 5, 100]);
        let up = d.rng.chance(500);
        let (a, b) = (d.rng.u64(), d.rng.u64());
        let room = if d.rooms.is_empty() || a & 1 == 0 { None } else { Some(d.rooms[b as usize % d.rooms.len()]) };
        let channel = room.unwrap_or_else(|| self.history.channel(user, peer));
        let (_, last) = self.bounds(channel);
        let near = |v: u64| if v.is_multiple_of(4) { 0 } else { (v >> 8) % (last + 4) };
        let window = MessageSync { start: near(a), end: near(b), limit, up, ..MessageSync::default() };
        self.messages(user, channel, window, anywhere);
    }

    /// A conversation sync as applications make it: from nothing, of what is unread, or with what the client holds.
    fn some_conversations(&mut self, device: u32) -> ConversationSync {
        let d = &mut self.devices[device as usize];
        let msg_count = d.rng.between(1, 4) as i64;
        let mut query = ConversationSync { msg_count, ..ConversationSync::default() };
        match d.rng.below(6) {
            0 => query.only_unread = true,
            1 => query.version = 1,
            2 => query.exclude_types = vec![1],
            4 => (query.page, query.page_size) = (1 + msg_count % 3, msg_count),
            3 => {
                let (user, rooms, most) = (d.user, d.rooms.clone(), d.rng.below(20));
                let agents = |c: &ChannelIx| self.history.channels[*c as usize].key.kind == channel_type::AGENT;
                query.last_seqs = rooms
                    .into_iter()
                    .filter(|c| !agents(c))
                    .map(|c| {
                        let kind = self.history.channels[c as usize].key.kind;
                        (self.history.shown(c, user), kind, self.bounds(c).0.min(most))
                    })
                    .collect();
            }
            _ => {}
        }
        query
    }

    /// A message sync of a channel as a user names it.
    pub(crate) fn messages(&mut self, user: UserIx, channel: ChannelIx, window: MessageSync, anywhere: bool) {
        let at = self.named(user, channel);
        let request = ApiRequest::MessageSync(MessageSync {
            login_uid: at.login_uid,
            channel_id: at.channel_id,
            channel_type: at.channel_type,
            ..window
        });
        self.call(request, anywhere, vec![channel]);
    }

    /// How a back end names a channel on behalf of a user.
    pub(crate) fn named(&self, user: UserIx, channel: ChannelIx) -> Place {
        let c = &self.history.channels[channel as usize];
        let own = self.history.shown(channel, user);
        let channel_id = if c.origin.is_some() { channel::command(&own) } else { own };
        let is_agent = c.key.kind == channel_type::AGENT && c.users.first() != Some(&user);
        let channel_id = if is_agent { c.key.id.clone() } else { channel_id };
        Place { login_uid: self.history.users[user as usize].clone(), channel_id, channel_type: c.key.kind }
    }

    /// Channels, not those of commands, that a user may have a row of.
    pub(crate) fn channels_of(&self, user: UserIx) -> Vec<ChannelIx> {
        self.history.channels_of(user, false)
    }

    pub(crate) fn conversations(&mut self, user: UserIx, query: ConversationSync, anywhere: bool) {
        let uid = self.history.users[user as usize].clone();
        let mine = self.channels_of(user);
        self.call(ApiRequest::ConversationSync(ConversationSync { uid, ..query }), anywhere, mine);
    }

    pub(crate) fn command_sync(&mut self, user: UserIx) {
        let uid = self.history.users[user as usize].clone();
        let logs = self.history.channels_of(user, true);
        let limit = *self.rng.clients.pick(&[1, 2, 5, 200, 200]);
        let limit = if self.phase > Phase::Active { 200 } else { limit };
        self.call(ApiRequest::CommandSync { uid, limit }, false, logs);
    }

    /// Whoever reads a list page by page asks for the next one.
    pub(super) fn turn_page(&mut self, call: usize) {
        let c = &self.history.calls[call];
        let next = match (&c.request, &c.answer) {
            _ if self.phase == Phase::Settling => return,
            (ApiRequest::UserChannels { uid, limit, .. }, Some(ApiAnswer::Channels(page)))
                if page.len() == *limit as usize =>
            {
                ApiRequest::UserChannels { uid: uid.clone(), after: page.last().cloned(), limit: *limit }
            }
            (ApiRequest::ReadList { channel, list, limit, .. }, Some(ApiAnswer::List { entries, more: true })) => {
                let after = entries.last().map(|e| e.uid.clone()).unwrap_or_default();
                ApiRequest::ReadList { channel: channel.clone(), list: *list, after, limit: *limit }
            }
            _ => return,
        };
        let channels = c.bounds.iter().map(|(channel, ..)| *channel).collect();
        self.call(next, false, channels);
    }

    /// What an application does with its commands: it takes them, and says so most of the time.
    pub(super) fn commands_came(&mut self, call: usize) {
        let c = &self.history.calls[call];
        let calm = self.phase > Phase::Active;
        match (&c.request, &c.answer) {
            (ApiRequest::CommandSync { uid, .. }, Some(ApiAnswer::Commands(list, _))) if !list.is_empty() => {
                let uid: Text = uid.clone();
                if calm || self.rng.clients.chance(700) {
                    self.call(ApiRequest::CommandAck { uid }, false, Vec::new());
                }
            }
            (ApiRequest::CommandAck { uid }, Some(ApiAnswer::Done)) if calm => {
                let uid = uid.clone();
                let user = self.history.user(&uid);
                self.command_sync(user);
            }
            _ => {}
        }
    }
}
