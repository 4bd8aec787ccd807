//! The health probes (docs/operations/cluster.md).

use crate::operation::operations;
use crate::response::OtherResponse;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

operations! {
    /// Health check: reports whether the server can serve requests.
    GetHealth: Get "/health" (()) -> Healthy {
        access: Public,
        other_responses: &[OtherResponse::json::<Unhealthy>(500)],
    }

    /// Liveness probe: reports whether the process is running.
    GetLiveness: Get "/healthz" (()) -> Healthy {
        access: Public,
    }

    /// Readiness probe: reports whether clients should be sent to this node, and lists any problems.
    ///
    /// An impaired node, such as one with a full disk, is not ready if the other nodes can take over. Otherwise it can
    /// still serve some requests, so it stays ready and reports a warning.
    GetReadiness: Get "/readyz" (()) -> Ready {
        access: Public,
        other_responses: &[OtherResponse::json::<NotReady>(503)],
    }
}

#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct Healthy {
    /// Always `ok`.
    pub status: String,
}

#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct Unhealthy {
    /// Always `error`.
    pub status: String,
    /// The reason why the node cannot serve requests.
    pub message: String,
}

/// Each other field is a warning, such as `disk`, `impaired`, `links`, `settings` or `slots`.
#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct Ready {
    /// Always true.
    pub ready: bool,
    #[serde(flatten)]
    pub warnings: BTreeMap<String, String>,
}

#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct NotReady {
    /// Always false.
    pub ready: bool,
    pub reason: String,
}
