//! The last stage before the append: checkers outside are asked about a message that is allowed and new (semantics 9.2.3). All of a
//! sender's messages are asked about at once, and go on in their order; those of others pass.

use super::Channels;
use super::admission::Admitted;
use crate::api::hooks::SendCheck;
use crate::ctx::Ctx;
use crate::hook::check::is_asked;
use crate::limits;
use crate::mail::{ChannelRef, CheckJob, Question, SendEvent};
use crate::mutants::Mutant;
use crate::store::record::{Extras, payload_hash};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use bytes::Bytes;
use wukong_proto::{ReasonCode, Text};

/// The payload with which a message may be sent, or why it may not.
type Verdict = Result<Bytes, ReasonCode>;

/// Messages that wait for their verdict, or for that of an earlier one of their sender.
#[derive(Clone, Debug, Default)]
pub(super) struct Asking(VecDeque<(Admitted, Option<Verdict>)>);

impl Asking {
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn take_all(&mut self) -> impl Iterator<Item = Admitted> {
        self.0.drain(..).map(|(a, _)| a)
    }

    /// Nobody fills the channel's queue alone, however many connections they have.
    fn is_full_of(&self, sender: &Text) -> bool {
        let most = limits::CHECKS_IN_CHANNEL_MAX;
        self.0.len() >= most && self.0.iter().filter(|(a, _)| a.event.from_uid == *sender).count() >= most
    }

    fn first_of(&self, sender: &Text) -> Option<usize> {
        self.0.iter().position(|(a, _)| a.event.from_uid == *sender)
    }

    /// Returns the sender of the message, if it still waits.
    fn decide(&mut self, ctx: &Ctx, message_id: i64, verdict: Verdict) -> Option<Text> {
        let mut at = self.0.iter().position(|(a, _)| a.event.message_id == message_id);
        if ctx.mutant(Mutant::VerdictForAnother) {
            at = self.0.iter().position(|(_, verdict)| verdict.is_none());
        }
        let (a, known) = self.0.get_mut(at?)?;
        *known = Some(verdict);
        Some(a.event.from_uid.clone())
    }

    /// The sender's first message, if it has its verdict.
    fn take_decided(&mut self, ctx: &Ctx, sender: &Text) -> Option<(Admitted, Verdict)> {
        let mut at = self.first_of(sender);
        if ctx.mutant(Mutant::CheckOvertaken) {
            at = self.0.iter().position(|(_, verdict)| verdict.is_some());
        }
        let verdict = self.0[at?].1.take()?;
        Some((self.0.remove(at?)?.0, verdict))
    }
}

impl Channels {
    /// Takes a message that is new, once those who have a say have agreed.
    #[inline]
    pub(super) fn ask_and_take(&mut self, ctx: &mut Ctx, index: u32, mut a: Admitted) {
        let channel = &mut self.slab[index as usize];
        let verdict = if is_asked(ctx, &a.event) {
            if channel.admission.asking.is_full_of(&a.event.from_uid) {
                ctx.counters.queue_refusals += 1;
                return self.refuse(ctx, index, a, ReasonCode::RATE_LIMIT);
            }
            let job = CheckJob {
                back: ctx.here(channel.at(index)),
                deadline: a.event.deadline,
                message: question(&mut a.event),
            };
            ctx.ask_shard(ctx.me(), Question::Check(Box::new(job)));
            None
        } else if channel.admission.asking.first_of(&a.event.from_uid).is_some() {
            Some(Ok(a.event.payload.clone()))
        } else {
            return self.take(ctx, index, a);
        };
        channel.admission.asking.0.push_back((a, verdict));
    }

    /// The checkers have decided.
    pub fn on_checked(&mut self, ctx: &mut Ctx, at: ChannelRef, message_id: i64, verdict: Verdict) {
        let Some(channel) = self.get(at.index, at.activation) else { return };
        let Some(sender) = channel.admission.asking.decide(ctx, message_id, verdict) else { return };
        channel.schedule(ctx, at.index);
        while let Some((a, verdict)) = self.slab[at.index as usize].admission.asking.take_decided(ctx, &sender) {
            match verdict {
                Ok(payload) if a.event.deadline > ctx.now.mono => {
                    self.take(ctx, at.index, with_payload(ctx, a, payload))
                }
                // Its owner has answered already.
                Ok(_) => self.refuse(ctx, at.index, a, ReasonCode::SYSTEM_ERROR),
                Err(reason) => self.refuse(ctx, at.index, a, reason),
            }
        }
    }
}

fn question(event: &mut SendEvent) -> SendCheck {
    SendCheck {
        message_id: event.message_id,
        from_uid: event.from_uid.clone(),
        channel_id: event.channel_id.clone(),
        channel_type: event.channel_type,
        flags: event.flags,
        setting: event.setting,
        client_msg_no: event.client_msg_no.clone(),
        topic: event.topic.clone(),
        payload: event.payload.clone(),
        device: event.device.take().map(|device| *device),
    }
}

/// A resend is still known by what its sender sent, also at a replica that has only the log (semantics 9.2.4).
fn with_payload(ctx: &Ctx, mut a: Admitted, payload: Bytes) -> Admitted {
    if payload != a.event.payload {
        if ctx.mutant(Mutant::ChangedPayloadConflicts) {
            a.payload_hash = payload_hash(&payload);
        }
        let others = a.event.extras.as_deref().cloned().unwrap_or_default();
        a.event.extras = Extras { sent_hash: a.key.map(|_| a.payload_hash), ..others }.if_any();
        a.event.payload = payload;
    }
    a
}
