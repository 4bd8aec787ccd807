//! Routes that serve the API documentation, as an OpenAPI document and as a web page (http-api 21.4).

use super::prelude::*;
use crate::api::response;
use axum::extract::Path;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use utoipa_swagger_ui::{Config, SwaggerFile};

/// Lets the page load only resources of this server. Swagger UI needs inline styles.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self' 'unsafe-inline'; \
    img-src 'self' data:; connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

pub(super) fn routes() -> Vec<Route> {
    routes! { "Documentation": get_openapi, get_docs, get_docs_file }
}

/// Returns this API reference as an OpenAPI document.
#[utoipa::path(get, path = "/openapi.json", responses((status = 200, description = "OK", body = serde_json::Value)))]
async fn get_openapi(api: ApiState) -> Response {
    response::json_text(
        api.openapi.get_or_init(|| super::openapi_document(api.settings.bench.is_some()).into()).clone(),
    )
}

/// Returns a file of Swagger UI. All URLs are relative to `/docs`, so that the page works behind a path prefix.
fn swagger_file(name: &str) -> Option<SwaggerFile<'static>> {
    let config = Config::from("openapi.json").validator_url("none").use_base_layout().filter(true);
    utoipa_swagger_ui::serve(name, config.into()).ok().flatten()
}

/// Returns this API reference as an interactive web page.
#[utoipa::path(get, path = "/docs", responses((status = 200, description = "OK", content_type = "text/html")))]
async fn get_docs() -> Response {
    let Some(index) = swagger_file("index.html") else { return response::not_found() };
    let html = String::from_utf8_lossy(&index.bytes).replace("\"./", "\"docs/").replace("\"index", "\"docs/index");
    let headers = [
        (header::CONTENT_TYPE, "text/html; charset=utf-8"),
        (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
    ];
    (headers, html.replace("Swagger UI", "WuKongIM HTTP API")).into_response()
}

/// Returns a script, style sheet or icon of the page `/docs`.
#[utoipa::path(get, path = "/docs/{file}", params(("file" = String, Path, example = "index.css")), responses(
    (status = 200, description = "OK", content_type = "*/*"),
    (status = 404, description = "Not Found", content_type = "text/plain"),
))]
async fn get_docs_file(Path(name): Path<String>) -> Response {
    // Only `/docs` serves a page, because only its response has the content security policy.
    let file = swagger_file(&name).filter(|file| file.content_type != "text/html");
    file.map_or_else(response::not_found, |file| {
        ([(header::CONTENT_TYPE, file.content_type)], file.bytes).into_response()
    })
}
