//! System accounts that a back end names, asked for at the start and in the background (webhooks-and-config 2).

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

/// Ends with the hub.
pub async fn poll_system_uids(hub: Arc<Hub>, source: Backend, interval: Duration) {
    // The last pause while it fails, and how many accounts the log knows of.
    let (mut backoff, mut logged_count) = (None::<Duration>, None);
    loop {
        match fetch_system_uids(&source).await {
            Ok(system_uids) => {
                let count = system_uids.len();
                hub.configure(ConfigSource::DataSource, HookConfig { system_uids, ..HookConfig::default() });
                if logged_count != Some(count) {
                    tracing::info!("system accounts that datasource names: {count}");
                }
                (backoff, logged_count) = (None, Some(count));
            }
            Err(failure) => {
                if backoff.is_none() {
                    let reason = source.endpoint.describe_failure(&failure);
                    tracing::warn!(
                        "datasource fails ({reason}); the accounts that it named stay, and it is asked again"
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
        request.await.map_err(|_| CallFailure::new(format!("no answer within {DATASOURCE_TIMEOUT:?}")))??;
    // Go writes an empty list as `null`.
    let uids = serde_json::from_slice::<Option<BTreeSet<String>>>(&response)
        .map_err(|_| CallFailure {
            response_body: response,
            ..CallFailure::new("the answer is no JSON array of uids")
        })?
        .unwrap_or_default();
    if uids.len() > SYSTEM_UIDS_MAX {
        return Err(CallFailure::new(format!("it names {} accounts, and {SYSTEM_UIDS_MAX} may be", uids.len())));
    }
    Ok(uids.into_iter().filter(|uid| check_uid(uid).is_ok()).map(Text::from).collect())
}
