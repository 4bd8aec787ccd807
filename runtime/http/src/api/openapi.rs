//! Generates the OpenAPI documents from the declarations of the operations.

use super::middleware::{BENCH_PREFIX, BenchAuthError};
use super::response::ErrorBody;
use super::route::{Route, http_method};
use axum::http::StatusCode;
use serde_json::{Value, json};
use wukong_types::operation::{Access, Declaration, RequestFormat, doc_text};
use wukong_types::response::OtherResponse;
use wukong_types::schema::{Components, TypeSchema, Usage};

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

/// The API that a document describes.
#[derive(Clone, Copy)]
pub(super) enum Audience {
    /// The HTTP API.
    Backend,
    /// The client API.
    Users,
}

/// An operation as a document lists it.
pub(super) struct DocumentEntry {
    pub operation: &'static Declaration,
    /// The `operationId`.
    pub id: &'static str,
    /// The section of the document.
    pub tag: &'static str,
}

impl From<&Route> for DocumentEntry {
    fn from(route: &Route) -> Self {
        Self { operation: route.operation, id: route.name, tag: route.tag }
    }
}

/// The description of one operation, while it is being built.
struct OperationWriter<'a> {
    json: Value,
    operation: &'static Declaration,
    components: &'a mut Components,
}

impl OperationWriter<'_> {
    /// Describes the JSON body. A user's body has no subject.
    fn set_body(&mut self, audience: Audience) {
        let operation = self.operation;
        let mut example = serde_json::from_str(operation.example).ok();
        let schema = match audience {
            Audience::Backend => operation.backend_schema(self.components),
            Audience::Users => {
                if let Some(Value::Object(fields)) = &mut example {
                    let subject = operation.subject.field_names();
                    fields.retain(|name, _| !subject.contains(name));
                }
                operation.user_schema(self.components)
            }
        };
        let mut content = json!({"schema": schema});
        if let Some(example) = example {
            content["example"] = example;
        }
        self.json["requestBody"] = json!({"required": true, "content": {"application/json": content}});
    }

    /// Declares that the body allows no other fields than its own, and that an empty body is an empty object.
    fn make_body_strict(&mut self) {
        let schema = &mut self.components.named[&*self.operation.request.name()];
        schema["additionalProperties"] = false.into();
        self.json["requestBody"]["required"] = schema.get("required").is_some().into();
    }

    /// Returns a query parameter for each field of `ty`.
    fn query_parameters(&mut self, ty: TypeSchema) -> Vec<Value> {
        let object = self.components.expand(ty, Usage::Request);
        let fields = object["properties"].as_object().into_iter().flatten();
        let parameters = fields.map(|(name, schema)| {
            let required = object["required"].as_array().is_some_and(|names| names.contains(&json!(name)));
            self.parameter(name, "query", required, schema.clone())
        });
        parameters.collect()
    }

    fn path_parameter(&mut self) -> Option<Value> {
        let schema = self.components.expand(self.operation.path_parameter?, Usage::Request);
        let name = self.operation.path.split(['{', '}']).nth(1)?;
        Some(self.parameter(name, "path", true, schema))
    }

    fn parameter(&self, name: &str, location: &str, required: bool, mut schema: Value) -> Value {
        let description = schema.as_object_mut().and_then(|keywords| keywords.remove("description"));
        let mut parameter = json!({"name": name, "in": location, "required": required, "schema": schema});
        if let Some(description) = description {
            parameter["description"] = description;
        }
        let mut examples = self.operation.example.split('&').filter_map(|pair| pair.split_once('='));
        if let Some((_, text)) = examples.find(|(key, _)| *key == name) {
            parameter["example"] = text.parse::<i64>().map_or_else(|_| text.into(), Value::from);
        }
        parameter
    }

    /// Adds a response. If the operation already has a body with this status and media type, it is one of the two.
    fn add_response(&mut self, other: &OtherResponse) {
        let key = other.status.map_or("default".to_owned(), |status| status.to_string());
        let reason = other.status.and_then(|status| StatusCode::from_u16(status).ok()?.canonical_reason());
        let response = &mut self.json["responses"][key];
        response["description"] = other.description.or(reason).into();
        let Some(media_type) = other.media_type else { return };
        let content = &mut response["content"][media_type];
        *content = match other.schema.map(|ty| self.components.schema_of(ty, Usage::Response)) {
            None => json!({}),
            Some(schema) if content.is_null() => json!({"schema": schema}),
            Some(schema) => json!({"schema": {"oneOf": [content["schema"].take(), schema]}}),
        };
    }

    fn add_request(&mut self, audience: Audience) {
        let mut parameters = Vec::from_iter(self.path_parameter());
        parameters.extend(self.query_parameters(self.operation.query));
        match self.operation.format {
            RequestFormat::Query => parameters.extend(self.query_parameters(self.operation.request)),
            RequestFormat::Json => self.set_body(audience),
            RequestFormat::StrictJson => {
                self.set_body(audience);
                self.make_body_strict();
            }
            RequestFormat::NoFields | RequestFormat::Unparsed => {}
        }
        if !parameters.is_empty() {
            self.json["parameters"] = parameters.into();
        }
    }

    fn add_responses(&mut self) {
        for &form in self.operation.responses {
            self.add_response(&OtherResponse { schema: Some(form), ..OtherResponse::bytes(200, "application/json") });
        }
        for response in self.operation.other_responses {
            self.add_response(response);
        }
        if self.operation.path.starts_with(BENCH_PREFIX) {
            self.add_response(&OtherResponse::json::<BenchAuthError>(401));
            self.add_response(&OtherResponse::json::<ErrorBody>(401));
        }
        if self.json["responses"]["default"].is_null() {
            self.json["responses"]["default"] = json!({"$ref": "#/components/responses/Error"});
        }
    }
}

fn describe_operation(entry: &DocumentEntry, audience: Audience, components: &mut Components) -> Value {
    let operation = entry.operation;
    let text = doc_text(operation.description);
    let (summary, details) = text.split_once("\n\n").unwrap_or((&text, ""));
    let mut json = json!({"operationId": entry.id, "tags": [entry.tag], "summary": summary.replace('\n', " ")});
    if !details.is_empty() {
        json["description"] = details.into();
    }
    if matches!(operation.access, Access::Public | Access::LinkHolders) {
        json["security"] = json!([]);
    }
    let mut writer = OperationWriter { json, operation, components };
    writer.add_request(audience);
    writer.add_responses();
    writer.json
}

/// Returns the OpenAPI document of `entries`.
pub(super) fn document(entries: impl IntoIterator<Item = DocumentEntry>, audience: Audience) -> Value {
    let mut components = Components::default();
    let mut paths = json!({});
    let mut tags = Vec::new();
    for entry in entries {
        let method = http_method(entry.operation).as_str().to_lowercase();
        paths[entry.operation.path][method] = describe_operation(&entry, audience, &mut components);
        tags.extend(Some(json!({"name": entry.tag})).filter(|tag| !tags.contains(tag)));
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
