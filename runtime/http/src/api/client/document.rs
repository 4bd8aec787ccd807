//! Derives the OpenAPI document of the client API from the declarations of the operations.

use crate::api::openapi::{self, Audience, DocumentEntry};
use crate::api::routes::for_users;
use serde_json::json;
use wukong_types::op::DownloadFile;
use wukong_types::operation::Operation;

const DESCRIPTION: &str = "The API that an app calls with its user's own token. Every request acts as the user whom \
    the token names. Where a description mentions `uid` or `login_uid`, it means that user.\n\n\
    A seq is the sequence number of a message in its channel. A person channel (type 1) is a one-to-one chat. Every \
    response has the header `X-WK-Content-Epoch`, which increases when the data is restored from a backup.\n\n\
    If a channel needs no membership, such as a person channel, activating it or moving its read position has no \
    effect before its first message.";

const ERRORS: &str = "The request failed, and `code` names the cause. 400: the request is invalid. 401: the token is \
    missing, wrong, expired or revoked. 403: the user is banned or may not do this. 404: the message does not exist. \
    409: the message has changed. 413: the body is too large. 429: too many requests or wrong tokens. 503: the \
    outcome is unknown; send the same request again.";

const BASIC: &str = "The uid and the token, as in a login. Write a colon in the uid as `#`.";

/// Returns the OpenAPI document of the client API as JSON.
#[must_use]
pub fn openapi_document() -> String {
    let routes = for_users();
    let download = DocumentEntry { operation: DownloadFile::DECLARATION, id: "download_file", tag: "Messages" };
    let mut document = openapi::document(routes.iter().map(DocumentEntry::from).chain([download]), Audience::Users);
    for route in &routes {
        document["paths"][route.operation.path]["post"]["parameters"] = json!([{
            "name": "X-WK-Device-Flag", "in": "header", "description": "The device type: 0 app, 1 web, 2 PC.",
            "schema": {"type": "integer", "minimum": 0, "maximum": 255, "default": 1},
        }]);
    }
    document["info"]["title"] = "WuKongIM client API".into();
    document["info"]["description"] = DESCRIPTION.into();
    document["security"] = json!([{"jwt": []}, {"token": []}]);
    document["components"]["responses"]["Error"]["description"] = ERRORS.into();
    document["components"]["securitySchemes"] = json!({
        "jwt": {"type": "http", "scheme": "bearer", "bearerFormat": "JWT"},
        "token": {"type": "http", "scheme": "basic", "description": BASIC},
    });
    format!("{document:#}")
}
