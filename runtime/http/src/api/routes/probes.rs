//! The health probes (docs/operations/cluster.md).

use super::prelude::*;
use wukong_api::status::MemberState;
use wukong_types::probes::{Healthy, NotReady, Ready, Unhealthy};
use wukong_util::limits::SLOTS;

pub(super) fn routes() -> Vec<Route> {
    routes! { "Node":
        get_health,
        get_liveness,
        get_readiness.console(&[Read(Cluster)]),
    }
}

/// Checks whether this node is ready to serve requests. If it is ready, returns `(name, message)` warnings about the
/// cluster. If it is not ready, returns the reason as `Err`.
///
/// Slots without a leader cause only a warning, because other nodes could not serve those slots either. If no slot has
/// a leader, the node is not ready.
pub(super) async fn check_readiness(api: &Api) -> Result<Vec<(&'static str, String)>, String> {
    let health = api.core.health();
    let member = api.core.member_state();
    if member != MemberState::Active {
        return Err(member.to_string());
    }
    // The shards of a node that has failed the store check never become ready, which is not a separate problem.
    let shards_reason = || api.core.not_ready_reason().filter(|_| !health.has_failed_store_check());
    let outage = api.cluster.as_ref().and_then(|cluster| cluster.isolation_error()).or_else(shards_reason);
    if health.withdrawn || health.has_failed_store_check() || outage.is_some() {
        return Err(Vec::from_iter(health.problem().into_iter().chain(outage)).join("; "));
    }
    let Some(cluster) = &api.cluster else { return Ok(Vec::new()) };
    let slots_warning = match cluster.count_leaderless_slots().await.ok_or("a shard is not responding")? {
        0 => None,
        n if n < usize::from(SLOTS) => Some(("slots", format!("{n} of {SLOTS} slots have no leader"))),
        _ => return Err("no slot has a leader".to_owned()),
    };
    let unlinked = cluster.unlinked_nodes();
    let links_warning = (!unlinked.is_empty()).then(|| ("links", format!("no link to nodes {unlinked:?}")));
    let impaired_warning = health.problem().map(|problem| ("impaired", problem));
    Ok(links_warning.into_iter().chain(slots_warning).chain(impaired_warning).collect())
}

/// Returns the settings revision that the cluster has stored, or `None` if it is unknown or the node is standalone.
pub(super) async fn stored_revision(api: &Api) -> Option<u64> {
    api.cluster.as_ref()?.stored_revision().await
}

/// Returns a `(name, message)` warning if this node's settings show that a rolling change is unfinished.
async fn settings_warning(api: &Api) -> Option<(&'static str, String)> {
    let revision = api.settings.status.revision;
    let keys = &api.settings.status.transitional_keys;
    let message = match stored_revision(api).await {
        Some(stored) if stored != revision => {
            format!("not all nodes run settings revision {revision} yet; the stored revision is {stored}")
        }
        _ if !keys.is_empty() => format!("remove {} to finish the change of settings", keys.join(" and ")),
        _ => return None,
    };
    Some(("settings", message))
}

/// Returns the response of `/health` and `/healthz` for a healthy node.
pub fn healthy() -> Json<Healthy> {
    Json::new(&Healthy { status: "ok".to_owned() })
}

/// Returns the `/health` response of a node that is not ready.
pub fn unhealthy(message: String) -> Json<Unhealthy, 500> {
    Json::new(&Unhealthy { status: "error".to_owned(), message })
}

/// Returns the `/readyz` response of a node that is not ready.
pub fn not_ready(reason: String) -> Json<NotReady, 503> {
    Json::new(&NotReady { ready: false, reason })
}

async fn get_health(api: ApiState, _: Call<op::GetHealth>) -> Result<Json<Healthy>, Json<Unhealthy, 500>> {
    check_readiness(&api).await.map(|_| healthy()).map_err(unhealthy)
}

async fn get_liveness(_: Call<op::GetLiveness>) -> Json<Healthy> {
    healthy()
}

async fn get_readiness(api: ApiState, _: Call<op::GetReadiness>) -> Result<Json<Ready>, Json<NotReady, 503>> {
    let mut warnings = check_readiness(&api).await.map_err(not_ready)?;
    warnings.extend(settings_warning(&api).await);
    let warnings = (api.health_warnings)().into_iter().chain(warnings).map(|(name, text)| (name.to_owned(), text));
    Ok(Json::new(&Ready { ready: true, warnings: warnings.collect() }))
}
