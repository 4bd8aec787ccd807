//! Authorizes the viewer of a read, or the recipients for whom the server reads.

use super::{CORRUPT, ReadStage, refuse};
use crate::channel::Channels;
use crate::channel::access_rows::{AccessRows, ListGenerations};
use crate::error::Refusal;
use crate::ids::slot_of;
use crate::router::Router;
use crate::shard_msg::{Access, AccessCheck, MemberHint, ReadJob, ReadKind};
use crate::slot::Slots;
use crate::store::QueryResult;
use crate::store::access::{AccessInput, ListEntries};
use crate::store::lists::{ChannelRecord, ListKind};
use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;
use core::slice;
use wukong_proto::Text;

/// Returns the users whom `job` must authorize.
fn uids_of(job: &ReadJob) -> &[Text] {
    if let Access::ForRecipients(_, uids) = &job.access { uids } else { slice::from_ref(job.viewer.login_uid()) }
}

/// Returns whether an up-to-date membership row can replace the lookup in the member list of `record`. The users of a
/// staged list have such rows too, but they are not members, and a failed replacement never makes them members.
fn is_row_sufficient(record: &ChannelRecord) -> bool {
    !record.floors.has_member_floors && record.list(ListKind::Members).staged == 0
}

impl Channels {
    /// Starts the authorization of `job`, with the channel's record from its summary if possible.
    pub(super) fn check_access(&mut self, ctx: &mut Router, slots: &mut Slots, job: Box<ReadJob>) {
        // A receipt usually follows a message, which has removed the summary but has loaded the channel.
        let active = job.skips_confirmation.then(|| self.find(&job.channel)).flatten();
        let cached = active.and_then(|channel| channel.write.policy().record()).map(Option::<&ChannelRecord>::cloned);
        match cached.or_else(|| self.summarized_record(ctx, slots, &job.channel).map(Some)) {
            Some(record) => self.decide_access(ctx, slots, job, AccessRows { record, entries: Vec::new() }),
            None => self.load_access_rows(ctx, slots, job, ListGenerations::default()),
        }
    }

    /// Loads the channel's record, and the users' entries in these `generations` of its lists.
    fn load_access_rows(&mut self, ctx: &mut Router, slots: &Slots, job: Box<ReadJob>, generations: ListGenerations) {
        if !slots.leads(slot_of(&job.channel.id, ctx.config.slots)) {
            return refuse(ctx, &job, Refusal::Busy);
        }
        let queries = generations.queries(ctx, &job.channel, uids_of(&job));
        self.reads.load(ctx, job, ReadStage::Access(generations), queries);
    }

    pub(super) fn on_access_rows_loaded(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        job: Box<ReadJob>,
        generations: ListGenerations,
        results: Vec<QueryResult>,
    ) {
        let Ok(rows) = generations.decode(uids_of(&job).len(), results) else { return refuse(ctx, &job, CORRUPT) };
        if let Some(record) = &rows.record {
            self.summarize_record(ctx, slots, &job, record);
        }
        self.decide_access(ctx, slots, job, rows);
    }

    /// Continues the read with the decision, or loads the entries that `rows` lack.
    fn decide_access(&mut self, ctx: &mut Router, slots: &mut Slots, mut job: Box<ReadJob>, mut rows: AccessRows) {
        let check = match job.access {
            // On a former leader, a snapshot of the slot may be replacing the rows.
            _ if !slots.leads(slot_of(&job.channel.id, ctx.config.slots)) => return refuse(ctx, &job, Refusal::Busy),
            Access::Unchecked(check) => check,
            Access::ForRecipients(action, _) => AccessCheck::new(action),
            Access::Granted | Access::Denied(_) | Access::RecipientFloors(_) => return self.on_read(ctx, slots, job),
        };
        if check.member == MemberHint::IsMember && rows.record.as_ref().is_some_and(is_row_sufficient) {
            rows.entries = vec![ListEntries { member_floor: Some(0), ..ListEntries::default() }];
        }
        let input =
            AccessInput { contact: check.contact, now_ms: ctx.steady_ms(), ..ctx.config.access_input(&job.channel) };
        let decisions = match rows.authorize(input, uids_of(&job), check.action) {
            Ok(decisions) => decisions,
            Err(generations) => return self.load_access_rows(ctx, slots, job, generations),
        };
        if let (Access::Unchecked(_), &[decision]) = (&job.access, &decisions[..]) {
            job.floor = job.floor.max(decision.unwrap_or(0));
            job.access = decision.map_or_else(Access::Denied, |_| Access::Granted);
            if matches!(job.kind, ReadKind::Newest { .. }) && !job.is_count && decision.is_ok() {
                job.group_version = rows.record.as_ref().map_or(0, ChannelRecord::group_version);
            }
            return self.read_confirmed(ctx, slots, job);
        }
        job.access = Access::RecipientFloors(decisions.into_iter().map(|floor| floor.unwrap_or(u64::MAX)).collect());
        self.on_read(ctx, slots, job);
    }
}
