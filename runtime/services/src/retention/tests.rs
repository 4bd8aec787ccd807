//! Tests the number of requests that a retention pass makes.

use super::*;
use futures_util::FutureExt;
use tokio::sync::oneshot;
use wukong_api::api::retention::HookRowPage;
use wukong_api::api::{ApiRequest, ApiResponse};
use wukong_net::inbox::{ConnPage, ShardMetrics};

/// Shards that collect their calls and never respond.
#[derive(Default)]
pub(super) struct StalledShards(pub Mutex<Vec<oneshot::Sender<ApiResponse>>>);

impl ShardApi for StalledShards {
    fn call(&self, _: ApiRequest) -> Result<oneshot::Receiver<ApiResponse>, Refusal> {
        let (sender, receiver) = oneshot::channel();
        self.0.lock().unwrap().push(sender);
        Ok(receiver)
    }

    fn not_ready_reason(&self) -> Option<String> {
        None
    }

    fn request_metrics(&self) -> Vec<oneshot::Receiver<ShardMetrics>> {
        Vec::new()
    }

    fn request_connections(&self, _: usize, _: usize) -> Option<oneshot::Receiver<ConnPage>> {
        None
    }
}

#[tokio::test]
async fn pass_runs_the_steps_of_many_channels_concurrently() {
    let (shards, mut stats) = (Arc::new(StalledShards::default()), PassStats::default());
    let retention = Retention::new(shards.clone(), 64, 1, Weak::new(), None);
    let channels = (0..100).map(|n| ChannelKey { id: format!("g{n}").as_str().into(), kind: 2 }).collect();
    let mut pass = Box::pin(retention.enforce_channels(SlotId(0), channels, Vec::new(), &mut stats));
    for _ in 0..100 {
        assert!(pass.as_mut().now_or_never().is_none());
        tokio::task::yield_now().await;
    }
    assert_eq!(shards.0.lock().unwrap().len(), limits::PASS_STEPS_MAX);
}

/// Shards with a hook task for the first message of the channel "g7". They count the scans of their hook rows.
#[derive(Default)]
struct ShardsWithHookTask(Mutex<u32>);

impl ShardApi for ShardsWithHookTask {
    fn call(&self, request: ApiRequest) -> Result<oneshot::Receiver<ApiResponse>, Refusal> {
        let response = match request {
            ApiRequest::Delete(mut deletion) => {
                deletion.blocked_by_hooks = deletion.progress.pending.contains(1);
                deletion.progress.stage = match deletion.progress.stage {
                    DeletionStage::Start => DeletionStage::HookTasks(HookRowPosition::default()),
                    DeletionStage::Scan => DeletionStage::Done,
                    _ => panic!("a channel must not scan the hook rows by itself"),
                };
                ApiResponse::Deletion(deletion)
            }
            ApiRequest::ScanHookRows(_) => {
                *lock(&self.0) += 1;
                let seqs = vec![(ChannelKey { id: "g7".into(), kind: 2 }, 1..2)];
                ApiResponse::from(HookRowPage { seqs, ..HookRowPage::default() })
            }
            _ => ApiResponse::Rules(Vec::new()),
        };
        let (sender, receiver) = oneshot::channel();
        sender.send(response).unwrap();
        Ok(receiver)
    }

    fn not_ready_reason(&self) -> Option<String> {
        None
    }

    fn request_metrics(&self) -> Vec<oneshot::Receiver<ShardMetrics>> {
        Vec::new()
    }

    fn request_connections(&self, _: usize, _: usize) -> Option<oneshot::Receiver<ConnPage>> {
        None
    }
}

#[tokio::test]
async fn channels_share_one_scan_of_the_hook_rows() {
    let (shards, mut stats) = (Arc::new(ShardsWithHookTask::default()), PassStats::default());
    let retention = Retention::new(shards.clone(), 64, 1, Weak::new(), None);
    let channels = (0..100).map(|n| ChannelKey { id: format!("g{n}").as_str().into(), kind: 2 }).collect();
    retention.enforce_channels(SlotId(0), channels, Vec::new(), &mut stats).await.unwrap();
    assert_eq!((*lock(&shards.0), stats.blocked_by_hooks, stats.failed), (1, 1, 0));
}
