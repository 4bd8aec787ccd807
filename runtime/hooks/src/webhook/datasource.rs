//! Fetches the list of system accounts from the data source, at startup and then periodically (webhooks-and-config 2).
//! The *data source* is a backend URL that the server polls. A *system account* is a user whose messages skip most
//! permission checks.

use super::caller::Backend;
use super::endpoint::CallFailure;
use super::limits::{DATASOURCE_BACKOFF_MIN, DATASOURCE_TIMEOUT};
use crate::{ConfigSource, Hub};
use serde_json::json;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use wukong_api::config::HookConfig;
use wukong_api::ids::channel::check_uid;
use wukong_api::limits::SYSTEM_UIDS_MAX;
use wukong_proto::Text;

/// Polls the data source and passes the uids of the system accounts to the [`Hub`], which distributes them to the
/// shards. Runs until the hub stops.
pub async fn poll_system_uids(hub: Arc<Hub>, source: Backend, interval: Duration) {
    // `backoff` is `Some` while the data source is failing. `logged_count` is the number of accounts that was last
    // logged. A failure resets `logged_count`, so that the next success is logged even if the number is unchanged.
    let (mut backoff, mut logged_count) = (None::<Duration>, None);
    loop {
        match fetch_system_uids(&source).await {
            Ok(system_uids) => {
                let count = system_uids.len();
                hub.configure(ConfigSource::DataSource, HookConfig { system_uids, ..HookConfig::default() });
                if logged_count != Some(count) {
                    tracing::info!(count, "loaded system accounts from datasource");
                }
                (backoff, logged_count) = (None, Some(count));
            }
            Err(failure) => {
                if backoff.is_none() {
                    let reason = source.endpoint.describe_failure(&failure);
                    tracing::warn!(
                        error = %reason,
                        "datasource request failed; keeping the previous system accounts and retrying"
                    );
                }
                (backoff, logged_count) =
                    (Some(backoff.map_or(DATASOURCE_BACKOFF_MIN, |last| 2 * last).min(interval)), None);
            }
        }
        sleep(backoff.unwrap_or(interval)).await;
    }
}

async fn fetch_system_uids(source: &Backend) -> Result<Vec<Text>, CallFailure> {
    let request = timeout(DATASOURCE_TIMEOUT, source.query(None, json!({"cmd": "getSystemUIDs", "data": {}})));
    let response =
        request.await.map_err(|_| CallFailure::new(format!("no response within {DATASOURCE_TIMEOUT:?}")))??;
    // A backend written in Go encodes an empty (nil) list as `null`.
    let uids = serde_json::from_slice::<Option<BTreeSet<String>>>(&response)
        .map_err(|_| CallFailure {
            response_body: response,
            ..CallFailure::new("the response is not a JSON array of uids")
        })?
        .unwrap_or_default();
    if uids.len() > SYSTEM_UIDS_MAX {
        return Err(CallFailure::new(format!(
            "the response lists {} accounts; the limit is {SYSTEM_UIDS_MAX}",
            uids.len()
        )));
    }
    // Skip invalid uids, so that one bad entry does not invalidate the whole list.
    Ok(uids.into_iter().filter(|uid| check_uid(uid).is_ok()).map(Text::from).collect())
}
