//! The declaration of an operation: its path, its types, who may call it, and what it costs a user.
//!
//! Each feature declares its operations with `operations!`, and [`crate::op`] lists them all. Both routers, both
//! OpenAPI documents and the Rust client follow from these declarations.

use crate::input::to_json;
use crate::schema::{Components, TypeSchema, Usage};
use crate::subject::{Subject, USER_FIELDS};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use utoipa::ToSchema;
use utoipa::openapi::Ref;

/// The largest `limit` or `page_size` that a user gets.
pub const PAGE_SIZE_MAX: u64 = 200;
/// The [`Declaration::maxima`] of an operation that returns a page of `limit` items.
pub(crate) const PAGED: &[(&str, u64)] = &[("limit", PAGE_SIZE_MAX)];

/// An operation of the HTTP API, of the client API, or of both.
pub trait Operation: 'static {
    /// The fields that every caller may set. They never name the acting user.
    type Request: Serialize + DeserializeOwned + ToSchema + Send;
    /// The fields that only the backend may set. For a user, the server derives them from the token.
    type Subject: Subject;
    /// The body of a successful response.
    type Response: Serialize + DeserializeOwned + ToSchema;

    const DECLARATION: &'static Declaration;
    const PATH: &'static str = Self::DECLARATION.path;

    /// Returns the body that the backend sends: one object with the fields of `subject` and of `request`.
    fn backend_body(subject: &Self::Subject, request: &Self::Request) -> Value {
        let mut body = to_json(request);
        if let Value::Object(fields) = &mut body
            && let Value::Object(subject) = to_json(subject)
        {
            fields.extend(subject);
        }
        body
    }
}

/// An [`Operation`] as a value, for code that handles all operations alike.
pub struct Declaration {
    /// The name of the operation's type.
    pub name: &'static str,
    /// The lines of the doc comment. The first paragraph is the summary.
    pub description: &'static [&'static str],
    pub method: Method,
    pub path: &'static str,
    pub access: Access,
    pub request: TypeSchema,
    pub subject: TypeSchema,
    pub response: TypeSchema,
    /// The lines that describe the subject's `uid` or `login_uid`. Empty if the subject's own description applies.
    pub user_description: &'static [&'static str],
    /// The integer fields of the request in which the server reduces a user's value to a maximum.
    pub maxima: &'static [(&'static str, u64)],
    /// A JSON body with the fields of the subject and of the request. Empty if the operation has no body.
    pub example: &'static str,
}

impl Declaration {
    /// Returns the schema of the body that the backend sends, which has the fields of the subject and of the request.
    pub fn backend_schema(&self, components: &mut Components) -> Value {
        let subject = components.expand(self.subject, Usage::Request);
        let Some(subject_fields) = subject["properties"].as_object() else {
            return components.schema_of(self.request, Usage::Request);
        };
        let mut schema = components.expand(self.request, Usage::Request);
        for (name, field) in subject_fields {
            schema["properties"][name] = field.clone();
            if USER_FIELDS.contains(&name.as_str()) && !self.user_description.is_empty() {
                schema["properties"][name]["description"] = doc_text(self.user_description).into();
            }
        }
        let required = [&subject, &schema].into_iter().filter_map(|object| object["required"].as_array()).flatten();
        let required = Vec::from_iter(required.cloned());
        if !required.is_empty() {
            schema["required"] = required.into();
        }
        self.name_request(components, schema)
    }

    /// Returns the schema of the body that a user sends.
    pub fn user_schema(&self, components: &mut Components) -> Value {
        let mut schema = components.expand(self.request, Usage::Request);
        for &(name, max) in self.maxima {
            let field = &mut schema["properties"][name];
            let meaning = field["description"].as_str().unwrap_or_default();
            field["description"] = format!("{meaning} The client API allows at most {max}.").into();
            field["minimum"] = 0.into();
            field["maximum"] = max.into();
        }
        self.name_request(components, schema)
    }

    /// Makes `schema` the component with the name of the operation's request, and returns a reference to it.
    fn name_request(&self, components: &mut Components, schema: Value) -> Value {
        let name = (self.request.name)();
        let component = &mut components.named[&*name];
        debug_assert!(component.is_null() || *component == schema, "{} needs its own request type", self.name);
        *component = schema;
        json!(Ref::from_schema_name(name))
    }
}

/// An HTTP method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    Get,
    Post,
}

/// The callers of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Only the backend.
    BackendOnly,
    /// The backend and all users.
    Users(Cost),
    /// The backend, and all users if the operator has enabled the feature.
    UsersWith(ClientFeature, Cost),
    /// All users, but not the backend.
    UsersOnly(Cost),
    /// Any caller of the client API who knows the path. It needs no token, and is limited per address.
    LinkHolders,
}

impl Access {
    /// Returns `true` if the HTTP API serves the operation.
    pub const fn allows_backend(self) -> bool {
        matches!(self, Self::BackendOnly | Self::Users(_) | Self::UsersWith(..))
    }

    /// Returns the cost for a user, or `None` if a user's token gives no access to the operation.
    pub const fn user_cost(self) -> Option<Cost> {
        match self {
            Self::Users(cost) | Self::UsersWith(_, cost) | Self::UsersOnly(cost) => Some(cost),
            Self::BackendOnly | Self::LinkHolders => None,
        }
    }
}

/// The work for which a user is charged, in addition to the request itself and the sizes of both bodies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cost {
    /// No further work.
    Fixed,
    /// Work in the slot of each user or group that this list field of the request names.
    PerItem(&'static str),
    /// Work that grows with the number of the user's conversations. It is charged by its duration.
    Scan,
}

/// A set of operations that users may call only if the operator has enabled it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientFeature {
    /// Reading and changing profiles.
    Profiles,
    /// Creating, managing and listing groups.
    Groups,
    /// Managing one's own deny list.
    Blocking,
    /// Learning whether other users are connected.
    Online,
    /// Pinning messages, and reading the pins.
    Pins,
}

impl ClientFeature {
    /// All features.
    pub const ALL: [Self; 5] = [Self::Profiles, Self::Groups, Self::Blocking, Self::Online, Self::Pins];

    /// Returns the name in the setting `clientApi.features`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Profiles => "profiles",
            Self::Groups => "groups",
            Self::Blocking => "blocking",
            Self::Online => "online",
            Self::Pins => "pins",
        }
    }
}

/// Declares the operations of a feature. Each entry defines a type in [`crate::op`] that implements [`Operation`].
///
/// The doc comments of an entry and of its `subject` are the [`Declaration::description`] and the
/// [`Declaration::user_description`]. `access` may name the variants of [`Access`], [`Cost`] and [`ClientFeature`].
macro_rules! operations {
    ($(
        $(#[doc = $description:literal])+
        $name:ident: $method:ident $path:tt ($request:ty) -> $response:ty {
            access: $access:expr,
            $(#[doc = $user_description:literal])*
            subject: $subject:ty,
            $(maxima: $maxima:expr,)?
            example: $example:expr,
        }
    )+) => {
        pub(crate) const DECLARATIONS: &[&$crate::operation::Declaration] =
            &[$(<op::$name as $crate::operation::Operation>::DECLARATION),+];

        pub(crate) mod op {
            use super::*;
            #[allow(unused_imports, reason = "a feature uses only some of the variants")]
            use $crate::operation::{Access::*, ClientFeature::*, Cost::*};
            use $crate::operation::{Declaration, Method, Operation};
            use $crate::schema::TypeSchema;
            $(
                $(#[doc = $description])+
                pub struct $name;

                impl Operation for $name {
                    type Request = $request;
                    type Subject = $subject;
                    type Response = $response;

                    const DECLARATION: &'static Declaration = &Declaration {
                        name: stringify!($name),
                        description: &[$($description),+],
                        method: Method::$method,
                        path: $path,
                        access: $access,
                        request: TypeSchema::of::<$request>(),
                        subject: TypeSchema::of::<$subject>(),
                        response: TypeSchema::of::<$response>(),
                        user_description: &[$($user_description),*],
                        maxima: $crate::operation::operations!(@or_empty $($maxima)?),
                        example: $example,
                    };
                }
            )+
        }
    };
    (@or_empty) => { &[] };
    (@or_empty $list:expr) => { $list };
}
pub(crate) use operations;

/// Joins the lines of a doc comment in a [`Declaration`].
pub fn doc_text(lines: &[&str]) -> String {
    Vec::from_iter(lines.iter().map(|line| line.trim())).join("\n")
}
