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
    routes! { "Documentation":
        get_openapi,
        get_docs,
        get_docs_file,
    }
}

async fn get_openapi(api: ApiState, _: Call<op::GetOpenapi>) -> Response {
    response::json_text(
        api.openapi.get_or_init(|| super::openapi_document(api.settings.bench.is_some()).into()).clone(),
    )
}

/// Returns a file of Swagger UI. All URLs are relative to `/docs`, so that the page works behind a path prefix.
fn swagger_file(name: &str) -> Option<SwaggerFile<'static>> {
    let config = Config::from("openapi.json").validator_url("none").use_base_layout().filter(true);
    utoipa_swagger_ui::serve(name, config.into()).ok().flatten()
}

async fn get_docs(_: Call<op::GetDocs>) -> Response {
    let Some(index) = swagger_file("index.html") else { return response::not_found() };
    let html = String::from_utf8_lossy(&index.bytes).replace("\"./", "\"docs/").replace("\"index", "\"docs/index");
    let headers = [
        (header::CONTENT_TYPE, "text/html; charset=utf-8"),
        (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
    ];
    (headers, html.replace("Swagger UI", "WuKongIM HTTP API")).into_response()
}

async fn get_docs_file(Path(name): Path<String>, _: Call<op::GetDocsFile>) -> Response {
    // Only `/docs` serves a page, because only its response has the content security policy.
    let file = swagger_file(&name).filter(|file| file.content_type != "text/html");
    file.map_or_else(response::not_found, |file| {
        ([(header::CONTENT_TYPE, file.content_type)], file.bytes).into_response()
    })
}
