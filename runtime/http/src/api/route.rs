//! Connects handlers to operations. A handler takes a [`Call`] of its operation, whose declaration provides the method,
//! the path, the description and the callers.

use super::Api;
use super::audit::{self, Audit};
use super::call::{Call, UnparsedCall};
use super::response::{HttpError, Json};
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
use wukong_types::operation::{self, Declaration, Operation};
use wukong_types::response::Untyped;

/// Lists the routes of a module: `routes! { "Tag": handler, handler.option(..) }`. The tag names their section in the
/// documentation. The options are methods of [`Route`].
macro_rules! routes {
    ($tag:literal: $($handler:ident $(.$option:ident($($argument:expr)?))*),+ $(,)?) => {
        vec![$(Route::new($tag, stringify!($handler), $handler) $(.$option($($argument)?))*),+]
    };
}
pub(super) use routes;

/// Information about a user's token that the client API passes to a handler as an extension.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TokenData {
    /// The [`LoginScope`](super::client::LoginScope).
    LoginScope,
    /// The [`ProfileClaims`](super::client::ProfileClaims), if profiles come from JWTs.
    ProfileClaims,
}

/// An operation with its handler.
pub(super) struct Route {
    pub operation: &'static Declaration,
    /// The name of the handler, which is the `operationId` in the OpenAPI document.
    pub name: &'static str,
    /// The section of the documentation.
    pub tag: &'static str,
    /// `None` if the handler needs only the user's uid.
    pub token_data: Option<TokenData>,
    /// Whether the handler rejects the channels that are closed to users, so that the client API need not.
    pub checks_channel: bool,
    /// The permissions that a console account needs. Empty if the console does not forward the route.
    permissions: &'static [Permission],
    /// `None` if the calls of the route are not in the audit log.
    audit: Option<Audit>,
    /// `None` if a route with a wildcard serves the path.
    handler: Option<MethodRouter<Arc<Api>>>,
}

impl Route {
    /// Creates the route of the operation that `handler` takes. `name` is the name of the handler.
    pub fn new<H, T: 'static, A>(tag: &'static str, name: &'static str, handler: H) -> Self
    where
        H: Handler<T, Arc<Api>, Future = BoxFuture<'static, Response>> + OperationHandler<A>,
    {
        let handler = BoxedHandler(Arc::new(move |request, api| handler.clone().call(request, api)));
        Self::with_boxed_handler(H::OPERATION, tag, name, handler)
    }

    fn with_boxed_handler(
        operation: &'static Declaration,
        tag: &'static str,
        name: &'static str,
        handler: BoxedHandler,
    ) -> Self {
        let handler = Some(match operation.method {
            operation::Method::Get => get(handler),
            operation::Method::Post => post(handler),
            operation::Method::Any => any(handler),
        });
        Self { operation, name, tag, token_data: None, checks_channel: false, permissions: &[], audit: None, handler }
    }

    /// Makes the client API pass `data` to the handler.
    pub fn needs(self, data: TokenData) -> Self {
        Self { token_data: Some(data), ..self }
    }

    /// Declares that the handler itself rejects the channels that are closed to users.
    pub fn checking_channel(self) -> Self {
        Self { checks_channel: true, ..self }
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

    /// Adds the handler to `router`. A parameter named `path` matches all remaining segments.
    pub fn add_to(self, router: Router<Arc<Api>>) -> Router<Arc<Api>> {
        let path = self.operation.path.replace("{path}", "{*path}");
        self.handler.into_iter().fold(router, |router, handler| router.route(&path, handler))
    }
}

/// Returns the method under which `operation` is documented.
pub(super) const fn http_method(operation: &Declaration) -> Method {
    match operation.method {
        operation::Method::Post => Method::POST,
        operation::Method::Get | operation::Method::Any => Method::GET,
    }
}

/// A handler with an erased type. axum's routing code is then compiled once instead of once per route.
#[derive(Clone)]
struct BoxedHandler(Arc<dyn Fn(Request, Arc<Api>) -> BoxFuture<'static, Response> + Send + Sync>);

impl Handler<(), Arc<Api>> for BoxedHandler {
    type Future = BoxFuture<'static, Response>;

    fn call(self, request: Request, api: Arc<Api>) -> Self::Future {
        self.0(request, api)
    }
}

/// A function with the arguments `A`, of which the last is a call of an operation. It returns the declared response.
pub(super) trait OperationHandler<A> {
    const OPERATION: &'static Declaration;
}

macro_rules! impl_operation_handler {
    ($(($($argument:ident),*))*) => {$(
        impl<H, F, $($argument,)* C: CallArgument> OperationHandler<($($argument,)* C,)> for H
        where
            H: FnOnce($($argument,)* C) -> F,
            F: Future<Output: ResponseOf<<C::Operation as Operation>::Response>>,
        {
            const OPERATION: &'static Declaration = C::Operation::DECLARATION;
        }
    )*};
}
impl_operation_handler! { () (A1) (A1, A2) (A1, A2, A3) }

/// The argument of a handler that names its operation.
pub(super) trait CallArgument {
    type Operation: Operation;
}

impl<O: Operation> CallArgument for Call<O> {
    type Operation = O;
}

/// With this argument, a handler can make other checks before it rejects an invalid request.
impl<O: Operation> CallArgument for Result<Call<O>, HttpError> {
    type Operation = O;
}

impl<O: Operation> CallArgument for UnparsedCall<O> {
    type Operation = O;
}

/// The result of a handler whose operation declares the response `T`.
pub(super) trait ResponseOf<T> {}

impl<T> ResponseOf<T> for Json<T> {}
impl ResponseOf<Untyped> for Response {}
impl<T, R: ResponseOf<T>, E> ResponseOf<T> for Result<R, E> {}

/// The operations that the console forwards, each with the permissions that it requires.
pub(crate) struct ConsoleRoutes(Vec<(&'static Declaration, &'static [Permission])>);

impl ConsoleRoutes {
    /// Collects the routes of `api` that have a permission.
    pub fn new(api: &Api) -> Self {
        let routes = super::routes::all(api).into_iter().filter(|route| !route.permissions.is_empty());
        Self(routes.map(|route| (route.operation, route.permissions)).collect())
    }

    /// Returns the permissions that a request requires, or `None` if the console does not forward it.
    pub fn required_for(&self, method: &Method, path: &str) -> Option<&'static [Permission]> {
        let route =
            self.0.iter().find(|(operation, _)| http_method(operation) == method && operation.matches_path(path));
        route.map(|(_, permissions)| *permissions)
    }
}
