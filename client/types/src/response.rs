//! The forms of an operation's responses.

use crate::schema::TypeSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The JSON body of a response with status 200.
pub trait ResponseBody: Serialize + DeserializeOwned {
    /// The schema of each form that the body can have.
    const FORMS: &'static [TypeSchema];
}

impl<T: Serialize + DeserializeOwned + ToSchema> ResponseBody for T {
    const FORMS: &'static [TypeSchema] = &[TypeSchema::of::<T>()];
}

/// A body that has one of two forms.
#[derive(Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Either<A, B> {
    /// The usual form.
    Left(A),
    /// The other form.
    Right(B),
}

impl<A: ResponseBody + ToSchema, B: ResponseBody + ToSchema> ResponseBody for Either<A, B> {
    const FORMS: &'static [TypeSchema] = &[TypeSchema::of::<A>(), TypeSchema::of::<B>()];
}

/// The response type of an operation that has only [`OtherResponse`]s and errors.
#[derive(Serialize, Deserialize)]
pub enum Untyped {}

impl ResponseBody for Untyped {
    const FORMS: &'static [TypeSchema] = &[];
}

/// A response that has another status than 200, or whose body is not the JSON of a declared type.
pub struct OtherResponse {
    /// The HTTP status. `None` stands for every status.
    pub status: Option<u16>,
    /// The description in the OpenAPI document. `None` stands for the reason phrase of the status.
    pub description: Option<&'static str>,
    /// `None` if the response has no body.
    pub media_type: Option<&'static str>,
    /// `None` if the media type describes the body.
    pub schema: Option<TypeSchema>,
}

impl OtherResponse {
    /// Describes a response whose body has `media_type`.
    pub const fn bytes(status: u16, media_type: &'static str) -> Self {
        Self { status: Some(status), description: None, media_type: Some(media_type), schema: None }
    }

    /// Describes a response whose body is the JSON of a `T`.
    pub const fn json<T: ToSchema>(status: u16) -> Self {
        Self { schema: Some(TypeSchema::of::<T>()), ..Self::bytes(status, "application/json") }
    }
}
