//! Routes that serve the API documentation, as an OpenAPI document and as a web page (http-api 21.4).

use super::{HandlerResult, RouteTable, response};
use axum::http::{HeaderValue, header};
use axum::response::{IntoResponse, Response};

/// The OpenAPI description of all routes and their fields. `tests/e2e/openapi.rs` checks it against a running server.
const OPENAPI_JSON: &str = include_str!("openapi.json");
/// A page that renders the OpenAPI description. It loads no external resources.
const DOCS_HTML: &str = include_str!("docs.html");

pub(super) fn routes(table: RouteTable) -> RouteTable {
    table.get("/openapi.json", openapi_json).get("/docs", docs_page)
}

/// Handles `GET /openapi.json`.
async fn openapi_json() -> HandlerResult {
    Ok(response::json_text(OPENAPI_JSON))
}

/// Handles `GET /docs`.
async fn docs_page() -> Response {
    let content_type = HeaderValue::from_static("text/html; charset=utf-8");
    ([(header::CONTENT_TYPE, content_type)], DOCS_HTML).into_response()
}
