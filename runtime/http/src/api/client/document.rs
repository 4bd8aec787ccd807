//! Derives the OpenAPI document of the client API from the descriptions of the handlers.

use super::routes::{ClientRoute, ROUTES, handlers};
use crate::api::openapi;
use serde_json::{Value, json};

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
    let mut document = openapi::document(&handlers().collect::<Vec<_>>());
    ROUTES.iter().for_each(|route| restrict(&mut document, route));
    document["paths"]["/file/{file_id}"] = super::downloads::describe();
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

/// Reduces the request of `route` to the fields that users may set, and adds their limits.
fn restrict(document: &mut Value, route: &ClientRoute) {
    let keep_allowed = |object: Option<&mut Value>| {
        if let Some(Value::Object(fields)) = object {
            fields.retain(|name, _| route.allows(name));
        }
    };
    let operation = &mut document["paths"][route.path]["post"];
    operation["parameters"] = json!([{
        "name": "X-WK-Device-Flag", "in": "header", "description": "The device type: 0 app, 1 web, 2 PC.",
        "schema": {"type": "integer", "minimum": 0, "maximum": 255, "default": 1},
    }]);
    let content = &mut operation["requestBody"]["content"]["application/json"];
    keep_allowed(content.get_mut("example"));
    let name = content["schema"]["$ref"].as_str().and_then(|path| path.rsplit('/').next()).map(str::to_owned);
    let schema = &mut document["components"]["schemas"][name.unwrap_or_default()];
    debug_assert!(
        route.field_names().all(|name| schema["properties"].get(name).is_some()),
        "the handler of {} lacks one of the listed fields",
        route.path
    );
    keep_allowed(schema.get_mut("properties"));
    if let Some(Value::Array(required)) = schema.get_mut("required") {
        required.retain(|name| name.as_str().is_some_and(|name| route.allows(name)));
    }
    for &(name, max) in route.counts {
        let field = &mut schema["properties"][name];
        let meaning = field["description"].as_str().unwrap_or_default();
        field["description"] = format!("{meaning} The client API allows at most {max}.").into();
        (field["minimum"], field["maximum"]) = (0.into(), max.into());
    }
}
