//! Checks ADMISSION: a SEND that is rejected with RateLimit does not create its channel.
//!
//! When a node first writes the slot row or the head row of a channel, some other attempt to send to that channel must
//! have started. A rejected SEND counts as such an attempt only if a fault touches it: one leader may then have
//! created the channel before the next leader rejected the retry. So does a SEND that an interceptor may have
//! rejected, because a message reaches the queue of an interceptor only after its channel exists. The write
//! queue is also checked again after that.

use super::{InterceptorCalls, Logs, first_read_times, observed_sends, violation};
use crate::history::fault_windows::storage_failures;
use crate::history::scope::{Scope, ScopedFaults};
use crate::history::{BACKEND, History, Violation};
use wukong_proto::ReasonCode;

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let interceptors = InterceptorCalls::new(h);
    // By channel: the earliest start of an attempt that may create the channel.
    let mut creatable_at = vec![u64::MAX; h.channels.len()];
    for (intent, at) in h.intents.iter().zip(first_read_times(h)).filter(|(intent, _)| intent.device == BACKEND) {
        intent.channel.into_iter().for_each(|c| creatable_at[c as usize] = creatable_at[c as usize].min(at));
    }
    let faults = ScopedFaults::new(h);
    let storage_failures = storage_failures(h);
    let mut rejected = Vec::new();
    for send in observed_sends(h) {
        let Some(channel) = h.intents[send.intent as usize].channel else { continue };
        let scope = Scope::node(send.node) | Scope::channel(h, channel);
        let has_failed_storage = || !h.is_cluster() && storage_failures.overlaps(send.from, send.to);
        let may_be_retried = || {
            faults.of(scope).is_disrupted(send.from, send.to)
                || h.exempts("ADMISSION: storage fault", has_failed_storage())
        };
        let met_full_queue = || {
            h.exempts("ADMISSION: full write queue", faults.has_event(&h.full_write_queues, scope, send.from, send.to))
        };
        let is_limited = send.reason == Some(ReasonCode::RATE_LIMIT.0);
        if is_limited
            && !may_be_retried()
            && !interceptors.may_affect(send.intent, send.from, send.to)
            && !met_full_queue()
        {
            rejected.push((channel, send));
        } else {
            creatable_at[channel as usize] = creatable_at[channel as usize].min(send.from);
        }
    }
    let mut checked = 0;
    for (channel, send) in rejected.iter().filter(|(channel, send)| send.from < creatable_at[*channel as usize]) {
        checked += 1;
        let created_at = h.channels_created_at.get(&h.channels[*channel as usize].key);
        if let Some(at) = created_at.filter(|at| (send.from..creatable_at[*channel as usize]).contains(*at)) {
            let message = format!("message {} got RateLimit, but created {}", send.intent, h.show_channel(*channel));
            return violation("ADMISSION", *at, message);
        }
    }
    Ok(checked)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use crate::clock::SEC;
    use crate::history::{Event, ViolationFlags};

    #[test]
    fn only_an_admitted_send_creates_its_channel() {
        let (reason, violations) = (ReasonCode::RATE_LIMIT.0, ViolationFlags::default());
        let rejection = Event::AckOut { conn: 0, intent: 0, id: 1, seq: 0, reason, violations };
        let created_at = |secs: u64| {
            let mut h = history(&[(1, send(0)), (2, rejection), (5, send(1)), (7, ack(1, 1))]);
            h.channels_created_at.insert(h.channels[0].key.clone(), secs * SEC);
            h
        };
        assert_passes(check, &created_at(6), &[]);
        assert_violates(check, &created_at(3), &[], "ADMISSION");
    }
}
