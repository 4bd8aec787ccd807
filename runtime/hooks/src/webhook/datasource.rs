//! System accounts that a back end names, asked for at the start and in the background (webhooks-and-config 2).

use super::caller::BackEnd;
use super::endpoint::Failure;
use super::limits::{SOURCE_PAUSE, SOURCE_TIMEOUT};
use crate::{Hub, Part};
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
pub async fn follow(hub: Arc<Hub>, source: BackEnd, interval: Duration) {
    // The last pause while it fails, and how many accounts the log knows of.
    let (mut pause, mut logged) = (None::<Duration>, None);
    loop {
        match fetch(&source).await {
            Ok(system_uids) => {
                let count = system_uids.len();
                hub.configure(Part::DataSource, HookConfig { system_uids, ..HookConfig::default() });
                if logged != Some(count) {
                    tracing::info!("system accounts that datasource names: {count}");
                }
                (pause, logged) = (None, Some(count));
            }
            Err(failure) => {
                if pause.is_none() {
                    let why = source.endpoint.explain(&failure);
                    tracing::warn!("datasource fails ({why}); the accounts that it named stay, and it is asked again");
                }
                (pause, logged) = (Some(pause.map_or(SOURCE_PAUSE, |last| 2 * last).min(interval)), None);
            }
        }
        sleep(pause.unwrap_or(interval)).await;
    }
}

async fn fetch(source: &BackEnd) -> Result<Vec<Text>, Failure> {
    let asking = timeout(SOURCE_TIMEOUT, source.ask(None, json!({"cmd": "getSystemUIDs", "data": {}})));
    let answer = asking.await.map_err(|_| Failure::new(format!("no answer within {SOURCE_TIMEOUT:?}")))??;
    // Go writes an empty list as `null`.
    let uids = serde_json::from_slice::<Option<BTreeSet<String>>>(&answer)
        .map_err(|_| Failure { said: answer, ..Failure::new("the answer is no JSON array of uids") })?
        .unwrap_or_default();
    if uids.len() > SYSTEM_UIDS_MAX {
        return Err(Failure::new(format!("it names {} accounts, and {SYSTEM_UIDS_MAX} may be", uids.len())));
    }
    Ok(uids.into_iter().filter(|uid| check_uid(uid).is_ok()).map(Text::from).collect())
}
