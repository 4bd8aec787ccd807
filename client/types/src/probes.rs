//! The health probes (docs/operations/cluster.md).

use serde::Serialize;
use std::collections::BTreeMap;

#[derive(Serialize, utoipa::ToSchema)]
pub struct Healthy {
    /// Always `ok`.
    pub status: String,
}

#[derive(Serialize, utoipa::ToSchema)]
pub struct Unhealthy {
    /// Always `error`.
    pub status: String,
    /// The reason why the node cannot serve requests.
    pub message: String,
}

/// Each other field is a warning, such as `disk`, `impaired`, `links`, `settings` or `slots`.
#[derive(Serialize, utoipa::ToSchema)]
pub struct Ready {
    /// Always true.
    pub ready: bool,
    #[serde(flatten)]
    pub warnings: BTreeMap<String, String>,
}

#[derive(Serialize, utoipa::ToSchema)]
pub struct NotReady {
    /// Always false.
    pub ready: bool,
    pub reason: String,
}
