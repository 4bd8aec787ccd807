//! Connects handlers to paths. A handler takes a [`Call`] of its operation, whose declaration provides the method, the
//! path, the description and the callers.
//!
//! A route that only the backend or an operator calls, and whose types no client shares, may instead have a
//! `#[utoipa::path]` attribute and a doc comment. The client API cannot serve such a route.

use super::Api;
use super::audit::{self, Audit};
use super::call::Call;
use super::openapi::{Describe, Operation};
use super::response::{Either, HttpError, Json};
use crate::auth::Permission;
use axum::Router;
use axum::extract::Request;
use axum::handler::Handler;
use axum::http::Method;
use axum::middleware::{Next, from_fn};
use axum::response::Response;
use axum::routing::{MethodRouter, any, get, post};
use futures_util::future::BoxFuture;
use serde_json::{Value, json};
use std::sync::Arc;
use utoipa::openapi::HttpMethod;
use wukong_types::operation::{self, Access, Declaration, doc_text};

/// Lists the routes of a module: `routes! { "Tag": operations { handler, handler.option(..) } other, other }`. The tag
/// names their section in the documentation. The options are methods of [`Route`]. The handlers after `operations` have
/// a `#[utoipa::path]` attribute.
macro_rules! routes {
    (
        $tag:literal: operations { $($declared:ident $(.$setter:ident($($value:expr)?))*),* $(,)? }
        $($handler:ident $(.$option:ident($($argument:expr)?))*),* $(,)?
    ) => {
        pastey::paste! {
            vec![
                $(Route::declared($tag, stringify!($declared), $declared) $(.$setter($($value)?))*,)*
                $(Route::from_attribute::<[<__path_ $handler>], _, _, _>($tag, $handler) $(.$option($($argument)?))*,)*
            ]
        }
    };
    ($tag:literal: $($handlers:tt)*) => { routes! { $tag: operations {} $($handlers)* } };
}
pub(super) use routes;

/// The definition of a route.
enum Definition {
    /// The operation, and the name of its handler.
    Declared(&'static Declaration, &'static str),
    /// Returns the information from the handler's attribute and doc comment.
    Attribute(fn() -> utoipa::openapi::path::Operation),
}

/// Information about a user's token that the client API passes to a handler as an extension.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TokenData {
    /// The [`LoginScope`](super::client::LoginScope).
    LoginScope,
    /// The [`ProfileClaims`](super::client::ProfileClaims), if profiles come from JWTs.
    ProfileClaims,
}

/// One method and path of the API.
pub(super) struct Route {
    /// `GET` or `POST`.
    pub method: Method,
    /// The path as the documentation shows it, with parameters in braces.
    pub path: String,
    /// The section of the documentation.
    pub tag: &'static str,
    /// An example of the JSON body, or of the query string of a `GET` route. Empty if the route has none.
    pub example: &'static str,
    definition: Definition,
    /// `None` if the handler needs only the user's uid.
    pub token_data: Option<TokenData>,
    /// Adds the types from the handler's signature to the operation.
    pub describe: fn(&mut Operation),
    /// The permissions that a console account needs. Empty if the console does not forward the route.
    permissions: &'static [Permission],
    /// `None` if the calls of the route are not in the audit log.
    audit: Option<Audit>,
    /// `None` if a route with a wildcard serves the path.
    handler: Option<MethodRouter<Arc<Api>>>,
}

impl Route {
    /// Creates the route of the operation that `handler` takes. `name` is the name of the handler.
    pub fn declared<H, T: 'static, A: HasCall>(tag: &'static str, name: &'static str, handler: H) -> Self
    where
        H: Handler<T, Arc<Api>, Future = BoxFuture<'static, Response>> + Signature<A>,
        H::Returned: ResponseOf<<A::Operation as operation::Operation>::Response>,
    {
        let declaration = <A::Operation as operation::Operation>::DECLARATION;
        assert_eq!(declaration.method, operation::Method::Post, "a `Call` reads only a body");
        let definition = Definition::Declared(declaration, name);
        Self::new(tag, definition, &[HttpMethod::Post], declaration.path.to_owned(), handler)
            .example(declaration.example)
    }

    /// Creates the route of `handler`. `P` is the type that `#[utoipa::path]` generates for the handler.
    ///
    /// If the attribute names several methods, the route accepts all methods and is documented as `GET`.
    pub fn from_attribute<P: utoipa::Path, H, T: 'static, A>(tag: &'static str, handler: H) -> Self
    where
        H: Handler<T, Arc<Api>, Future = BoxFuture<'static, Response>> + Signature<A>,
    {
        Self::new(tag, Definition::Attribute(P::operation), &P::methods(), P::path(), handler)
    }

    fn new<H, T: 'static, A>(
        tag: &'static str,
        definition: Definition,
        methods: &[HttpMethod],
        path: String,
        handler: H,
    ) -> Self
    where
        H: Handler<T, Arc<Api>, Future = BoxFuture<'static, Response>> + Signature<A>,
    {
        let handler = BoxedHandler(Arc::new(move |request, api| handler.clone().call(request, api)));
        let (method, handler) = handler.into_method_router(methods);
        Self {
            method,
            path,
            tag,
            example: "",
            definition,
            token_data: None,
            describe: H::describe,
            permissions: &[],
            audit: None,
            handler: Some(handler),
        }
    }

    /// Returns the declaration of the route's operation, or `None` if the route has an attribute instead.
    pub const fn declaration(&self) -> Option<&'static Declaration> {
        match self.definition {
            Definition::Declared(declaration, _) => Some(declaration),
            Definition::Attribute(_) => None,
        }
    }

    /// Returns the callers of the route.
    pub fn access(&self) -> Access {
        self.declaration().map_or(Access::BackendOnly, |declaration| declaration.access)
    }

    /// Returns the OpenAPI description of the route, without the types in the handler's signature.
    pub fn description(&self) -> Value {
        match self.definition {
            Definition::Attribute(operation) => json!(operation()),
            Definition::Declared(declaration, name) => {
                let text = doc_text(declaration.description);
                let (summary, details) = text.split_once("\n\n").unwrap_or((text.as_str(), ""));
                let mut operation = json!({"operationId": name, "summary": summary.replace('\n', " ")});
                if !details.is_empty() {
                    operation["description"] = details.into();
                }
                operation
            }
        }
    }

    /// Makes the client API pass `data` to the handler.
    pub fn needs(self, data: TokenData) -> Self {
        Self { token_data: Some(data), ..self }
    }

    /// Sets the example: a JSON body, or the query string of a `GET` route. `tests/e2e/openapi.rs` runs it.
    pub fn example(self, example: &'static str) -> Self {
        Self { example, ..self }
    }

    /// Lets the console forward the route for accounts that have all of `permissions`. A route that needs a write
    /// permission is always in the audit log.
    pub fn console(self, permissions: &'static [Permission]) -> Self {
        let writes = permissions.iter().any(|permission| matches!(permission, Permission::Write(_)));
        Self { permissions, audit: self.audit.or(writes.then_some(Audit::Always)), ..self }
    }

    /// Puts the calls of the route into the audit log.
    pub fn audit(self, audit: Audit) -> Self {
        Self { audit: Some(audit), ..self }
    }

    /// Makes the handler write the audit log. The client API does not call this, because users could flood the log.
    pub fn with_audit_log(self, api: &Arc<Api>) -> Self {
        let (Some(audit), api) = (self.audit, api.clone()) else { return self };
        let layer = from_fn(move |request: Request, next: Next| audit::log_call(api.clone(), audit, request, next));
        Self { handler: self.handler.map(|handler| handler.route_layer(layer)), ..self }
    }

    /// Makes the route report every failure with a `code` and a specific HTTP status.
    pub fn coded_errors(self) -> Self {
        let layer = axum::middleware::map_response(|response: Response| {
            std::future::ready(super::error_codes::add_error_code(response))
        });
        Self { handler: self.handler.map(|handler| handler.route_layer(layer)), ..self }
    }

    /// Removes the handler unless `is_served`. The route stays documented, so a route with a wildcard must serve it.
    pub fn served_if(self, is_served: bool) -> Self {
        Self { handler: self.handler.filter(|_| is_served), ..self }
    }

    /// Returns the method and the path.
    pub fn endpoint(&self) -> (Method, String) {
        (self.method.clone(), self.path.clone())
    }

    /// Adds the handler to `router`. A parameter named `path` matches all remaining segments.
    pub fn add_to(self, router: Router<Arc<Api>>) -> Router<Arc<Api>> {
        let path = self.path.replace("{path}", "{*path}");
        self.handler.into_iter().fold(router, |router, handler| router.route(&path, handler))
    }
}

/// A handler with an erased type. axum's routing code is then compiled once instead of once per route.
#[derive(Clone)]
struct BoxedHandler(Arc<dyn Fn(Request, Arc<Api>) -> BoxFuture<'static, Response> + Send + Sync>);

impl BoxedHandler {
    /// Returns the documented method, and a router that accepts `methods`.
    fn into_method_router(self, methods: &[HttpMethod]) -> (Method, MethodRouter<Arc<Api>>) {
        match methods {
            [HttpMethod::Get] => (Method::GET, get(self)),
            [HttpMethod::Post] => (Method::POST, post(self)),
            _ => (Method::GET, any(self)),
        }
    }
}

impl Handler<(), Arc<Api>> for BoxedHandler {
    type Future = BoxFuture<'static, Response>;

    fn call(self, request: Request, api: Arc<Api>) -> Self::Future {
        self.0(request, api)
    }
}

/// A handler whose arguments `A` and result describe themselves.
pub(super) trait Signature<A> {
    /// The result of the handler.
    type Returned;

    /// Adds the request and response types to `operation`.
    fn describe(operation: &mut Operation);
}

macro_rules! impl_signature {
    ($(($($argument:ident),*))*) => {$(
        impl<H, F, $($argument: Describe),*> Signature<($($argument,)*)> for H
        where
            H: FnOnce($($argument),*) -> F,
            F: Future<Output: Describe>,
        {
            type Returned = F::Output;

            fn describe(operation: &mut Operation) {
                $($argument::describe(operation);)*
                <F::Output as Describe>::describe(operation);
            }
        }
    )*};
}
impl_signature! { () (A) (A, B) (A, B, C) (A, B, C, D) }

/// The arguments of a handler that end with the [`Call`] of an operation.
pub(super) trait HasCall {
    type Operation: operation::Operation;
}

impl<A, O: operation::Operation> HasCall for (A, Call<O>) {
    type Operation = O;
}

impl<A, O: operation::Operation> HasCall for (A, Result<Call<O>, HttpError>) {
    type Operation = O;
}

impl<A, B, O: operation::Operation> HasCall for (A, B, Call<O>) {
    type Operation = O;
}

/// The result of a handler whose operation declares the response `T`.
pub(super) trait ResponseOf<T> {}

impl<T> ResponseOf<T> for Result<Json<T>, HttpError> {}
impl<T, B> ResponseOf<T> for Result<Either<T, B>, HttpError> {}

/// The routes that the console forwards, each with the permissions that it requires.
pub(crate) struct ConsoleRoutes(Vec<(Method, String, &'static [Permission])>);

impl ConsoleRoutes {
    /// Collects the routes of `api` that have a permission.
    pub fn new(api: &Api) -> Self {
        let routes = super::routes::all(api).into_iter().filter(|route| !route.permissions.is_empty());
        Self(routes.map(|route| (route.method, route.path, route.permissions)).collect())
    }

    /// Returns the permissions that a request requires, or `None` if the console does not forward it.
    pub fn required_for(&self, method: &Method, path: &str) -> Option<&'static [Permission]> {
        let matches = |route: &str| route.split_once('{').map_or(path == route, |(prefix, _)| path.starts_with(prefix));
        self.0.iter().find(|route| route.0 == method && matches(&route.1)).map(|route| route.2)
    }
}
