//! Prepares a page of notifications, and counts their badges. Each item runs as the call for one user.

use crate::api::CountUnread;
use crate::api::notifications::{CountBadges, PrepareNotification, PrepareNotifications};
use crate::call::{CallEnv, Execute, StepResult, respond};

impl Execute for PrepareNotifications {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let slot = env.led_slot_of(&self.entries[0].uid)?;
        let entries = self.entries.into_iter();
        let requests = entries.map(|entry| (env.slot_of(&entry.uid) == slot).then_some(PrepareNotification { entry }));
        let requests = requests.collect();
        env.call_page(requests, |_, prepared| respond(prepared))
    }
}

impl Execute for CountBadges {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let slot = env.led_slot_of(&self.uids[0])?;
        let uids = self.uids.into_iter();
        let requests = uids.map(|uid| (env.slot_of(&uid) == slot).then_some(CountUnread { uid, include_muted: false }));
        let requests = requests.collect();
        env.call_page(requests, |_, totals| respond(totals))
    }
}
