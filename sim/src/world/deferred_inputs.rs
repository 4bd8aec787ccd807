//! Holds the inputs that a shard has not accepted yet because of backpressure.

use super::process::conn_of;
use std::collections::{BTreeMap, VecDeque};
use wukong_core::Input;
use wukong_core::ids::ConnId;

/// The deferred inputs of one shard, in arrival order.
///
/// Each connection has its own FIFO queue. One more queue, with the key `None`, holds all other inputs. A few slow or
/// paused connections can accumulate thousands of inputs, so the search for the next input examines only the head of
/// each queue.
#[derive(Default)]
pub struct DeferredInputs {
    /// The non-empty queues. Each input is stored with its arrival number.
    queues: BTreeMap<Option<ConnId>, VecDeque<(u64, Input)>>,
    arrival_count: u64,
}

impl DeferredInputs {
    /// Returns `true` if no input is deferred.
    pub fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    /// Returns `true` if the queue with this key holds an input.
    pub fn contains(&self, key: Option<ConnId>) -> bool {
        self.queues.contains_key(&key)
    }

    /// Appends `input` to the queue of its connection.
    pub fn push(&mut self, input: Input) {
        self.arrival_count += 1;
        self.queues.entry(conn_of(&input)).or_default().push_back((self.arrival_count, input));
    }

    /// Finds the oldest queue head for which `accepts` returns `true`, and returns the key of its queue. Returns `None`
    /// if no head is accepted, and `Some(None)` for the queue that belongs to no connection.
    pub fn first_accepted(&self, accepts: impl Fn(&Input) -> bool) -> Option<Option<ConnId>> {
        let heads =
            self.queues.iter().filter_map(|(key, queue)| queue.front().map(|(arrival, input)| (*arrival, *key, input)));
        heads.filter(|(_, _, input)| accepts(input)).min_by_key(|(arrival, ..)| *arrival).map(|(_, key, _)| key)
    }

    /// Removes and returns the oldest input of the queue with this key.
    pub fn pop(&mut self, key: Option<ConnId>) -> Option<Input> {
        let queue = self.queues.get_mut(&key)?;
        let input = queue.pop_front();
        if queue.is_empty() {
            self.queues.remove(&key);
        }
        input.map(|(_, i)| i)
    }

    /// Drops the deferred `ConnReceived` inputs of `conn` and returns how many were dropped.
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
