//! Generates the OpenAPI document from the routes, their declarations and the signatures of their handlers.

pub(super) use wukong_types::schema::TypeSchema;

use super::middleware::{BENCH_PREFIX, BenchAuthError, is_public};
use super::response::ErrorBody;
use super::route::Route;
use axum::http::{Method, StatusCode};
use serde_json::{Value, json};
use utoipa::ToSchema;
use wukong_types::operation::Declaration;
use wukong_types::schema::{Components, Usage};

const DESCRIPTION: &str = "The HTTP API that your backend uses to manage messages, channels, conversations and users. \
    A seq is the sequence number of a message in its channel. A person channel (type 1) is a one-to-one chat.\n\n\
    If a manager token is configured, send it as `Authorization: Bearer TOKEN` or in the `token` header. After ten \
    different wrong tokens, an address gets status 429 for up to a minute. Without a manager token, the API listens \
    only on localhost by default.\n\n\
    For compatibility, the server accepts more than this document describes: field names are case-insensitive, `null` \
    is a missing field, a boolean can be 0 or 1, Base64 data can be an array of bytes, and an invalid number in a \
    query is 0. As in upstream WuKongIM, an integer must have no fraction or exponent (not `1.0`), and a required \
    string must not consist only of whitespace.";

const ERRORS: &str = "The request failed. 400: the request is invalid or was rejected. 401: the token is missing or \
    wrong. 403: the request is cross-origin, or uses a host name that is not allowed. 408: the body arrived too \
    slowly. 413: the body is too large. 429: too many wrong tokens. 503: the server is starting or overloaded.";

/// An extractor or a response that adds its type to the description of a route.
pub(super) trait Describe {
    /// Adds the type to `operation`. By default, adds nothing.
    fn describe(_operation: &mut Operation) {}
}

impl<S> Describe for axum::extract::State<S> {}
impl Describe for axum::http::Uri {}
impl<T> Describe for Option<axum::Extension<T>> {}
impl Describe for axum::http::request::Parts {}
// The `#[utoipa::path]` attribute must describe path parameters, and bodies that are not JSON.
impl<T> Describe for axum::extract::Path<T> {}
impl Describe for axum::response::Response {}

impl<T: Describe, E: Describe> Describe for Result<T, E> {
    fn describe(operation: &mut Operation) {
        T::describe(operation);
        E::describe(operation);
    }
}

/// The API that a document describes.
#[derive(Clone, Copy)]
pub(super) enum Audience {
    /// The HTTP API.
    Backend,
    /// The client API.
    Users,
}

/// The description of one route, while it is being built.
pub(super) struct Operation<'a> {
    json: Value,
    route: &'a Route,
    audience: Audience,
    components: &'a mut Components,
}

impl Operation<'_> {
    /// Describes the JSON body, which has the type `ty`.
    pub fn set_body(&mut self, ty: TypeSchema) {
        let schema = self.components.schema_of(ty, Usage::Request);
        self.set_content(schema, serde_json::from_str(self.route.example).ok());
    }

    /// Describes the JSON body of a declared operation. A user's body has no subject.
    pub fn set_declared_body(&mut self, declaration: &Declaration) {
        let mut example = serde_json::from_str(declaration.example).ok();
        let schema = match self.audience {
            Audience::Backend => declaration.backend_schema(self.components),
            Audience::Users => {
                if let Some(Value::Object(fields)) = &mut example {
                    let subject = declaration.subject.field_names();
                    fields.retain(|name, _| !subject.contains(name));
                }
                declaration.user_schema(self.components)
            }
        };
        self.set_content(schema, example);
    }

    fn set_content(&mut self, schema: Value, example: Option<Value>) {
        let mut content = json!({"schema": schema});
        if let Some(example) = example {
            content["example"] = example;
        }
        self.json["requestBody"] = json!({"required": true, "content": {"application/json": content}});
    }

    /// Declares that the body type `T` allows no other fields than its own, and that an empty body is an empty object.
    pub fn make_body_strict<T: ToSchema>(&mut self) {
        let schema = &mut self.components.named[&*T::name()];
        schema["additionalProperties"] = false.into();
        self.json["requestBody"]["required"] = schema.get("required").is_some().into();
    }

    /// Adds a query parameter for each field of `ty`.
    pub fn add_query(&mut self, ty: TypeSchema) {
        let object = self.components.expand(ty, Usage::Request);
        let mut parameters = Vec::new();
        for (name, schema) in object["properties"].as_object().into_iter().flatten() {
            let required = object["required"].as_array().is_some_and(|names| names.contains(&json!(name)));
            let mut parameter = json!({"name": name, "in": "query", "required": required, "schema": schema});
            if let Some(description) = parameter["schema"].as_object_mut().and_then(|s| s.remove("description")) {
                parameter["description"] = description;
            }
            let mut examples = self.route.example.split('&').filter_map(|pair| pair.split_once('='));
            if let Some((_, text)) = examples.find(|(key, _)| key == name && self.route.method == Method::GET) {
                parameter["example"] = text.parse::<i64>().map_or_else(|_| text.into(), Value::from);
            }
            parameters.push(parameter);
        }
        self.json["parameters"] = parameters.into();
    }

    /// Adds a JSON response. If the route already has one with this status, the response is one of the two.
    pub fn add_response(&mut self, ty: TypeSchema, status: u16) {
        let schema = self.components.schema_of(ty, Usage::Response);
        let response = &mut self.json["responses"][status.to_string()];
        response["description"] = json!(StatusCode::from_u16(status).ok().and_then(|code| code.canonical_reason()));
        let existing = &mut response["content"]["application/json"]["schema"];
        *existing = if existing.is_null() { schema } else { json!({"oneOf": [existing.take(), schema]}) };
    }
}

fn describe_route(route: &Route, audience: Audience, components: &mut Components) -> Value {
    let mut operation = Operation { json: route.description(), route, audience, components };
    (route.describe)(&mut operation);
    if route.path.starts_with(BENCH_PREFIX) {
        operation.add_response(TypeSchema::of::<BenchAuthError>(), 401);
        operation.add_response(TypeSchema::of::<ErrorBody>(), 401);
    }
    let mut json = operation.json;
    json["tags"] = json!([route.tag]);
    json["summary"] = json["summary"].as_str().unwrap_or_default().replace('\n', " ").into();
    if json["responses"]["default"].is_null() {
        json["responses"]["default"] = json!({"$ref": "#/components/responses/Error"});
    }
    if is_public(&route.path) {
        json["security"] = json!([]);
    }
    json
}

/// Returns the OpenAPI document of `routes`.
pub(super) fn document(routes: &[Route], audience: Audience) -> Value {
    let mut components = Components::default();
    let mut paths = json!({});
    let mut tags = Vec::new();
    for route in routes {
        paths[&route.path][route.method.as_str().to_lowercase()] = describe_route(route, audience, &mut components);
        tags.extend(Some(json!({"name": route.tag})).filter(|tag| !tags.contains(tag)));
    }
    let error =
        json!({"application/json": {"schema": components.schema_of(TypeSchema::of::<ErrorBody>(), Usage::Response)}});
    json!({
        "openapi": "3.1.0",
        "info": {"title": "WuKongIM HTTP API", "version": env!("CARGO_PKG_VERSION"), "description": DESCRIPTION},
        // The URL is relative to the document, so that it is also correct behind a proxy that adds a path prefix.
        "servers": [{"url": "."}],
        "security": [{"bearer": []}, {"token": []}, {}],
        "tags": tags,
        "paths": paths,
        "components": {
            "schemas": components.named,
            "responses": {"Error": {"description": ERRORS, "content": error}},
            "securitySchemes": {
                "bearer": {"type": "http", "scheme": "bearer"},
                "token": {"type": "apiKey", "in": "header", "name": "token"},
            },
        },
    })
}
