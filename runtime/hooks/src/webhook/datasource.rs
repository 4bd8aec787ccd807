//! Fetches the list of system accounts from the data source, at startup and then periodically (webhooks-and-config 2).
//! The *data source* is a backend URL that the server polls. A *system account* is a user whose messages skip most
//! permission checks. The last list is stored, for a node that starts while the data source fails.

use super::caller::Backend;
use super::endpoint::CallFailure;
use super::limits::{DATASOURCE_BACKOFF_MIN, DATASOURCE_START_WAIT, DATASOURCE_TIMEOUT};
use crate::{ConfigSource, Hub};
use serde_json::json;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use tonic::codegen::StdError;
use wukong_api::config::HookConfig;
use wukong_api::ids::channel::check_uid;
use wukong_api::limits::SYSTEM_UIDS_MAX;
use wukong_proto::Text;
use wukong_storage::{SYSTEM_UIDS_FILE, file};

/// Applies the list that is stored in `dir`, and starts polling. Returns when the first request has ended, or after
/// [`DATASOURCE_START_WAIT`], because the backend may itself wait for this server.
pub async fn start(hub: &Arc<Hub>, source: Backend, interval: Duration, dir: &Path) {
    match read_stored(dir) {
        Ok(system_uids) => hub.configure(ConfigSource::DataSource, HookConfig { system_uids, ..HookConfig::default() }),
        Err(error) => tracing::warn!(%error, "ignoring the stored system accounts"),
    }
    let (first_request, ended) = oneshot::channel();
    hub.runtime().spawn(poll_system_uids(hub.clone(), source, interval, dir.to_owned(), Some(first_request)));
    let _ = timeout(DATASOURCE_START_WAIT, ended).await;
}

fn read_stored(dir: &Path) -> Result<Vec<Text>, StdError> {
    let Some(json) = file::read_checksummed(&dir.join(SYSTEM_UIDS_FILE))? else { return Ok(Vec::new()) };
    Ok(serde_json::from_str::<BTreeSet<String>>(&json)?.into_iter().map(Text::from).collect())
}

/// Replaces the stored list, and returns whether that has succeeded.
async fn store(dir: PathBuf, uids: &[Text]) -> bool {
    let json = serde_json::Value::from_iter(uids.iter().map(|uid| uid.to_string()));
    let content = file::append_checksum(&format!("{json}\n"));
    let write = move || {
        let Err(error) = file::write_atomic(&dir, SYSTEM_UIDS_FILE, content.as_bytes()) else { return true };
        tracing::warn!(%error, "failed to store the system accounts; after a restart, they will need datasource.addr");
        // The previous list may name users who have lost their privileges.
        let _ = std::fs::remove_file(dir.join(SYSTEM_UIDS_FILE));
        false
    };
    tokio::task::spawn_blocking(write).await.unwrap_or(false)
}

/// Polls the data source and passes the uids of the system accounts to the [`Hub`], which distributes them to the
/// shards. Runs until the hub stops. Drops `first_request` after the first request.
async fn poll_system_uids(
    hub: Arc<Hub>,
    source: Backend,
    interval: Duration,
    dir: PathBuf,
    mut first_request: Option<oneshot::Sender<()>>,
) {
    let mut stored = None::<Vec<Text>>;
    // `backoff` is `Some` while the data source is failing. `logged_count` is the number of accounts that was last
    // logged. A failure resets `logged_count`, so that the next success is logged even if the number is unchanged.
    let mut backoff = None::<Duration>;
    let mut logged_count = None;
    loop {
        match fetch_system_uids(&source).await {
            Ok(uids) => {
                let count = uids.len();
                let system_uids = uids.clone();
                hub.configure(ConfigSource::DataSource, HookConfig { system_uids, ..HookConfig::default() });
                if stored.as_ref() != Some(&uids) {
                    stored = store(dir.clone(), &uids).await.then_some(uids);
                }
                if logged_count != Some(count) {
                    tracing::info!(count, "loaded system accounts from datasource");
                }
                backoff = None;
                logged_count = Some(count);
            }
            Err(failure) => {
                if backoff.is_none() {
                    let reason = source.endpoint.describe_failure(&failure);
                    tracing::warn!(
                        error = %reason,
                        "datasource request failed; keeping the previous system accounts and retrying"
                    );
                }
                backoff = Some(backoff.map_or(DATASOURCE_BACKOFF_MIN, |last| 2 * last).min(interval));
                logged_count = None;
            }
        }
        drop(first_request.take());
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
