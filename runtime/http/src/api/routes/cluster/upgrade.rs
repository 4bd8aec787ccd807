//! Serves `/cluster/upgrade` (docs/operations/upgrading.md).

use super::status::ClusterSnapshot;
use crate::api::routes::prelude::*;
use std::sync::Arc;
use wukong_api::api::{ChangeCluster, ChangeResponse, ClusterChange};
use wukong_api::error::Refusal;
use wukong_types::cluster::upgrade::UpgradeResult;

pub fn routes() -> Vec<Route> {
    routes! { "Cluster": upgrade_cluster.audit(Audit::Always) }
}

async fn upgrade_cluster(api: ApiState, Call { body, .. }: Call<op::UpgradeCluster>) -> HandlerResult<UpgradeResult> {
    let warnings = check_kept_defaults(&api).await?;
    let request = ChangeCluster { change: ClusterChange::Upgrade, dry_run: body.dry_run };
    let response = match &api.cluster {
        Some(cluster) => cluster.change(request).await?,
        None => call_shard(&api, request).await?,
    };
    match response {
        ChangeResponse::Upgraded { from, to } => {
            Ok(Json::new(&UpgradeResult { previous_level: from, feature_level: to, warnings }))
        }
        ChangeResponse::Rejected(error) => Err(HttpError::new(error).with_error_code("upgrade_blocked")),
        // Only a faulty node gives this response to an upgrade, so the outcome is unknown.
        ChangeResponse::Accepted { .. } => Err(Refusal::Timeout.into()),
    }
}

/// Returns the warnings of all nodes about the earlier defaults that they keep. Fails if a node would not start again
/// after the upgrade. The upgrade itself rejects a node that is unreachable.
async fn check_kept_defaults(api: &Arc<Api>) -> Result<Vec<String>, HttpError> {
    let mut warnings = Vec::new();
    for node in ClusterSnapshot::collect(api).await?.nodes {
        let Ok(info) = node.info else { continue };
        if let Some(obstacle) = info.settings.upgrade_obstacle {
            let message = format!("Node {} would not start again after the upgrade: {obstacle}", node.id);
            return Err(HttpError::new(message).with_error_code("upgrade_blocked"));
        }
        warnings.extend(info.settings.kept_defaults);
    }
    warnings.sort();
    warnings.dedup();
    Ok(warnings)
}
