//! Limits the hints about reactions to one per second for each channel and audience.

use crate::call::CallTimer;
use crate::channel::hint_channel;
use crate::ctx::TimerState;
use crate::ids::ChannelKey;
use crate::map::BTreeMap;
use crate::router::Router;
use crate::slot::Slots;
use crate::time::Instant;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::time::Duration;
use wukong_proto::Text;
use wukong_proto::hints::Hint;

const INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of paused recipients. The hints to further ones are not delayed.
const PAUSED_MAX: usize = 4_096;

/// A channel, and the viewers of a message with an audience.
type Recipients = (ChannelKey, Vec<Text>);

/// The recipients that got a hint less than a second ago.
#[derive(Clone, Debug, Default)]
pub struct ReactionHints {
    /// The highest seq with a change since that hint, or 0. A floor that hides this seq hides all these changes.
    paused: BTreeMap<Recipients, u64>,
    /// The end of each pause, earliest first.
    ends: VecDeque<(Instant, Recipients)>,
    timer: TimerState,
}

impl ReactionHints {
    pub(super) fn send(&mut self, ctx: &mut Router, recipients: Recipients, message_seq: u64) {
        if let Some(pending_seq) = self.paused.get_mut(&recipients) {
            *pending_seq = message_seq.max(*pending_seq);
            return;
        }
        hint_channel(ctx, &recipients.0, &recipients.1, &Hint::ReactionsChanged { message_seq });
        if self.paused.len() < PAUSED_MAX {
            let end = ctx.now.mono + INTERVAL;
            self.paused.insert(recipients.clone(), 0);
            self.ends.push_back((end, recipients));
            ctx.arm_by(CallTimer::ReactionHints, &mut self.timer, end);
        }
    }

    pub(crate) fn on_timer(&mut self, ctx: &mut Router, slots: &Slots) {
        self.timer.mark_fired();
        while let Some((end, recipients)) = self.ends.pop_front() {
            if end > ctx.now.mono {
                self.ends.push_front((end, recipients));
                return ctx.arm_by(CallTimer::ReactionHints, &mut self.timer, end);
            }
            let pending_seq = self.paused.remove(&recipients).unwrap_or(0);
            if pending_seq > 0 && slots.leads(ctx.leader_for_key(&recipients.0.id).slot) {
                self.send(ctx, recipients, pending_seq);
            }
        }
    }
}
