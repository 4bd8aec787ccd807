//! The limits of anonymous visitors, who log in without a token although the server checks tokens (semantics 3.2.6).
//!
//! Such a client chooses its uid freely, so limits per user alone would not restrict it. Each SEND is charged to its
//! visitor, to its *address* (an IPv4 address or an IPv6 /48 prefix) and to the shard. The shard's limit also holds if
//! a client has many addresses, or forges them through a trusted proxy.
//!
//! A SEND above a limit is rejected. Throttling would let each new connection store one more payload.

use super::address::Network;
use super::{Conns, limits};
use crate::config::AnonymousLimits;
use crate::ids::ConnId;
use crate::map::BTreeMap;
use crate::router::Router;
use crate::time::Instant;
use alloc::collections::VecDeque;
use core::time::Duration;
use wukong_proto::{ReasonCode, Send, Text};

/// The period to which the amounts in [`AnonymousLimits`] refer.
const MINUTE: Duration = Duration::from_secs(60);
/// Number of entries checked for eviction per insertion. A value above one lets a table shrink faster than it grows.
const EVICT_SCAN_PER_INSERT: usize = 4;

/// The capacity of a token bucket, and the time in which the empty bucket refills. A capacity of 0 means unlimited.
#[derive(Clone, Copy, Debug)]
struct Rate {
    capacity: u64,
    refill_time: Duration,
}

impl Rate {
    /// Takes `amount` from a bucket that is full at `full_at`. Returns the new `full_at`, or `None` if too little is
    /// left.
    fn take(self, now: Instant, full_at: Instant, amount: u64) -> Option<Instant> {
        let refill_ns = self.refill_time.as_nanos();
        let cost_ns = (refill_ns * u128::from(amount)).checked_div(self.capacity.into()).unwrap_or(0);
        let used_ns = full_at.since(now).as_nanos() + cost_ns;
        (used_ns <= refill_ns).then(|| Instant(now.0 + used_ns as u64))
    }
}

/// The message and byte limits of a visitor, an address or the shard.
#[derive(Clone, Copy, Debug)]
struct SendRates {
    messages: Rate,
    bytes: Rate,
}

/// The open connections of a visitor, an address or the shard, and the times at which its buckets are full again.
#[derive(Clone, Copy, Debug, Default)]
struct Usage {
    conns: u32,
    logins: Instant,
    messages: Instant,
    bytes: Instant,
}

impl Usage {
    /// Returns the usage after one more message of `bytes`, or `None` if that exceeds `rates`.
    fn with_message(self, now: Instant, rates: SendRates, bytes: u64) -> Option<Self> {
        let messages = rates.messages.take(now, self.messages, 1)?;
        Some(Self { messages, bytes: rates.bytes.take(now, self.bytes, bytes)?, ..self })
    }

    fn is_idle(self, now: Instant) -> bool {
        self.conns == 0 && self.logins.max(self.messages).max(self.bytes) <= now
    }
}

/// The usage of at most `limits::ANONYMOUS_ENTRIES_MAX` visitors or addresses. Only idle entries are evicted.
#[derive(Clone, Debug)]
struct UsageTable<K> {
    entries: BTreeMap<K, Usage>,
    /// The keys of `entries`, each exactly once, in the order in which they are checked for eviction.
    eviction_queue: VecDeque<K>,
}

impl<K: Clone + Ord> UsageTable<K> {
    const EMPTY: Self = Self { entries: BTreeMap::new(), eviction_queue: VecDeque::new() };

    /// Returns the entry of `key`, or `None` if it is new and the table is full.
    fn get_or_insert(&mut self, now: Instant, key: &K) -> Option<&mut Usage> {
        if !self.entries.contains_key(key) {
            self.evict_idle(now);
            if self.entries.len() >= limits::ANONYMOUS_ENTRIES_MAX {
                return None;
            }
            self.entries.insert(key.clone(), Usage::default());
            self.eviction_queue.push_back(key.clone());
        }
        self.entries.get_mut(key)
    }

    fn evict_idle(&mut self, now: Instant) {
        for _ in 0..EVICT_SCAN_PER_INSERT.min(self.eviction_queue.len()) {
            let Some(key) = self.eviction_queue.pop_front() else { return };
            if self.entries.get(&key).is_some_and(|usage| usage.is_idle(now)) {
                self.entries.remove(&key);
            } else {
                self.eviction_queue.push_back(key);
            }
        }
    }
}

/// Returns the address to which `network` is charged. One site often has a whole /48, which has 65,536 networks.
const fn address_of(network: Network) -> Network {
    match network {
        Network::V4(_) => network,
        Network::V6(prefix) => Network::V6(prefix >> 16 << 16),
    }
}

/// Enforces the limits of anonymous visitors on one shard.
#[derive(Clone, Debug)]
pub(super) struct AnonymousLimiter {
    visitor_rates: SendRates,
    address_rates: SendRates,
    total_rates: SendRates,
    login_rate: Rate,
    /// The maximum number of connections of one address. 0 means unlimited.
    conns_max: u32,
    /// The uid and the address of each anonymous connection.
    conns: BTreeMap<ConnId, (Text, Network)>,
    visitors: UsageTable<Text>,
    addresses: UsageTable<Network>,
    total: Usage,
}

impl AnonymousLimiter {
    /// Creates the limiter for one of `shards` shards. The connections of an address are spread over all shards, so its
    /// buckets refill that many times more slowly. They keep their capacity, so that each shard admits a large payload.
    pub fn new(limits: AnonymousLimits, shards: u8) -> Self {
        let shards = u32::from(shards.max(1));
        let shared_time = MINUTE * shards;
        let rates = |messages: u32, bytes: u64, factor: u64, refill_time| SendRates {
            messages: Rate { capacity: u64::from(messages) * factor, refill_time },
            bytes: Rate { capacity: bytes.saturating_mul(factor), refill_time },
        };
        let address_rates = |factor| rates(limits.address_messages, limits.address_bytes, factor, shared_time);
        Self {
            visitor_rates: rates(limits.visitor_messages, limits.visitor_bytes, 1, MINUTE),
            address_rates: address_rates(1),
            total_rates: address_rates(limits::ANONYMOUS_TOTAL_FACTOR),
            login_rate: Rate { capacity: limits.address_logins.into(), refill_time: shared_time },
            conns_max: limits.address_conns.div_ceil(shards),
            conns: BTreeMap::new(),
            visitors: UsageTable::EMPTY,
            addresses: UsageTable::EMPTY,
            total: Usage::default(),
        }
    }

    /// Returns `true` if the address of `network` may not log in anonymously for now.
    pub fn is_over_login_rate(&self, now: Instant, network: Network) -> bool {
        let address = self.addresses.entries.get(&address_of(network));
        address.is_some_and(|address| self.login_rate.take(now, address.logins, 1).is_none())
    }

    /// Returns whether the connection `id` has logged in without a token.
    pub fn contains(&self, id: ConnId) -> bool {
        self.conns.contains_key(&id)
    }

    /// Counts the connection `id` until [`Self::release`]. Returns `None` instead if it exceeds a limit.
    fn admit(&mut self, now: Instant, id: ConnId, uid: &Text, network: Network) -> Option<()> {
        let key = address_of(network);
        let address = self.addresses.get_or_insert(now, &key)?;
        address.logins = self.login_rate.take(now, address.logins, 1)?;
        if (1..=address.conns).contains(&self.conns_max) {
            return None;
        }
        self.visitors.get_or_insert(now, uid)?.conns += 1;
        address.conns += 1;
        self.conns.insert(id, (uid.clone(), key));
        Some(())
    }

    /// Stops counting the connection `id`, if it is anonymous.
    pub fn release(&mut self, id: ConnId) {
        if let Some((uid, address)) = self.conns.remove(&id) {
            self.visitors.entries.entry(uid).and_modify(|usage| usage.conns -= 1);
            self.addresses.entries.entry(address).and_modify(|usage| usage.conns -= 1);
        }
    }

    /// Charges `send`, whose decrypted payload has `payload_bytes`, if the connection `id` is anonymous. Returns
    /// `false`, and charges nothing, if that exceeds a limit.
    pub fn try_send(&mut self, now: Instant, id: ConnId, send: &Send, payload_bytes: usize) -> bool {
        let Some((uid, address)) = self.conns.get(&id) else { return true };
        let fields = [&send.channel_id, &send.client_msg_no, &send.stream_no, &send.topic];
        let bytes = (payload_bytes + fields.iter().map(|field| field.len()).sum::<usize>()) as u64;
        if let Some(visitor) = self.visitors.entries.get_mut(uid)
            && let Some(address) = self.addresses.entries.get_mut(address)
            && let Some(new_visitor) = visitor.with_message(now, self.visitor_rates, bytes)
            && let Some(new_address) = address.with_message(now, self.address_rates, bytes)
            && let Some(new_total) = self.total.with_message(now, self.total_rates, bytes)
        {
            *visitor = new_visitor;
            *address = new_address;
            self.total = new_total;
            return true;
        }
        false
    }
}

impl Conns {
    /// Applies the limits to a login that the user authority has accepted, if it is anonymous. Returns `false` after
    /// refusing it. A login whose address is not tracked, because the address table is full, is refused too.
    pub(super) fn admit_if_anonymous(&mut self, ctx: &mut Router, id: ConnId) -> bool {
        let Some(conn) = self.map.get(&id) else { return true };
        let network = conn.handshake.as_ref().and_then(|handshake| handshake.network);
        let is_admitted = !self.presence.is_anonymous(ctx, &conn.uid, id)
            || network.and_then(|network| self.anonymous.admit(ctx.now.mono, id, &conn.uid, network)).is_some();
        if !is_admitted {
            self.refuse_visitor(ctx, id);
        }
        is_admitted
    }

    /// Refuses the login of a visitor because of the limits of its address.
    pub(super) fn refuse_visitor(&mut self, ctx: &mut Router, id: ConnId) {
        ctx.counters.conn.connects_refused += 1;
        ctx.counters.conn.anonymous_logins_refused += 1;
        self.send_refusal(ctx, id, ReasonCode::RATE_LIMIT);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_table_rejects_new_keys_until_an_entry_is_idle() {
        let mut table = UsageTable::EMPTY;
        for key in 0..limits::ANONYMOUS_ENTRIES_MAX {
            table.get_or_insert(Instant(0), &key).unwrap().bytes = Instant(2);
        }
        assert!(table.get_or_insert(Instant(1), &usize::MAX).is_none());
        assert!(table.get_or_insert(Instant(1), &0).is_some());
        assert!(table.get_or_insert(Instant(2), &usize::MAX).is_some());
    }
}
