//! Shards for tests that count the requests in flight.

use futures_util::FutureExt;
use std::ops::RangeInclusive;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::oneshot;
use wukong_api::api::{ApiRequest, ApiResponse};
use wukong_api::error::Refusal;
use wukong_net::shards::ShardApi;
use wukong_util::sync::lock;

/// The maximum number of polls until a job must have reached a state. They take at least 30 s.
const POLLS_MAX: usize = 30_000;

pub struct FakeShards {
    /// Returns the response to a request, or `None` to leave the request in flight.
    respond: Box<dyn Fn(ApiRequest) -> Option<ApiResponse> + Send + Sync>,
    unanswered: Mutex<Vec<oneshot::Sender<ApiResponse>>>,
}

impl FakeShards {
    pub fn new(respond: impl Fn(ApiRequest) -> Option<ApiResponse> + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self { respond: Box::new(respond), unanswered: Mutex::default() })
    }

    /// Returns the number of requests whose caller waits for the response.
    pub fn in_flight(&self) -> usize {
        lock(&self.unanswered).iter().filter(|sender| !sender.is_closed()).count()
    }

    /// Checks that `job` stalls with a number of requests in flight within `counts`, and none after it is canceled.
    pub async fn assert_stalls_with(&self, counts: RangeInclusive<usize>, job: impl Future) {
        let mut job = Box::pin(job);
        poll_until(job.as_mut(), || self.in_flight() >= *counts.start()).await;
        for _ in 0..100 {
            assert!(job.as_mut().now_or_never().is_none());
            tokio::task::yield_now().await;
        }
        assert!(counts.contains(&self.in_flight()), "{} requests are in flight", self.in_flight());
        drop(job);
        assert_eq!(self.in_flight(), 0);
    }
}

/// Runs `job`, which must not finish, until `condition` holds.
pub async fn poll_until(mut job: Pin<&mut impl Future>, condition: impl Fn() -> bool) {
    for _ in 0..POLLS_MAX {
        assert!(job.as_mut().now_or_never().is_none(), "the job has finished");
        if condition() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    panic!("the job has not reached the expected state");
}

impl ShardApi for FakeShards {
    fn call(&self, request: ApiRequest) -> Result<oneshot::Receiver<ApiResponse>, Refusal> {
        let (sender, receiver) = oneshot::channel();
        match (self.respond)(request) {
            Some(response) => sender.send(response).unwrap(),
            None => lock(&self.unanswered).push(sender),
        }
        Ok(receiver)
    }
}
