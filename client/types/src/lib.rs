//! The operations, requests and responses that the server shares with its command line and the Rust client. [`op`]
//! lists the operations.
//!
//! The doc comments are the descriptions in the OpenAPI document. A reader may talk to the previous version or to
//! upstream WuKongIM, so a response field that they omit needs `#[serde(default)]`. With `schema(required)`, the
//! document still states that this server always sends the field. [`input`] has the rules for requests.
//!
//! Some of these types are also sent between nodes or stored. The golden files detect a change of such a type.
#![forbid(unsafe_code)]
#![allow(missing_docs, reason = "the OpenAPI document does not describe names that explain themselves")]

pub mod account;
pub mod backup;
pub mod bench;
pub mod clock;
pub mod cluster;
pub mod conversations;
pub mod docs;
pub mod files;
pub mod hooks;
pub mod import;
pub mod input;
pub mod inspect;
pub mod members;
pub mod messages;
pub mod node;
pub mod notifications;
pub mod op;
pub mod operation;
pub mod pins;
pub mod probes;
pub mod reactions;
pub mod receipts;
pub mod reports;
pub mod response;
pub mod restore;
pub mod retention;
pub mod schema;
pub mod stats;
pub mod subject;
pub mod timeline;
pub mod unsupported;
pub mod users;

use input::{InvalidRequest, Required};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use utoipa::openapi::{ArrayBuilder, ObjectBuilder, Ref, RefOr, Schema};
use utoipa::{PartialSchema, ToSchema};

/// A response that has only a status.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Status {
    /// 200, unless the description of the route names another value.
    pub status: u16,
}

// Unlike `()`, it must be an object.
/// A request without fields.
#[derive(Default, Serialize, Deserialize, ToSchema)]
pub struct Empty {}

/// The reason why a request failed.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ErrorBody<'a> {
    /// A stable name of the cause, such as `feature_level_too_low`. Only some errors have one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub code: Option<Cow<'a, str>>,
    /// A description of the error and how to fix it.
    pub msg: Cow<'a, str>,
    /// The HTTP status code. With HTTP 400, a few routes report another value, as upstream WuKongIM does.
    pub status: u16,
}

/// A channel.
#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct ChannelParam {
    /// The channel ID. For a person channel, the other user's uid.
    pub channel_id: Required,
    /// The channel type: 1 person, 2 group, 3 to 255 other group types.
    #[schema(minimum = 1)]
    pub channel_type: u8,
}

impl ChannelParam {
    pub fn new(id: &str, channel_type: u8) -> Self {
        Self { channel_id: id.into(), channel_type }
    }

    /// Rejects a `channel_type` that is missing or 0.
    pub fn require_type(self) -> Result<Self, InvalidRequest> {
        let reason = "channel_type is required and must be an integer from 1 to 255";
        if self.channel_type == 0 { Err(InvalidRequest(reason.to_owned())) } else { Ok(self) }
    }
}

/// A channel in a response.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ChannelRef {
    /// The channel ID.
    pub channel_id: String,
    /// The channel type: 1 person, 2 group, 3 to 255 other group types.
    pub channel_type: u8,
}

/// One page of a list.
#[derive(Debug, Serialize, Deserialize)]
pub struct Paged<T> {
    /// The cursor of the next page. Empty on the last page.
    pub next: String,
    /// The items of this page.
    pub items: Vec<T>,
}

impl<T: ToSchema> PartialSchema for Paged<T> {
    fn schema() -> SchemaRef {
        let description = "One page of a list. Pass `next` as `after` to get the next page. `next` is empty on the \
                           last page. Earlier pages can have fewer than `limit` items.";
        let items: SchemaRef = ArrayBuilder::new().items(schema_ref::<T>()).into();
        let page = ObjectBuilder::new().property("next", String::schema()).property("items", items);
        page.required("next").required("items").description(Some(description)).into()
    }
}

impl<T: ToSchema> ToSchema for Paged<T> {
    fn name() -> Cow<'static, str> {
        format!("{}Page", T::name()).into()
    }

    fn schemas(schemas: &mut Schemas) {
        collect_schemas::<T>(schemas);
    }
}

/// A JSON array. Unlike that of `Vec<T>`, its schema refers to the schema of `T` by name.
#[derive(Serialize, Deserialize)]
pub struct Array<T>(pub Vec<T>);

impl<T: ToSchema> PartialSchema for Array<T> {
    fn schema() -> SchemaRef {
        ArrayBuilder::new().items(schema_ref::<T>()).into()
    }
}

impl<T: ToSchema> ToSchema for Array<T> {
    fn name() -> Cow<'static, str> {
        format!("{}Array", T::name()).into()
    }

    fn schemas(schemas: &mut Schemas) {
        collect_schemas::<T>(schemas);
    }
}

/// A schema, or a reference to one.
pub type SchemaRef = RefOr<Schema>;

/// Schemas with their names.
pub type Schemas = Vec<(String, SchemaRef)>;

/// Returns a reference to the schema of `T`.
pub fn schema_ref<T: ToSchema>() -> SchemaRef {
    Ref::from_schema_name(T::name()).into()
}

/// Adds the schema of `T`, and all schemas that it refers to.
pub fn collect_schemas<T: ToSchema>(schemas: &mut Schemas) {
    schemas.push((T::name().into_owned(), T::schema()));
    T::schemas(schemas);
}

/// Returns `true` for the default value, which responses omit with `skip_serializing_if`.
pub fn is_zero<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
