//! Checks the SUBACKs of one connection, and records the periods of its subscriptions (semantics 5.11).

use super::frames::Problem;
use super::{Oracle, Window};
use crate::clock::SEC;
use crate::history::ConnIx;
use crate::history::scope::{Scope, ScopedFaults};
use std::collections::BTreeMap;
use wukong_api::ids::{ChannelKey, kind};
use wukong_api::store::access::Action;
use wukong_proto::{Frame, ReasonCode, Sub, SubAck, Text};

/// A repeated SUB can share an authorization that is already in flight. This is its maximum age in a fault-free run.
const AUTHORIZATION_AGE_MAX: u64 = SEC;

/// The time of one subscription.
struct Period {
    channel: ChannelKey,
    /// Time at which the client wrote the SUB.
    requested_at: u64,
    /// Time of the SUBACK.
    from: u64,
    /// Time of the SUBACK that ended the subscription, or `u64::MAX`.
    to: u64,
}

#[derive(Default)]
pub(super) struct Subscriptions {
    /// The time of each SUB without a SUBACK, by `sub_no`.
    pending: BTreeMap<Text, u64>,
    periods: Vec<Period>,
}

impl Subscriptions {
    pub fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    fn periods_of(&self, key: &ChannelKey) -> impl Iterator<Item = &Period> {
        self.periods.iter().filter(move |period| period.channel == *key)
    }

    /// Returns whether the connection may have been subscribed at some moment of `window`.
    pub fn overlaps(&self, key: &ChannelKey, (from, to): Window) -> bool {
        self.periods_of(key).any(|period| period.requested_at <= to && from <= period.to)
    }

    /// Returns whether the connection was subscribed throughout `window`.
    pub fn covers(&self, key: &ChannelKey, (from, to): Window) -> bool {
        self.periods_of(key).any(|period| period.from < from && to <= period.to)
    }

    /// Records a SUB, or checks a SUBACK.
    pub fn on_frame(&mut self, oracle: &Oracle<'_>, conn: ConnIx, frame: &Frame, at: u64) -> Result<(), Problem> {
        if let Frame::Sub(sub) = frame {
            self.pending.insert(sub.sub_no.clone(), at);
        }
        let Frame::SubAck(ack) = frame else { return Ok(()) };
        let channel = ChannelKey { id: ack.channel_id.clone(), kind: ack.channel_type };
        let current = self.periods.iter().position(|period| period.channel == channel && period.to == u64::MAX);
        let is_revocation = ack.sub_no.is_empty();
        let requested_at = if is_revocation {
            current.map(|index| self.periods[index].requested_at)
        } else {
            self.pending.remove(&ack.sub_no)
        };
        let requested_at = requested_at.ok_or("a SUBACK without a SUB")?;
        let since = current.map_or(requested_at, |index| self.periods[index].requested_at.min(requested_at));
        if !self.is_justified(oracle, conn, ack, (since, at)) {
            return Err("a SUBACK with a wrong reason");
        }
        match (current, ack.action) {
            _ if !is_revocation && ack.reason != ReasonCode::SUCCESS => {}
            (None, Sub::SUBSCRIBE) => self.periods.push(Period { channel, requested_at, from: at, to: u64::MAX }),
            (Some(index), Sub::UNSUBSCRIBE) => self.periods[index].to = at,
            _ => {}
        }
        Ok(())
    }

    fn is_justified(&self, oracle: &Oracle<'_>, conn: ConnIx, ack: &SubAck, (since, at): Window) -> bool {
        let h = oracle.h;
        let uid = &h.users[h.conns[conn as usize].user as usize];
        let key = ChannelKey { id: ack.channel_id.clone(), kind: ack.channel_type };
        let from = oracle.faults.completed_before(since, AUTHORIZATION_AGE_MAX);
        match ack.reason {
            ReasonCode::CONNECT_KICK => true,
            ReasonCode::RATE_LIMIT => self.has_pending(),
            ReasonCode::SYSTEM_ERROR => {
                let faults = ScopedFaults::new(h);
                let scope = Scope::conn(h, conn) | Scope::ALL_SLOTS;
                let is_full = |events| h.admission_limited && faults.has_event(events, scope, from, at);
                let is_full = is_full(&h.overload_refusals) || is_full(&h.early_evictions);
                h.exempts("SUB: fault", is_full || faults.of(scope).may_affect(since, at))
            }
            ReasonCode::SUCCESS if ack.action == Sub::UNSUBSCRIBE => {
                !ack.sub_no.is_empty() && kind::can_be_open(key.kind)
            }
            reason => oracle.could((from, at), |m| {
                m.authorize_user(uid, &key, Action::Subscribe).err().unwrap_or(ReasonCode::SUCCESS) == reason
            }),
        }
    }
}
