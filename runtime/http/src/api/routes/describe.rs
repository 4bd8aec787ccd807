//! What the API offers, for programs (OpenAPI) and for people who would rather look.

use super::{Answer, Table, answer};
use axum::http::{HeaderValue, header};
use axum::response::{IntoResponse, Response};

/// Every route with its members. `tests/e2e/description.rs` holds it against the server.
const DESCRIPTION: &str = include_str!("openapi.json");
/// Shows the description, without anything from elsewhere.
const PAGE: &str = include_str!("docs.html");

pub(super) fn routes(table: Table) -> Table {
    table.get("/openapi.json", description).get("/docs", page)
}

/// GET /openapi.json
async fn description() -> Answer {
    Ok(answer::json_text(DESCRIPTION))
}

/// GET /docs
async fn page() -> Response {
    let kind = HeaderValue::from_static("text/html; charset=utf-8");
    ([(header::CONTENT_TYPE, kind)], PAGE).into_response()
}
