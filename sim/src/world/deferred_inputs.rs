//! New work that a shard did not want yet, in the order of its arrival.

use super::process::conn_of;
use std::collections::{BTreeMap, VecDeque};
use wukong_core::Input;
use wukong_core::ids::ConnId;

/// One queue for each connection, whose inputs keep their order, and one for all the rest. A world may leave thousands of
/// inputs in the sockets of a few slow or paused connections, so only the first of each is ever looked at.
#[derive(Default)]
pub struct DeferredInputs {
    queues: BTreeMap<Option<ConnId>, VecDeque<(u64, Input)>>,
    arrival_count: u64,
}

impl DeferredInputs {
    pub fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    pub fn contains(&self, key: Option<ConnId>) -> bool {
        self.queues.contains_key(&key)
    }

    pub fn push(&mut self, input: Input) {
        self.arrival_count += 1;
        self.queues.entry(conn_of(&input)).or_default().push_back((self.arrival_count, input));
    }

    /// Where the first one is that `takes` accepts now.
    pub fn first_accepted(&self, accepts: impl Fn(&Input) -> bool) -> Option<Option<ConnId>> {
        let heads =
            self.queues.iter().filter_map(|(key, queue)| queue.front().map(|(arrival, input)| (*arrival, *key, input)));
        heads.filter(|(_, _, input)| accepts(input)).min_by_key(|(arrival, ..)| *arrival).map(|(_, key, _)| key)
    }

    pub fn pop(&mut self, key: Option<ConnId>) -> Option<Input> {
        let queue = self.queues.get_mut(&key)?;
        let input = queue.pop_front();
        if queue.is_empty() {
            self.queues.remove(&key);
        }
        input.map(|(_, i)| i)
    }

    /// Drops the bytes that wait for a connection; returns how many inputs that were.
    pub fn discard_bytes(&mut self, conn: ConnId) -> usize {
        let Some(queue) = self.queues.get_mut(&Some(conn)) else { return 0 };
        let len_before = queue.len();
        queue.retain(|(_, i)| !matches!(i, Input::ConnReceived { .. }));
        let remaining = queue.len();
        if remaining == 0 {
            self.queues.remove(&Some(conn));
        }
        len_before - remaining
    }
}
