//! Checks that a resumed push skips only members whose page was accepted or still awaits its ack.

use super::PendingPush;
use crate::ctx::Ctx;
use crate::ids::{SlotId, SlotSet};
use crate::map::BTreeMap;
use wukong_proto::Text;

/// The first member of each page that a slot has not accepted, by slot and attempt.
pub(super) type UnacceptedPages = BTreeMap<(SlotId, u64), Text>;

impl PendingPush {
    /// Records that `attempt` sends this push to `uids` in `slot`. The visitor is not in uid order, and is ignored.
    pub(super) fn record_page(
        &mut self,
        ctx: &Ctx,
        (slot, attempt): (SlotId, u64),
        uids: &[Text],
        visitor: Option<&str>,
    ) {
        if self.paged
            && let Some(pages) = self.unaccepted_pages.get_or_create(&ctx.instruments)
        {
            pages.extend(
                uids.iter().find(|uid| Some(uid.as_str()) != visitor).map(|uid| ((slot, attempt), uid.clone())),
            );
        }
    }

    /// Records that `slots` have accepted `attempt`.
    pub(super) fn record_accepted(&mut self, slots: &SlotSet, attempt: u64) {
        if let Some(pages) = self.unaccepted_pages.get_mut() {
            pages.retain(|page, _| !(slots.contains(page.0) && page.1 == attempt));
        }
    }

    /// Checks that sending this push to `slots` now repeats their failed pages.
    pub(super) fn check_resend(&mut self, slots: &SlotSet) {
        let Some(pages) = self.unaccepted_pages.get_mut() else { return };
        pages.retain(|(slot, attempt), first| {
            let is_awaited = self.awaited_acks.iter().any(|a| a.attempt == *attempt && a.slots.contains(*slot));
            let is_due = slots.contains(*slot) && !is_awaited;
            assert!(!is_due || self.sent_up_to.get(slot) < Some(&*first), "a push skips a page that was not accepted");
            !is_due
        });
    }
}
