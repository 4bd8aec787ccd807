//! Tests the number of requests that retention passes, erasures and compactions make.

use super::*;
use crate::fake_shards::{FakeShards, poll_until};
use futures_util::future::BoxFuture;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use wukong_api::api::retention::{HookRowPage, HookRowPosition, RetentionCandidates, Selection};
use wukong_api::api::{ApiRequest, ApiResponse};
use wukong_api::ids::ChannelKey;

struct NoData;

impl NodeData for NoData {
    fn compact_database(&self) -> BoxFuture<'_, Result<[u64; 2], Refusal>> {
        Box::pin(async { Err(Refusal::Busy) })
    }

    fn prune_index(&self, _: bool) -> BoxFuture<'_, Result<(), Refusal>> {
        Box::pin(async { Ok(()) })
    }

    fn purge_indexes(&self, _: Subject) -> BoxFuture<'_, Result<Residue, Refusal>> {
        Box::pin(async { Ok(Residue::default()) })
    }
}

pub(super) fn retention(shards: &Arc<FakeShards>, slots: u16) -> Arc<Retention> {
    Retention::new(shards.clone(), slots, 1, NoData)
}

fn groups(count: u64) -> Vec<ChannelKey> {
    (0..count).map(|n| ChannelKey { id: format!("g{n}").as_str().into(), kind: 2 }).collect()
}

/// Returns shards without rules, in which the scan of each slot finds `count` channels.
fn shards_with_candidates(
    count: u64,
    respond: impl Fn(ApiRequest) -> Option<ApiResponse> + Send + Sync + 'static,
) -> Arc<FakeShards> {
    FakeShards::new(move |request| match request {
        ApiRequest::ReadRules(_) => Some(ApiResponse::Rules(Vec::new())),
        ApiRequest::ScanRetention(_) => {
            Some(RetentionCandidates { scanned: count, channels: groups(count), next: None }.into())
        }
        other => respond(other),
    })
}

#[tokio::test]
async fn pass_scans_several_slots_concurrently() {
    let shards = FakeShards::new(|r| matches!(r, ApiRequest::ReadRules(_)).then(|| ApiResponse::Rules(Vec::new())));
    shards.assert_stalls_with(2..=8, retention(&shards, 64).run_pass(true, false)).await;
}

#[tokio::test]
async fn slots_share_the_limit_on_the_steps_of_a_pass() {
    let shards = shards_with_candidates(100, |_| None);
    shards.assert_stalls_with(2..=limits::PASS_STEPS_MAX, retention(&shards, 64).run_pass(true, false)).await;
}

#[tokio::test]
async fn unavailable_slot_does_not_stall_the_pass_in_other_slots() {
    static SCANNED: AtomicUsize = AtomicUsize::new(0);
    let shards = FakeShards::new(|request| match request {
        ApiRequest::ScanRetention(scan) if scan.slot.0 == 0 => None,
        ApiRequest::ScanRetention(_) => {
            SCANNED.fetch_add(1, Relaxed);
            Some(RetentionCandidates::default().into())
        }
        _ => Some(ApiResponse::Rules(Vec::new())),
    });
    poll_until(pin!(retention(&shards, 64).run_pass(true, false)), || SCANNED.load(Relaxed) == 63).await;
}

#[tokio::test]
async fn pass_reports_failed_slots_and_counts_the_others() {
    let shards = FakeShards::new(|request| match request {
        ApiRequest::ScanRetention(scan) if scan.slot.0 % 10 == 0 => Some(ApiResponse::Refused(Refusal::invalid("bad"))),
        ApiRequest::ScanRetention(_) => Some(RetentionCandidates { scanned: 1, ..<_>::default() }.into()),
        _ => Some(ApiResponse::Rules(Vec::new())),
    });
    let stats = retention(&shards, 64).run_pass(true, false).await;
    assert_eq!((stats.channels, stats.failed, stats.error.as_str()), (57, 7, "slot 60: bad"));
}

#[tokio::test]
async fn removed_rule_ends_with_the_current_batch() {
    static STEPS_WITH_RULE: AtomicUsize = AtomicUsize::new(0);
    let rule = RetentionRule { count: 1, ..RetentionRule::default() };
    let shards = FakeShards::new(move |request| match request {
        ApiRequest::Delete(mut deletion) => {
            STEPS_WITH_RULE.fetch_add(usize::from(deletion.selection == Selection::Rule(rule)), Relaxed);
            deletion.progress.stage = DeletionStage::Done;
            Some(ApiResponse::Deletion(deletion))
        }
        ApiRequest::ScanRetention(_) => Some(RetentionCandidates { channels: groups(50), ..<_>::default() }.into()),
        // The operator removes the rule after the first step.
        _ => Some(ApiResponse::Rules(Vec::from_iter((STEPS_WITH_RULE.load(Relaxed) == 0).then_some((0, rule))))),
    });
    retention(&shards, 4).run_pass(true, false).await;
    assert!((1..=limits::PASS_STEPS_MAX).contains(&STEPS_WITH_RULE.load(Relaxed)));
}

#[tokio::test]
async fn channels_share_one_scan_of_the_hook_rows() {
    static SCANS: AtomicUsize = AtomicUsize::new(0);
    let shards = shards_with_candidates(100, |request| {
        let ApiRequest::Delete(mut deletion) = request else {
            SCANS.fetch_add(1, Relaxed);
            let seqs = vec![(ChannelKey { id: "g7".into(), kind: 2 }, 1..2)];
            return Some(HookRowPage { seqs, ..HookRowPage::default() }.into());
        };
        deletion.blocked_by_hooks = deletion.progress.pending.contains(1);
        deletion.progress.stage = match deletion.progress.stage {
            DeletionStage::Start => DeletionStage::HookTasks(HookRowPosition::default()),
            DeletionStage::Scan => DeletionStage::Done,
            _ => panic!("a channel must not scan the hook rows by itself"),
        };
        Some(ApiResponse::Deletion(deletion))
    });
    let stats = retention(&shards, 1).run_pass(true, false).await;
    assert_eq!((SCANS.load(Relaxed), stats.blocked_by_hooks, stats.failed), (1, 1, 0));
}

#[tokio::test]
async fn erasure_runs_the_steps_of_many_slots_in_one_batch() {
    let shards = FakeShards::new(|request| match request {
        ApiRequest::ListChannels(_) => Some(ApiResponse::Channels(groups(20))),
        _ => None,
    });
    shards
        .assert_stalls_with(
            limits::ERASE_CHANNELS_MAX + 1..=128,
            retention(&shards, 64).erase_user_messages(&"eve".into(), true),
        )
        .await;
}

#[tokio::test]
async fn compaction_truncates_the_other_slots_while_one_is_unavailable() {
    static TRUNCATED: AtomicUsize = AtomicUsize::new(0);
    let shards = FakeShards::new(|request| match request {
        ApiRequest::ReadAppliedIndex(read) => (read.slot.0 > 0).then_some(ApiResponse::AppliedIndex(7)),
        _ => {
            TRUNCATED.fetch_add(1, Relaxed);
            Some(ApiResponse::Truncated(true))
        }
    });
    poll_until(pin!(retention(&shards, 64).compact()), || TRUNCATED.load(Relaxed) == 63).await;
}

#[test]
fn cost_of_a_step_grows_with_its_log() {
    let cost = |messages| {
        let mut step = Deletion::new(ChannelKey { id: "team".into(), kind: 2 }, Selection::User("eve".into()));
        (step.progress.stage, step.progress.from, step.progress.to) = (DeletionStage::Scan, 1, messages);
        step_cost(&step)
    };
    assert_eq!([1, 8, u64::MAX].map(cost), [9, 16, u64::MAX]);
}
