//! Channels that begin with a client's message. One costs as much as six messages in a channel that is there, and needs several writes
//! one after the other. Hundreds that one user opens at once would go through them in step, and everybody's message would wait for
//! turns and writes that are full of them. So a user opens a few at a time; the others wait here, where they cost nothing.

use super::{Channel, Channels, Phase};
use crate::ctx::Ctx;
use crate::limits;
use crate::map::BTreeMap;
use crate::shard_msg::Notification;
use crate::slot::Slots;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use slab::Slab;
use wukong_proto::Text;

/// Where a channel is that begins with a client's message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OpenState {
    /// It is there, or nobody opens it.
    Idle,
    Waiting,
    InProgress,
}

/// Index and activation of a channel.
type ChannelHandle = (u32, u64);

#[derive(Clone, Debug, Default)]
struct UserOpens {
    in_progress: Vec<ChannelHandle>,
    waiting: VecDeque<ChannelHandle>,
}

/// Who opens channels of this shard.
#[derive(Clone, Debug, Default)]
pub(super) struct OpenLimiter {
    by_user: BTreeMap<Text, UserOpens>,
    /// Who opens which.
    by_channel: BTreeMap<ChannelHandle, Text>,
}

impl OpenLimiter {
    /// Channels that somebody opens.
    pub fn len(&self) -> usize {
        self.by_channel.len().max(self.by_user.len())
    }

    /// A channel leaves memory, whatever became of it. Those that wait for it look themselves.
    pub fn remove(&mut self, handle: ChannelHandle) {
        let Some(uid) = self.by_channel.remove(&handle) else { return };
        let Some(user_opens) = self.by_user.get_mut(&uid) else { return };
        user_opens.in_progress.retain(|p| *p != handle);
        user_opens.waiting.retain(|p| *p != handle);
        if user_opens.in_progress.is_empty() && user_opens.waiting.is_empty() {
            self.by_user.remove(&uid);
        }
    }
}

impl Channels {
    /// What the slot says of a channel is known. False: it has to be opened, and waits for others that the same user opens.
    pub(super) fn try_open(&mut self, ctx: &mut Ctx, index: u32) -> bool {
        let channel = &mut self.slab[index as usize];
        if !channel.control.is_unassigned() {
            return true;
        }
        let Some(first_send) = channel.admission.queued().next().filter(|e| e.conn.id.call().is_none()) else {
            return true;
        };
        let (conn, uid) = (first_send.conn, first_send.from_uid.clone());
        let to = ctx.leader_for_key(&uid).shard;
        ctx.notify(to, Notification::NewChat { conn, uid: uid.clone() });
        let handle = (index, channel.activation);
        let user_opens = self.open_limiter.by_user.entry(uid.clone()).or_default();
        self.open_limiter.by_channel.insert(handle, uid);
        if user_opens.in_progress.len() < ctx.config.page_sizes.channel_opens as usize {
            user_opens.in_progress.push(handle);
            channel.open_state = OpenState::InProgress;
            return true;
        }
        user_opens.waiting.push_back(handle);
        channel.open_state = OpenState::Waiting;
        channel.schedule_open_retry(ctx, index);
        false
    }

    /// Something has happened to a channel that may have been all that its opening needed.
    pub(super) fn check_open_done(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32) {
        let channel = &mut self.slab[index as usize];
        if channel.open_state == OpenState::InProgress && !channel.is_opening() {
            channel.open_state = OpenState::Idle;
            self.open_next(ctx, slots, index);
        }
    }

    /// A channel that waits looks itself, too: whoever was before it may have ended in any way.
    pub(super) fn on_opening_timer(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32) {
        if self.slab[index as usize].open_state == OpenState::Waiting {
            self.slab[index as usize].schedule_open_retry(ctx, index);
            self.open_next(ctx, slots, index);
        }
    }

    /// Opens what the user of this channel has waiting, as far as they may.
    fn open_next(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32) {
        let Self { open_limiter: OpenLimiter { by_user, by_channel }, slab, .. } = self;
        let handle = (index, slab[index as usize].activation);
        let Some(uid) = by_channel.get(&handle).cloned() else { return };
        let Some(user_opens) = by_user.get_mut(&uid) else { return };
        let mut retain_if_opening = |slab: &Slab<Channel>, handle: &ChannelHandle, state| {
            let channel = slab.get(handle.0 as usize).filter(|c| c.activation == handle.1 && c.open_state == state);
            let is_opening = channel.is_some_and(Channel::is_opening);
            if !is_opening {
                by_channel.remove(handle);
            }
            is_opening
        };
        user_opens.in_progress.retain(|handle| retain_if_opening(slab, handle, OpenState::InProgress));
        let mut started = Vec::new();
        while user_opens.in_progress.len() < ctx.config.page_sizes.channel_opens as usize
            && let Some(handle) = user_opens.waiting.pop_front()
        {
            if retain_if_opening(slab, &handle, OpenState::Waiting) {
                slab[handle.0 as usize].open_state = OpenState::InProgress;
                user_opens.in_progress.push(handle);
                started.push(handle.0);
            }
        }
        if user_opens.in_progress.is_empty() {
            by_user.remove(&uid);
        }
        for index in started {
            self.slab[index as usize].ensure_directory(ctx, index);
            self.reconcile(ctx, slots, index);
        }
    }
}

impl Channel {
    /// It is not there yet, and somebody sees to it that it will be.
    fn is_opening(&self) -> bool {
        self.control.is_managed() && self.phase != Phase::Stopped && !(self.leading && self.directory.is_ready())
    }

    fn schedule_open_retry(&mut self, ctx: &mut Ctx, index: u32) {
        self.retry_at = ctx.now.mono + limits::READ_RETRY_INTERVAL;
        self.arm(ctx, index);
    }
}
