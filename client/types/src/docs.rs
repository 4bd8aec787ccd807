//! The documentation of the HTTP API (http-api 21.4).

use crate::operation::operations;
use crate::response::{OtherResponse, Untyped};
use serde_json::Value;

operations! {
    /// Returns this API reference as an OpenAPI document.
    GetOpenapi: Get "/openapi.json" (()) -> Untyped {
        access: Public,
        other_responses: &[OtherResponse::json::<Value>(200)],
    }

    /// Returns this API reference as an interactive web page.
    GetDocs: Get "/docs" (()) -> Untyped {
        access: Public,
        other_responses: &[OtherResponse::bytes(200, "text/html")],
    }

    /// Returns a script, style sheet or icon of the page `/docs`.
    GetDocsFile: Get "/docs/{file}" (()) -> Untyped {
        access: Public,
        path_parameter: String,
        other_responses: &[OtherResponse::bytes(200, "*/*"), OtherResponse::bytes(404, "text/plain")],
        example: "file=index.css",
    }
}
