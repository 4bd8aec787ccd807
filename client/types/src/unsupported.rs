//! Features of upstream WuKongIM that this server does not have (http-api 11.2, 12).

use crate::operation::operations;
use crate::response::Untyped;
use crate::{Array, Status};
use serde::{Deserialize, Serialize};

operations! {
    /// Always reports completion, because this server does not migrate data from upstream v1.
    GetMigrationResult: Get "/migrate/result" (()) -> MigrationResult {
        access: BackendOnly,
    }

    /// Always fails, because this server has no tags.
    GetTag: Get "/tag" (()) -> Untyped {
        access: BackendOnly,
    }

    /// Always returns an empty list, because this server has no tags.
    ListTags: Get "/tags" (()) -> Array<String> {
        access: BackendOnly,
    }

    /// Has no effect, because this server has no tags.
    RemoveTag: Post "/tag/remove" (()) -> Status {
        access: BackendOnly,
        format: Unparsed,
    }
}

#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct MigrationResult {
    pub status: String,
    pub step: String,
    #[schema(required)]
    pub last_err: Option<String>,
    pub try_count: u8,
}
