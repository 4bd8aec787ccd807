//! Passes the node's clock from the clock monitor on shard 0 to the state machines of each shard.

use super::Shard;
use crate::clock::ClockMsg;
use crate::ids::{ShardAddr, SlotId};

impl Shard {
    pub(super) fn on_clock_msg(&mut self, from: ShardAddr, msg: ClockMsg) {
        let ClockMsg::Update(clock) = msg else {
            return self.clock_monitor.iter_mut().for_each(|monitor| monitor.on_msg(&mut self.ctx, from, msg));
        };
        let was_set = self.ctx.clock.is_set();
        self.ctx.set_clock(clock);
        if !was_set {
            self.conns.ids.start(&mut self.ctx);
            for (slot, _) in self.led_slot_epochs((0..self.ctx.config.slots).map(SlotId)) {
                self.announce_leadership(slot);
            }
        }
    }
}
