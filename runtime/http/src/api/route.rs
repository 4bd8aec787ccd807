//! Declares routes. A handler's `#[utoipa::path]` attribute provides the method and the path, its doc comment provides
//! the description, and its signature provides the types of the request and the response.

use super::Api;
use super::audit::{self, Audit};
use super::openapi::{Describe, Operation};
use crate::auth::Permission;
use axum::Router;
use axum::extract::Request;
use axum::handler::Handler;
use axum::http::Method;
use axum::middleware::{Next, from_fn};
use axum::response::Response;
use axum::routing::{MethodRouter, any, get, post};
use futures_util::future::BoxFuture;
use std::sync::Arc;
use utoipa::openapi::HttpMethod;

/// Lists the routes of a module: `routes! { "Tag": handler, handler.option(..).option(..) }`. The tag names their
/// section in the documentation. The options are methods of [`Route`].
macro_rules! routes {
    ($tag:literal: $($handler:ident $(.$option:ident($($argument:expr)?))*),* $(,)?) => {
        pastey::paste! {
            vec![$(Route::new::<[<__path_ $handler>], _, _, _>($tag, $handler) $(.$option($($argument)?))*),*]
        }
    };
}
pub(super) use routes;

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
    /// Returns the information from the handler's attribute and doc comment.
    pub operation: fn() -> utoipa::openapi::path::Operation,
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
    /// Creates the route of `handler`. `P` is the type that `#[utoipa::path]` generates for the handler.
    ///
    /// If the attribute names several methods, the route accepts all methods and is documented as `GET`.
    pub fn new<P: utoipa::Path, H, T: 'static, A>(tag: &'static str, handler: H) -> Self
    where
        H: Handler<T, Arc<Api>, Future = BoxFuture<'static, Response>> + Signature<A>,
    {
        let handler = BoxedHandler(Arc::new(move |request, api| handler.clone().call(request, api)));
        let (method, handler) = handler.into_method_router(&P::methods());
        let (path, operation, describe, handler) = (P::path(), P::operation, H::describe, Some(handler));
        Self { method, path, tag, example: "", operation, describe, permissions: &[], audit: None, handler }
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
            fn describe(operation: &mut Operation) {
                $($argument::describe(operation);)*
                <F::Output as Describe>::describe(operation);
            }
        }
    )*};
}
impl_signature! { () (A) (A, B) (A, B, C) (A, B, C, D) }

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
