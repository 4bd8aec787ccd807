//! Stubs for upstream features that this server does not have. Each route responds as the spec prescribes for a server
//! without the feature (http-api 11.2, 12).

use super::prelude::*;
use axum::response::Response;
use wukong_types::unsupported::MigrationResult;

pub(super) fn routes() -> Vec<Route> {
    routes! { "Unsupported":
        get_migration_result,
        get_tag,
        list_tags,
        remove_tag,
    }
}

async fn get_migration_result(_: Call<op::GetMigrationResult>) -> Json<MigrationResult> {
    Json::new(&MigrationResult { status: "completed".to_owned(), step: String::new(), last_err: None, try_count: 0 })
}

async fn get_tag(_: Call<op::GetTag>) -> Result<Response, HttpError> {
    Err(HttpError::new("tags are not supported; this server takes recipients from the channel's member list"))
}

async fn list_tags(_: Call<op::ListTags>) -> Json<Array<String>> {
    Json::new(&Array(Vec::new()))
}

async fn remove_tag(_: Call<op::RemoveTag>) -> Json<Status> {
    ok()
}
