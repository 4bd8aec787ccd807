//! The activation of a new version (docs/operations/upgrading.md).

use crate::operation::operations;
use serde::{Deserialize, Serialize};

operations! {
    /// Activates the features of a new version, once all nodes run it. The previous version cannot be used afterward.
    ///
    /// Responds when all reachable nodes accept the new features. Also works on a standalone node. Safe to repeat.
    UpgradeCluster: Post "/cluster/upgrade" (UpgradeRequest) -> UpgradeResult {
        access: BackendOnly,
        format: StrictJson,
        example: r#"{"dry_run":true}"#,
    }
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct UpgradeRequest {
    /// Only check whether the upgrade is possible.
    pub dry_run: bool,
}

/// An upgrade that is complete, or that would be made without `dry_run`.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct UpgradeResult {
    /// The feature level before the request.
    pub previous_level: u16,
    /// The feature level after the request. It equals `previous_level` if no node supports a higher level.
    pub feature_level: u16,
    /// A message for each setting that keeps the default of an earlier version, with the steps to take.
    #[serde(default)]
    pub warnings: Vec<String>,
}
