//! What the API offers, for programs (OpenAPI) and for people who would rather look.

use super::{HandlerResult, RouteTable, response};
use axum::http::{HeaderValue, header};
use axum::response::{IntoResponse, Response};

/// Every route with its members. `tests/e2e/openapi.rs` holds it against the server.
const OPENAPI_JSON: &str = include_str!("openapi.json");
/// Shows the description, without anything from elsewhere.
const DOCS_HTML: &str = include_str!("docs.html");

pub(super) fn routes(table: RouteTable) -> RouteTable {
    table.get("/openapi.json", openapi_json).get("/docs", docs_page)
}

/// GET /openapi.json
async fn openapi_json() -> HandlerResult {
    Ok(response::json_text(OPENAPI_JSON))
}

/// GET /docs
async fn docs_page() -> Response {
    let content_type = HeaderValue::from_static("text/html; charset=utf-8");
    ([(header::CONTENT_TYPE, content_type)], DOCS_HTML).into_response()
}
