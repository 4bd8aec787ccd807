//! The declaration of an operation: its path, its types, who may call it, and what it costs a user.
//!
//! Each feature declares its operations with `operations!`, and [`crate::op`] lists them all. Both routers, both
//! OpenAPI documents and the Rust client follow from these declarations.

mod syntax;

pub(crate) use syntax::operations;

use crate::input::to_json;
use crate::response::{OtherResponse, ResponseBody};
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
    /// The fields that every caller may set. If users may call the operation, they never name the acting user.
    type Request: Serialize + DeserializeOwned + ToSchema + Send;
    /// The fields that only the backend may set. For a user, the server derives them from the token.
    type Subject: Subject;
    /// The query parameters of an operation that also has a body.
    type Query: DeserializeOwned + ToSchema;
    /// The body of a response with status 200.
    type Response: ResponseBody;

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

/// Code that handles the types of all operations, through [`crate::op::visit_all`].
pub trait OperationVisitor {
    fn visit<O: Operation>(&mut self);
}

/// An [`Operation`] as a value, for code that handles all operations alike.
pub struct Declaration {
    /// The name of the operation's type.
    pub name: &'static str,
    /// The lines of the doc comment. The first paragraph is the summary.
    pub description: &'static [&'static str],
    pub method: Method,
    /// The path. It may have one parameter, whose name is in braces.
    pub path: &'static str,
    /// The type of the path's parameter. `None` if the path has none.
    pub path_parameter: Option<TypeSchema>,
    pub access: Access,
    pub format: RequestFormat,
    pub request: TypeSchema,
    pub subject: TypeSchema,
    /// The query parameters of an operation that also has a body.
    pub query: TypeSchema,
    /// The forms of [`Operation::Response`].
    pub responses: &'static [TypeSchema],
    /// The responses that are neither in `responses` nor the common error.
    pub other_responses: &'static [OtherResponse],
    /// The lines that describe the subject's `uid` or `login_uid`. Empty if the subject's own description applies.
    pub user_description: &'static [&'static str],
    /// The integer fields of the request in which the server reduces a user's value to a maximum.
    pub maxima: &'static [(&'static str, u64)],
    /// The fields of the subject and of the request, as a JSON body or as a query string, which may also name the
    /// path's parameter. It may be empty.
    pub example: &'static str,
}

impl Declaration {
    /// Returns `true` if the operation serves `path`. Any text matches a parameter and what follows it.
    pub fn matches_path(&self, path: &str) -> bool {
        self.path.split_once('{').map_or(path == self.path, |(prefix, _)| path.starts_with(prefix))
    }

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
        let name = self.request.name();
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
    /// Every method. The OpenAPI document shows it as `GET`.
    Any,
}

/// The place of a request's fields, and the rule for other fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestFormat {
    /// The query string. The body is not read. This is the default, except for `POST`.
    Query,
    /// A JSON body, which is the default for `POST`. Unknown fields are ignored, but a request for a dry run is
    /// rejected. An operation that supports `dry_run` needs `StrictJson`.
    Json,
    /// A JSON body without unknown or `null` fields, for a change that cannot be undone. An empty body is an empty
    /// object.
    StrictJson,
    /// The request has no fields. Any body is accepted, unless it asks for a dry run.
    NoFields,
    /// The request has no fields, and the server does not parse its body.
    Unparsed,
}

impl RequestFormat {
    /// Returns the format of an operation whose declaration names none.
    pub const fn default_for(method: Method) -> Self {
        match method {
            Method::Post => Self::Json,
            Method::Get | Method::Any => Self::Query,
        }
    }
}

/// The callers of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Only the backend.
    BackendOnly,
    /// Any caller who reaches the HTTP API. It needs no token.
    Public,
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
        matches!(self, Self::BackendOnly | Self::Public | Self::Users(_) | Self::UsersWith(..))
    }

    /// Returns the cost for a user, or `None` if a user's token gives no access to the operation.
    pub const fn user_cost(self) -> Option<Cost> {
        match self {
            Self::Users(cost) | Self::UsersWith(_, cost) | Self::UsersOnly(cost) => Some(cost),
            Self::BackendOnly | Self::Public | Self::LinkHolders => None,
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
    /// Reporting messages and users.
    Reports,
    /// Listing and ending one's own devices, and exporting one's own data.
    Account,
}

impl ClientFeature {
    /// All features.
    pub const ALL: [Self; 7] =
        [Self::Profiles, Self::Groups, Self::Blocking, Self::Online, Self::Pins, Self::Reports, Self::Account];

    /// Returns the name in the setting `clientApi.features`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Profiles => "profiles",
            Self::Groups => "groups",
            Self::Blocking => "blocking",
            Self::Online => "online",
            Self::Pins => "pins",
            Self::Reports => "reports",
            Self::Account => "account",
        }
    }
}

/// Joins the lines of a doc comment in a [`Declaration`].
pub fn doc_text(lines: &[&str]) -> String {
    Vec::from_iter(lines.iter().map(|line| line.trim())).join("\n")
}
