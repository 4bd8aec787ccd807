//! Serves the links of attachments. They need no token, because apps pass them to image loaders.
//!
//! An image loader does not retry, so requests above the limits wait instead of being rejected.

use super::limits::{ADDRESS_DOWNLOADS_MAX, DOWNLOAD_QUEUES, DOWNLOADS_MAX, LINK_DELAYS_MS, QUEUE_TIMEOUT};
use super::{ClientApi, run_to_completion};
use crate::api::HttpError;
use crate::api::routes::call_shard;
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, timeout_at};
use wukong_api::api::{CheckFile, FileState};
use wukong_api::error::{ErrorCode, Refusal};
use wukong_api::network::Network;
use wukong_types::files::LINK_PREFIX;

/// Limits the shard calls for links, separately from those of authenticated users.
pub(super) struct DownloadLimiter {
    hasher: RandomState,
    /// The permits by the hash of the caller's address.
    addresses: Vec<Arc<Semaphore>>,
    all: Arc<Semaphore>,
}

impl DownloadLimiter {
    pub fn new() -> Self {
        let addresses = (0..DOWNLOAD_QUEUES).map(|_| Arc::new(Semaphore::new(ADDRESS_DOWNLOADS_MAX))).collect();
        Self { hasher: RandomState::new(), addresses, all: Arc::new(Semaphore::new(DOWNLOADS_MAX)) }
    }

    async fn acquire(&self, address: Network) -> Option<[OwnedSemaphorePermit; 2]> {
        let queue = self.addresses[self.hasher.hash_one(address) as usize % DOWNLOAD_QUEUES].clone();
        Some([queue.acquire_owned().await.ok()?, self.all.clone().acquire_owned().await.ok()?])
    }
}

impl ClientApi {
    /// Redirects to the object of the file in the request's path.
    pub(super) async fn download(&self, head: &Parts) -> Result<Response, HttpError> {
        let files = self.api.files.as_ref().ok_or(Refusal::Coded(ErrorCode::FilesDisabled))?;
        let id = head.uri.path().strip_prefix(LINK_PREFIX).unwrap_or_default();
        let address = Network::from_ip(self.manager.caller(&head.extensions, &head.headers).source.client);
        let deadline = Instant::now() + QUEUE_TIMEOUT;
        let mut delays = LINK_DELAYS_MS.into_iter();
        while Instant::now() < deadline {
            let Ok(Some(permits)) = timeout_at(deadline, self.downloads.acquire(address)).await else { break };
            let api = self.api.clone();
            let request = CheckFile { id: id.into(), sweep: None };
            let state = run_to_completion(async move {
                let _permits = permits;
                call_shard(&api, request).await.map_err(HttpError::from)
            });
            let delay_ms = match state.await? {
                FileState::Available { content_type, name } => {
                    let url = files.sign_download(id, &content_type, &name);
                    return Ok((StatusCode::FOUND, [(header::LOCATION, url)]).into_response());
                }
                FileState::Scanning => continue,
                FileState::Unlinked => delays.next(),
                FileState::Gone | FileState::Deletable { .. } => None,
            };
            sleep(Duration::from_millis(delay_ms.ok_or(Refusal::Coded(ErrorCode::FileNotFound))?)).await;
        }
        Err(Refusal::Busy.into())
    }
}
