//! A *follower* is the cache of one channel on one device. It reads each message once, and afterward learns of changes
//! only from the update feed. A *sync* reads the feed to its end, and then the new messages.

use super::{ChatWorkload, Job};
use crate::state_machine::SimStateMachine;
use crate::world::World;
use std::collections::BTreeMap;
use wukong_check::history::chat::FinalCache;
use wukong_core::api::{ApiRequest, ApiResponse, ChangeCursor, ChannelLocator, MessageSync, ReadUpdates, UpdatePage};
use wukong_core::store::Record;

#[derive(Debug)]
pub struct Follower {
    /// Index into `ChatWorkload::channels`.
    channel: usize,
    locator: ChannelLocator,
    cursor: Option<ChangeCursor>,
    /// The cached messages by seq.
    cache: BTreeMap<u64, Record>,
    /// The highest seq that the follower has read.
    read_to: u64,
    is_syncing: bool,
    page_times: Vec<u64>,
    /// Whether the device has been offline since the last sync.
    pub was_offline: bool,
    /// The cache after the final sync. `Some` while the follower reads the channel again.
    final_cache: Option<BTreeMap<u64, Record>>,
}

impl Follower {
    pub fn new(channel: usize, locator: ChannelLocator) -> Self {
        Self {
            channel,
            locator,
            cursor: None,
            cache: BTreeMap::new(),
            read_to: 0,
            is_syncing: false,
            page_times: Vec::new(),
            was_offline: false,
            final_cache: None,
        }
    }

    /// Applies a page of the feed. Returns whether it has changed a cached message, and whether it has removed one.
    fn apply(&mut self, page: &UpdatePage) -> (bool, bool) {
        self.cursor = Some(page.next);
        if page.reset_required {
            self.cache = BTreeMap::new();
            self.read_to = 0;
        }
        let count = self.cache.len();
        let mut has_changed = false;
        for update in &page.updates {
            if let Some(cached) = self.cache.get_mut(&update.seq).filter(|cached| cached.version() < update.version()) {
                *cached = update.clone();
                has_changed = true;
            }
        }
        self.cache.retain(|seq, _| !page.deleted.contains(*seq));
        (has_changed, self.cache.len() < count)
    }
}

impl ChatWorkload {
    /// Starts a sync, unless one is in progress.
    pub(super) fn start_sync(&mut self, index: usize) {
        let follower = &mut self.followers[index];
        if self.channels[follower.channel].is_created && !std::mem::replace(&mut follower.is_syncing, true) {
            self.read_feed(index);
        }
    }

    fn read_feed(&mut self, index: usize) {
        let follower = &self.followers[index];
        let limit = *self.rng.pick(&[0, 0, 1, 3]);
        self.queue_for(
            index,
            ReadUpdates { locator: follower.locator.clone(), cursor: follower.cursor, limit, floor: 0 }.into(),
        );
    }

    fn read_new_messages(&mut self, index: usize) {
        let ChannelLocator { actor, channel_id, channel_type } = self.followers[index].locator.clone();
        let start = self.followers[index].read_to + 1;
        let limit = *self.rng.pick(&[8, 50]);
        self.queue_for(
            index,
            MessageSync { actor, channel_id, channel_type, start, end: 0, limit, pull_up: true, floor: 0 }.into(),
        );
    }

    fn queue_for(&mut self, index: usize, request: ApiRequest) {
        let Follower { channel, locator, .. } = &self.followers[index];
        self.queued.push(Job {
            channel: *channel,
            uid: locator.actor.login_uid().clone(),
            request,
            follower: Some(index),
        });
    }
}

impl<M: SimStateMachine> World<M> {
    /// Continues the sync of a follower.
    pub(super) fn on_follower_response(&mut self, index: usize, response: &ApiResponse) {
        let is_final = self.chat.is_final();
        let follower = &mut self.chat.followers[index];
        match response {
            ApiResponse::Updates(page) => {
                let (has_changed, has_removed) = follower.apply(page);
                follower.page_times.push(self.now);
                if std::mem::take(&mut follower.was_offline) && has_changed {
                    self.coverage.hit("feed corrected a device that was offline");
                }
                if has_removed {
                    self.coverage.hit("feed removed a cached message");
                }
                if page.more { self.chat.read_feed(index) } else { self.chat.read_new_messages(index) }
            }
            // An outsider gets only messages with an audience, so such a page may skip messages.
            ApiResponse::Messages(page) if !is_final && page.messages.iter().all(|r| !r.audience().is_empty()) => {
                follower.is_syncing = false;
            }
            ApiResponse::Messages(page) if !page.messages.is_empty() => {
                follower.cache.extend(page.messages.iter().map(|record| (record.seq, record.clone())));
                follower.read_to = page.messages.iter().map(|record| record.seq).fold(follower.read_to, u64::max);
                follower.is_syncing = page.more || is_final;
                if follower.is_syncing {
                    self.chat.read_new_messages(index);
                }
            }
            ApiResponse::Messages(_) if is_final => {
                let messages = std::mem::take(&mut follower.cache);
                if let Some(cached) = follower.final_cache.take() {
                    let kind = follower.locator.channel_type;
                    let uid = follower.locator.actor.login_uid().clone();
                    let page_times = follower.page_times.clone();
                    self.history.chat.caches.push(FinalCache { kind, uid, page_times, cached, reloaded: messages });
                } else {
                    follower.final_cache = Some(messages);
                    follower.read_to = 0;
                    self.chat.read_new_messages(index);
                }
            }
            _ => follower.is_syncing = false,
        }
    }
}
