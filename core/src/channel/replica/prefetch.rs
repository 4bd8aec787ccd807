//! Prefetches the replicas that a frame, a write or a load is about to step (see [`crate::raft::prefetch`]).

use super::ReplicaState;
use crate::channel::limits::PREFETCH_CHANNELS;
use crate::channel::{ChannelLoad, ChannelPersist, Channels};
use crate::ctx::{LoadWaiter, PersistWaiter};
use crate::link::{Group, Item};
use crate::raft::prefetch::Depth;
use core::hint::black_box;
use smallvec::SmallVec;

impl Channels {
    /// Prefetches the replicas that the first [`PREFETCH_CHANNELS`] of `items` are addressed to.
    pub fn prefetch_for_items(&self, items: &[Item]) {
        self.prefetch(items, |item| match item {
            Item::Append { channel, .. }
            | Item::Ack { channel, .. }
            | Item::Group { group: Group::Channel { channel, .. }, .. } => self.by_key.get(channel).copied(),
            _ => None,
        });
    }

    /// Prefetches the replicas among the first [`PREFETCH_CHANNELS`] of `waiters`.
    pub fn prefetch_for_writes(&self, waiters: &[PersistWaiter]) {
        self.prefetch(waiters, |waiter| {
            let PersistWaiter::Channel(ChannelPersist::Group { index, .. }) = waiter else { return None };
            Some(*index)
        });
    }

    /// Prefetches the activating channels among the first [`PREFETCH_CHANNELS`] of `loads`.
    pub(crate) fn prefetch_for_loads<T>(&self, loads: &[(LoadWaiter, T)]) {
        self.prefetch(loads, |(waiter, _)| {
            let LoadWaiter::Channel(ChannelLoad::Head { index, .. } | ChannelLoad::Dedup { index, .. }) = waiter else {
                return None;
            };
            Some(*index)
        });
    }

    fn prefetch<T>(&self, inputs: &[T], index_of: impl Fn(&T) -> Option<u32>) {
        if inputs.len() < 2 {
            return;
        }
        let mut replicas = SmallVec::<[&ReplicaState; PREFETCH_CHANNELS]>::new();
        for index in inputs.iter().take(PREFETCH_CHANNELS).filter_map(index_of) {
            let Some(channel) = self.slab.get(index as usize) else { continue };
            let head = &channel.replica.head;
            black_box((channel.slot, channel.lifecycle.is_running(), channel.read_queue.has_waiting()));
            black_box((head.is_dirty(), head.flush_at(), head.row().generation));
            replicas.push(&channel.replica);
        }
        for depth in [Depth::Group, Depth::Lists, Depth::LeaderLists] {
            replicas.iter().filter_map(|replica| replica.group()).for_each(|group| group.prefetch(depth));
        }
    }
}
