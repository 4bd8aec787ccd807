//! Adds the profiles from feature level 1 to the directory, one page at a time. Each slot stores the progress, so that
//! its next leader continues the pass.

use super::terms::terms_of;
use crate::call::rows::{Page, Scan};
use crate::call::{CallEnv, CallTimer, StepResult, respond};
use crate::ctx::{Ctx, TimerState};
use crate::ids::SlotId;
use crate::limits::CALL_TIMEOUT;
use crate::store::keys;
use crate::tables::users::directory::{DirectoryCommand, IndexProgress, NameTerms};
use crate::tables::{Command, table};
use crate::user::known::has_directory;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::time::Duration;

/// Maximum number of profiles in one command.
const PAGE_MAX: u32 = 100;
/// The pause between two pages, which leaves the disk to other work.
const PAUSE: Duration = Duration::from_millis(10);

/// The slots of this shard that may have profiles to index.
#[derive(Clone, Debug, Default)]
pub struct IndexPass {
    /// The slots take turns, so that one that fails does not stop the others.
    pending: VecDeque<SlotId>,
    timer: TimerState,
}

impl IndexPass {
    /// Schedules the pass of a slot that this shard now leads.
    pub fn on_leadership_won(&mut self, ctx: &mut Ctx, slot: SlotId) {
        if ctx.config.directory && !self.pending.contains(&slot) {
            self.pending.push_back(slot);
            self.schedule(ctx, PAUSE);
        }
    }

    fn schedule(&mut self, ctx: &mut Ctx, delay: Duration) {
        let at = ctx.now.mono + delay;
        ctx.arm_by(CallTimer::IndexPass, &mut self.timer, at);
    }

    /// Starts the next page. If that fails or cannot start yet, the timer fires again after the timeout of a call.
    pub(crate) fn on_timer(env: &mut CallEnv<'_>) {
        let pass = &mut env.chat.index_pass;
        pass.timer.mark_fired();
        pass.pending.retain(|slot| env.slots.leads(*slot));
        let Some(slot) = pass.pending.pop_front() else { return };
        pass.pending.push_back(slot);
        pass.schedule(env.ctx, CALL_TIMEOUT);
        if has_directory(env.ctx) && !env.ctx.disk.space_low {
            env.spawn(move |env, ()| index_page(env, slot));
        }
    }
}

fn index_page(env: &mut CallEnv<'_>, slot: SlotId) -> StepResult {
    env.load(table::index_progress::get(slot)).while_leading(slot).then(move |env, progress| match progress {
        // Once this first command is applied, no profile command of feature level 1 is in flight.
        None => propose(env, slot, Vec::new(), IndexProgress::default()),
        Some(IndexProgress { is_complete: true, .. }) => finish_page(env, slot, true),
        Some(IndexProgress { after, .. }) => {
            let rows_max = env.ctx.config.page_sizes.delete.min(PAGE_MAX);
            let scan = Scan::new(keys::table_range(slot, table::USER_PROFILE), rows_max);
            let page = env.load(scan.after(Some(keys::user_profile(slot, &after))));
            page.while_leading(slot).then(move |env, page| index_profiles(env, slot, &page))
        }
    })
}

fn index_profiles(env: &mut CallEnv<'_>, slot: SlotId, page: &Page) -> StepResult {
    let profiles = page.parse(table::user_profile::Rows)?;
    let after = page.next.as_ref().and(profiles.last()).map(|(uid, _)| uid.clone());
    let progress = IndexProgress { is_complete: after.is_none(), after: after.unwrap_or_default() };
    let named = profiles.into_iter().filter(|(_, profile)| !profile.name.is_empty());
    let names = named.map(|(uid, profile)| NameTerms { terms: terms_of(&uid, &profile.name), uid, name: profile.name });
    propose(env, slot, names.collect(), progress)
}

fn propose(env: &mut CallEnv<'_>, slot: SlotId, names: Vec<NameTerms>, progress: IndexProgress) -> StepResult {
    let is_complete = progress.is_complete;
    let command = Command::Directory(DirectoryCommand::IndexProfiles { names, progress });
    env.propose(slot, command)?.then(move |env, _| finish_page(env, slot, is_complete))
}

fn finish_page(env: &mut CallEnv<'_>, slot: SlotId, is_complete: bool) -> StepResult {
    let pass = &mut env.chat.index_pass;
    pass.pending.retain(|other| !is_complete || *other != slot);
    pass.schedule(env.ctx, PAUSE);
    respond(())
}
