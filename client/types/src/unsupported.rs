//! Features of upstream WuKongIM that this server does not have (http-api 11.2, 12).

use serde::Serialize;

#[derive(Serialize, utoipa::ToSchema)]
pub struct MigrationResult {
    pub status: String,
    pub step: String,
    #[schema(required)]
    pub last_err: Option<String>,
    pub try_count: u8,
}
