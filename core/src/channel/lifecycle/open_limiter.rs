//! Limits the number of new channels that one user opens concurrently. A client *opens* a channel by sending the first
//! message to it.
//!
//! Opening a channel is about six times as expensive as a message to an existing channel, and needs several sequential
//! writes. If one user opened hundreds of channels at once, that work would fill the shard's turns and write batches
//! and delay all other messages. Channels above the limit wait here, where they cause almost no work.

use super::Phase;
use crate::channel::limits;
use crate::channel::{Channel, Channels};
use crate::ctx::Ctx;
use crate::map::BTreeMap;
use crate::router::Router;
use crate::shard_msg::Notification;
use crate::slot::Slots;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use slab::Slab;
use wukong_proto::Text;

/// The progress of opening a channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OpenState {
    /// The channel is already open, or no client is opening it.
    Idle,
    /// The channel waits until other channels of the same user are open.
    Waiting,
    /// The channel is being opened and counts toward its user's limit.
    InProgress,
}

/// The slab index and the activation number of a channel.
type ChannelHandle = (u32, u64);

/// The channels that one user is opening.
#[derive(Clone, Debug, Default)]
struct UserOpens {
    in_progress: Vec<ChannelHandle>,
    waiting: VecDeque<ChannelHandle>,
}

/// Tracks which users are opening channels on this shard.
#[derive(Clone, Debug, Default)]
pub(super) struct OpenLimiter {
    by_user: BTreeMap<Text, UserOpens>,
    /// The uid of the user who opens each channel.
    by_channel: BTreeMap<ChannelHandle, Text>,
}

impl OpenLimiter {
    /// Returns the number of channels that are being opened or wait to be opened. If `by_user` has more entries than
    /// that, returns their number instead, so that a check for zero also detects a leaked user entry.
    pub fn len(&self) -> usize {
        self.by_channel.len().max(self.by_user.len())
    }

    /// Stops tracking a channel, for example because it is evicted from memory.
    ///
    /// This does not start the user's next channel. Each waiting channel uses its own timer to check whether the user
    /// is below the limit again.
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
    /// Returns whether the activation (loading) of a channel may continue. Called after the slot was searched for the
    /// channel's *assignment*, the row that names its replicas and leader. A channel without an assignment is new.
    ///
    /// Returns `false` if the channel is new and must wait for other channels that the same user is opening.
    pub(super) fn try_open(&mut self, ctx: &mut Router, index: u32) -> bool {
        let channel = &mut self.slab[index as usize];
        if !channel.lifecycle.control.is_unassigned() {
            return true;
        }
        // Only SENDs from clients are limited, not those from API calls.
        let Some(first_send) = channel.write.first_queued().filter(|e| e.conn.id.call().is_none()) else {
            return true;
        };
        let (conn, uid) = (first_send.conn, first_send.from_uid.clone());
        let to = ctx.leader_for_key(&uid).shard;
        // Charge the new channel to the user's rate limit.
        ctx.notify(to, Notification::NewChat { conn, uid: uid.clone() });
        let handle = (index, channel.activation);
        let user_opens = self.activations.open_limiter.by_user.entry(uid.clone()).or_default();
        self.activations.open_limiter.by_channel.insert(handle, uid);
        if user_opens.in_progress.len() < ctx.config.page_sizes.channel_opens as usize {
            user_opens.in_progress.push(handle);
            channel.lifecycle.open_state = OpenState::InProgress;
            return true;
        }
        user_opens.waiting.push_back(handle);
        channel.lifecycle.open_state = OpenState::Waiting;
        channel.schedule_open_retry(ctx, index);
        false
    }

    /// Starts the user's next waiting channels if this channel has finished opening.
    pub(in crate::channel) fn check_open_done(&mut self, ctx: &mut Router, slots: &mut Slots, index: u32) {
        let channel = &mut self.slab[index as usize];
        if channel.lifecycle.open_state == OpenState::InProgress && !channel.is_opening() {
            channel.lifecycle.open_state = OpenState::Idle;
            self.open_next(ctx, slots, index);
        }
    }

    /// Lets a waiting channel check whether its user is below the limit again. This is needed because the channels
    /// ahead of it can fail or be evicted without starting the next channel.
    pub(super) fn on_opening_timer(&mut self, ctx: &mut Router, slots: &mut Slots, index: u32) {
        if self.slab[index as usize].lifecycle.open_state == OpenState::Waiting {
            self.slab[index as usize].schedule_open_retry(ctx, index);
            self.open_next(ctx, slots, index);
        }
    }

    /// Finds the user who opens the channel at `index`, and starts that user's waiting channels up to the per-user
    /// limit. Also stops tracking channels that turn out to be no longer opening.
    fn open_next(&mut self, ctx: &mut Router, slots: &mut Slots, index: u32) {
        let (OpenLimiter { by_user, by_channel }, slab) = (&mut self.activations.open_limiter, &mut self.slab);
        let handle = (index, slab[index as usize].activation);
        let Some(uid) = by_channel.get(&handle).cloned() else { return };
        let Some(user_opens) = by_user.get_mut(&uid) else { return };
        let mut retain_if_opening = |slab: &Slab<Channel>, handle: &ChannelHandle, state| {
            let channel =
                slab.get(handle.0 as usize).filter(|c| c.activation == handle.1 && c.lifecycle.open_state == state);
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
                slab[handle.0 as usize].lifecycle.open_state = OpenState::InProgress;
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
    /// Returns whether the channel is still being opened. This requires that this shard manages the channel as its slot
    /// leader, and that the channel has not stopped. Opening ends when this replica leads the channel and the rows that
    /// add the channel to its participants' conversations are committed.
    fn is_opening(&self) -> bool {
        self.lifecycle.control.is_managed()
            && self.lifecycle.phase != Phase::Stopped
            && !(self.replica.is_leader() && self.write.has_directory())
    }

    fn schedule_open_retry(&mut self, ctx: &mut Ctx, index: u32) {
        self.retry_at = ctx.now.mono + limits::READ_RETRY_INTERVAL;
        self.arm(ctx, index);
    }
}
