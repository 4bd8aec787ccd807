//! Tests the number of requests that a retention pass has in flight.

use super::*;
use futures_util::FutureExt;
use tokio::sync::oneshot;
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
    let mut pass = Box::pin(retention.enforce_channels(channels, Vec::new(), &mut stats));
    for _ in 0..100 {
        assert!(pass.as_mut().now_or_never().is_none());
        tokio::task::yield_now().await;
    }
    assert_eq!(shards.0.lock().unwrap().len(), limits::PASS_STEPS_MAX);
}
