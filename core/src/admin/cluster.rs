//! The API call that changes the cluster, on a shard that has no controller.

use crate::api::{ChangeCluster, ChangeError, ChangeResponse};
use crate::call::{CallEnv, Execute, StepResult, respond};

impl Execute for ChangeCluster {
    /// Rejects the request. A shard that has a controller passes the request to it instead of starting a call.
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let is_standalone = env.ctx.config.is_standalone();
        respond(ChangeResponse::Rejected(if is_standalone {
            ChangeError::Standalone
        } else {
            ChangeError::NotController(None)
        }))
    }
}
