//! Tests how `/hooks/dead_letters` reads the slots.

use super::{Addresses, Api, Settings, ShardApi, router};
use axum::body::Body;
use axum::http::{Request, StatusCode};
use futures_util::FutureExt;
use std::sync::{Arc, Mutex};
use tokio::sync::oneshot;
use wukong_api::api::{ApiRequest, ApiResponse};
use wukong_api::error::Refusal;
use wukong_util::sync::lock;

/// Shards whose calls the test answers.
#[derive(Default)]
struct HeldCalls(Mutex<Vec<oneshot::Sender<ApiResponse>>>);

impl ShardApi for HeldCalls {
    fn call(&self, _: ApiRequest) -> Result<oneshot::Receiver<ApiResponse>, Refusal> {
        let (sender, receiver) = oneshot::channel();
        lock(&self.0).push(sender);
        Ok(receiver)
    }
}

#[tokio::test]
async fn list_of_64_empty_slots_takes_four_round_trips() {
    let shards = Arc::new(HeldCalls::default());
    let auth = Settings::default().authenticator(None, Default::default());
    let mut api = Api::new(shards.clone(), auth, 1001, Addresses::default(), Box::new(Vec::new));
    api.hooks.slot_count = 64;
    let router = router(Arc::new(api));
    let mut handler = Box::pin(router.handle(Request::get("/hooks/dead_letters").body(Body::empty()).unwrap()));
    let mut round_trips = Vec::new();
    loop {
        for _ in 0..20 {
            if let Some(response) = handler.as_mut().now_or_never() {
                return assert_eq!((response.status(), round_trips), (StatusCode::OK, vec![16; 4]));
            }
            tokio::task::yield_now().await;
        }
        let calls = std::mem::take(&mut *lock(&shards.0));
        round_trips.push(calls.len());
        calls.into_iter().for_each(|call| call.send(ApiResponse::DeadLetters(Vec::new())).unwrap());
    }
}
