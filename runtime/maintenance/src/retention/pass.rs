//! Enforces the retention rules in the channels of all slots of one pass.

use super::{Retention, limits, record_result, record_step, step_cost};
use crate::pacing::Pacer;
use std::sync::Mutex;
use tokio::sync::OnceCell;
use wukong_api::api::retention::{
    Deletion, DeletionStage, HookRowPosition, RetentionCandidates, ScanHookRows, ScanRetention, Selection, default_rule,
};
use wukong_api::error::Refusal;
use wukong_api::ids::{ChannelKey, SlotId};
use wukong_api::store::retention::RetentionRule;
use wukong_net::concurrent;
use wukong_proto::Text;
use wukong_types::retention::PassStats;
use wukong_util::sync::lock;

/// The default rules by channel type, which apply if a channel has no rule of its own.
type DefaultRules = Vec<(u8, RetentionRule)>;
/// Each batch reads the default rules again, so that removing a rule stops the deletions after the current batch.
type RuleCache = OnceCell<Result<DefaultRules, Refusal>>;

/// The state that the slots of a pass share.
struct Pass<'a> {
    retention: &'a Retention,
    dry_run: bool,
    pacer: Pacer<'a, RuleCache>,
    stats: Mutex<PassStats>,
}

impl Retention {
    /// Runs the part of [`Self::run_pass`] that deletes messages. A slot that fails does not affect the others.
    pub(super) async fn enforce_slots(&self, all_slots: bool, dry_run: bool) -> PassStats {
        let stats = Mutex::new(PassStats { dry_run, ..PassStats::default() });
        let pass = Pass { retention: self, dry_run, pacer: Pacer::new(&self.throttle), stats };
        let results =
            concurrent::map(self.slot_ids(), limits::SLOTS_MAX, |slot| pass.enforce_slot(slot, all_slots)).await;
        let mut stats = lock(&pass.stats).clone();
        for (slot, result) in self.slot_ids().zip(results) {
            record_result(&mut stats, || format!("slot {slot}"), result);
        }
        stats
    }
}

impl Pass<'_> {
    async fn default_rules(&self, cache: &RuleCache) -> Result<DefaultRules, Refusal> {
        cache.get_or_init(|| self.retention.read_rules(Text::EMPTY)).await.clone()
    }

    /// Scans the channels of `slot` page by page, and enforces retention in those that may have messages to delete.
    async fn enforce_slot(&self, slot: SlotId, all_slots: bool) -> Result<(), Refusal> {
        let mut after = None;
        while all_slots || self.retention.local_status(slot).await?.0 {
            let page = self.scan_channels(slot, after).await?;
            lock(&self.stats).channels += page.scanned;
            self.enforce_channels(slot, page.channels).await?;
            after = page.next;
            if after.is_none() {
                break;
            }
        }
        Ok(())
    }

    async fn scan_channels(&self, slot: SlotId, after: Option<ChannelKey>) -> Result<RetentionCandidates, Refusal> {
        let batch = self.pacer.admit(limits::PASS_SCAN_COST).await;
        let defaults = self.default_rules(&batch).await?;
        self.retention.call_with_retries(ScanRetention { slot, defaults, after }).await
    }

    async fn enforce_channels(&self, slot: SlotId, channels: Vec<ChannelKey>) -> Result<(), Refusal> {
        let mut pending = Vec::new();
        for channel in channels {
            let deletion = Deletion::new(channel, Selection::Rule(RetentionRule::default()));
            pending.push(Deletion { dry_run: self.dry_run, ..deletion });
        }
        loop {
            let unfinished = concurrent::try_map(pending, limits::PASS_STEPS_MAX, |step| self.run_steps(step)).await?;
            pending = unfinished.into_iter().flatten().collect();
            if pending.is_empty() {
                return Ok(());
            }
            match self.check_hook_rows(slot, &mut pending).await {
                Ok(()) => {}
                Err(Refusal::Timeout) => return Err(Refusal::Timeout),
                Err(error) => {
                    record_result(&mut lock(&self.stats), || format!("slot {slot}"), Err(error));
                    return Ok(());
                }
            }
        }
    }

    /// Runs a deletion until it ends, or returns it when it needs the hook rows. An error ends the whole slot.
    async fn run_steps(&self, mut step: Deletion) -> Result<Option<Deletion>, Refusal> {
        while !step.is_done() {
            let batch = self.pacer.admit(step_cost(&step).max(limits::PASS_STEP_COST_MIN)).await;
            step.selection = Selection::Rule(default_rule(&self.default_rules(&batch).await?, step.channel.kind));
            let next = match self.retention.call_with_retries(step.clone()).await {
                Ok(next) => next,
                // Each of the slot's other channels would also time out.
                Err(Refusal::Timeout) => return Err(Refusal::Timeout),
                Err(error) => {
                    record_result(&mut lock(&self.stats), || format!("channel {}", step.channel.id), Err(error));
                    break;
                }
            };
            record_step(&mut lock(&self.stats), &step, &next);
            if matches!(next.progress.stage, DeletionStage::HookTasks(_)) {
                return Ok(Some(next));
            }
            step = next;
        }
        Ok(None)
    }

    /// Runs [`DeletionStage::HookTasks`] for all `deletions` with one scan, which is long while a receiver is down.
    async fn check_hook_rows(&self, slot: SlotId, deletions: &mut [Deletion]) -> Result<(), Refusal> {
        let mut next = Some(HookRowPosition::default());
        while let Some(position) = next {
            let _batch = self.pacer.admit(limits::PASS_SCAN_COST).await;
            let page = self.retention.call_with_retries(ScanHookRows { slot, position }).await?;
            deletions.iter_mut().for_each(|deletion| deletion.record_hook_rows(&page));
            next = page.next;
        }
        Ok(())
    }
}
