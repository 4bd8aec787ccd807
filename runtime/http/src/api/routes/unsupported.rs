//! Stubs for upstream features that this server does not have. Each route responds as the spec prescribes for a server
//! without the feature (http-api 11.2, 12).

use super::prelude::*;
use wukong_types::unsupported::MigrationResult;

pub(super) fn routes() -> Vec<Route> {
    routes! { "Unsupported": get_migration_result, get_tag, list_tags, remove_tag }
}

/// Always reports completion, because this server does not migrate data from upstream v1.
#[utoipa::path(get, path = "/migrate/result")]
async fn get_migration_result() -> Json<MigrationResult> {
    Json::new(&MigrationResult { status: "completed".to_owned(), step: String::new(), last_err: None, try_count: 0 })
}

/// Always fails, because this server has no tags.
#[utoipa::path(get, path = "/tag")]
async fn get_tag() -> HttpError {
    HttpError::new("tags are not supported; this server takes recipients from the channel's member list")
}

/// Always returns an empty list, because this server has no tags.
#[utoipa::path(get, path = "/tags")]
async fn list_tags() -> Json<Array<String>> {
    Json::new(&Array(Vec::new()))
}

/// Has no effect, because this server has no tags.
#[utoipa::path(post, path = "/tag/remove")]
async fn remove_tag() -> Json<Status> {
    ok()
}
