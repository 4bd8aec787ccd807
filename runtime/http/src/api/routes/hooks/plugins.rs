//! Routes that manage plugins and forward HTTP requests to them (http-api 13).
//!
//! `plugin_no` is upstream's name for the id of a plugin. A *binding* makes a user a bot: the plugin receives the
//! messages that are sent to that user.

use crate::api::call::UnparsedCall;
use crate::api::response;
use crate::api::routes::cluster::remote_node;
use crate::api::routes::prelude::*;
use crate::api::routes::rpc::ApiRpc;
use crate::auth::Resource;
use axum::extract::Path;
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, StatusCode};
use axum::response::Response;
use std::collections::BTreeMap;
use std::sync::Arc;
use wukong_hooks::plugins::{Binding, CallError, HttpRequest, HttpResponse, PluginStatus, Plugins};
use wukong_types::hooks::plugins::{BindRequest, Plugin, PluginBinding, PluginFile};
use wukong_util::time_format::rfc3339;

/// The `status` of a running plugin whose installation is not confirmed (upstream's "initial").
const STATUS_UNCONFIRMED: u8 = 0;
/// The `status` of a running plugin in the `/plugins` response (upstream's "normal").
const STATUS_RUNNING: u8 = 1;
/// The `status` of any other plugin (upstream's "offline").
const STATUS_NOT_CONNECTED: u8 = 3;
/// Headers that control how a response is transferred. The server manages these itself, so they are removed from plugin
/// responses.
const HOP_BY_HOP_HEADERS: [&str; 6] =
    ["connection", "content-length", "keep-alive", "trailer", "transfer-encoding", "upgrade"];

pub fn routes() -> Vec<Route> {
    routes! { "Plugins":
        list_plugins.console(&[Read(Resource::Plugins)]),
        list_plugin_files.console(&[Read(Resource::Plugins)]),
        configure_plugin.audit(Audit::Confidential).console(&[Write(Resource::Plugins)]),
        // The console must not forward this route. A page from a plugin would run with the console's origin and could
        // act as the signed-in user.
        call_plugin,
        list_plugin_bindings,
        bind_plugin,
        update_plugin_no,
        unbind_plugin,
        uninstall_plugin.audit(Audit::Always),
    }
}

fn not_found() -> HttpError {
    HttpError::with_status(StatusCode::NOT_FOUND.as_u16(), "plugin not found")
}

pub fn plugins(api: &Api) -> Result<&Arc<Plugins>, HttpError> {
    api.plugins.as_ref().ok_or_else(not_found)
}

async fn list_plugins(api: ApiState, Call { body: query, .. }: Call<op::ListPlugins>) -> HandlerResult<Array<Plugin>> {
    Ok(Json::new(&Array(match remote_node(&api, query.node_id)? {
        Some((cluster, node)) => cluster.call(node, &ApiRpc::Plugins(query.r#type)).await?,
        None => local_plugins(&api, &query.r#type),
    })))
}

async fn list_plugin_files(
    api: ApiState,
    Call { body: query, .. }: Call<op::ListPluginFiles>,
) -> HandlerResult<Array<PluginFile>> {
    Ok(Json::new(&Array(match remote_node(&api, query.node_id)? {
        Some((cluster, node)) => cluster.call(node, &ApiRpc::PluginFiles).await?,
        None => api.plugins.as_ref().map(|plugins| plugins.files()).unwrap_or_default(),
    })))
}

/// Lists this node's plugins. If `kind` is `"ai"`, includes only the plugins that can serve bots, which means that they
/// implement the `Receive` hook.
pub fn local_plugins(api: &Api, kind: &str) -> Vec<Plugin> {
    let all = api.plugins.iter().flat_map(|plugins| plugins.list());
    let matching = all.filter(|status| kind != "ai" || status.plugin.info.has_method("Receive"));
    matching.map(|status| describe_plugin(api.node_id, status)).collect()
}

fn describe_plugin(node_id: u64, PluginStatus { plugin, running, is_confirmed, last_error }: PluginStatus) -> Plugin {
    let config = plugin.masked_config();
    let info = plugin.info;
    Plugin {
        node_id,
        is_ai: info.has_method("Receive").into(),
        no: info.no,
        name: plugin.file.unwrap_or(info.name),
        config_template: info.config_template.map(Into::into),
        config,
        created_at: rfc3339(plugin.created_ms),
        updated_at: rfc3339(plugin.updated_ms),
        status: match (running, is_confirmed) {
            (true, true) => STATUS_RUNNING,
            (true, false) => STATUS_UNCONFIRMED,
            (false, _) => STATUS_NOT_CONNECTED,
        },
        version: info.version,
        methods: info.methods,
        priority: info.priority,
        last_error,
    }
}

async fn call_plugin(
    api: ApiState,
    Path(path): Path<String>,
    parts: Parts,
    UnparsedCall { body, .. }: UnparsedCall<op::CallPlugin>,
) -> Result<Response, HttpError> {
    if body.len() > Plugins::BODY_BYTES_MAX {
        let reason = format!("the body of a request to a plugin must be at most {} bytes", Plugins::BODY_BYTES_MAX);
        return Err(HttpError::with_code(StatusCode::PAYLOAD_TOO_LARGE, reason));
    }
    let (plugin_no, path) = path.split_once('/').unwrap_or((&path, ""));
    // The middleware has already removed the manager token from the headers.
    let headers = parts.headers.iter().filter(|(name, _)| name.as_str() != "host");
    let request = HttpRequest {
        method: parts.method.to_string(),
        path: format!("/{path}"),
        headers: first_values(headers.map(|(name, value)| {
            (canonical_header_name(name), String::from_utf8_lossy(value.as_bytes()).into_owned())
        })),
        query: query_params(&parts.uri),
        body,
    };
    // A request for the search route reaches this handler only if built-in search is disabled. If no plugin serves the
    // route either, the error explains how to enable search.
    let not_found_error = || match parts.uri.path() {
        wukong_search::ROUTE => {
            HttpError { msg: crate::api::routes::messages::search::DISABLED_MESSAGE.to_owned(), ..not_found() }
        }
        _ => not_found(),
    };
    let reason = match api
        .plugins
        .as_ref()
        .ok_or_else(not_found_error)?
        .route(plugin_no, &request)
        .await
        .map(convert_response)
    {
        Ok(Some(response)) => return Ok(response),
        Ok(None) => "the plugin returned an invalid HTTP status or header".to_owned(),
        Err(CallError::NotConnected) => return Err(not_found_error()),
        // This is upstream's error text for a timeout.
        Err(CallError::Timeout) => "context deadline exceeded".to_owned(),
        Err(error @ (CallError::Rejected { .. } | CallError::Failed(_))) => error.to_string(),
    };
    Ok(response::text(StatusCode::INTERNAL_SERVER_ERROR, reason))
}

/// Collects `pairs` into a map, keeping the first value of each name.
fn first_values(pairs: impl IntoIterator<Item = (String, String)>) -> BTreeMap<String, String> {
    let mut map = BTreeMap::new();
    for (name, value) in pairs {
        map.entry(name).or_insert(value);
    }
    map
}

/// Capitalizes each word of a header name, as in `Content-Type`. Plugins look up headers in this form.
fn canonical_header_name(name: &HeaderName) -> String {
    let previous_chars = std::iter::once('-').chain(name.as_str().chars());
    name.as_str()
        .chars()
        .zip(previous_chars)
        .map(|(c, previous)| if previous == '-' { c.to_ascii_uppercase() } else { c })
        .collect()
}

/// Converts a plugin's response to an HTTP response. Returns `None` if the status or a header is invalid, or if there
/// are too many headers.
fn convert_response(plugin_response: HttpResponse) -> Option<Response> {
    let mut response = Response::new(plugin_response.body.into());
    // Status 0 means that the plugin did not set one, so the response keeps the default of 200.
    if plugin_response.status != 0 {
        let status = StatusCode::from_u16(plugin_response.status.try_into().ok()?).ok();
        *response.status_mut() = status.filter(|status| !status.is_informational())?;
    }
    if plugin_response.headers.len() > Plugins::HEADERS_MAX {
        return None;
    }
    for (name, value) in plugin_response.headers {
        let name = HeaderName::try_from(name).ok()?;
        if !HOP_BY_HOP_HEADERS.contains(&name.as_str()) {
            response.headers_mut().insert(name, HeaderValue::try_from(value).ok()?);
        }
    }
    Some(response)
}

async fn configure_plugin(
    api: ApiState,
    Path(no): Path<String>,
    Call { body, .. }: Call<op::ConfigurePlugin>,
) -> HandlerResult {
    if body.node_id == 0 {
        return Err(HttpError::new(format!("node_id is required; this is node {}", api.node_id)));
    }
    remote_node(&api, body.node_id)?;
    plugins(&api)?.configure(no, &body.config.into_text()).await.map(|()| ok()).map_err(HttpError::new)
}

async fn list_plugin_bindings(
    api: ApiState,
    Call { body: query, .. }: Call<op::ListPluginBindings>,
) -> HandlerResult<Array<PluginBinding>> {
    remote_node(&api, query.node_id)?;
    let matches = |filter: &str, value: &str| filter.is_empty() || filter == value;
    let all = api.plugins.iter().flat_map(|plugins| plugins.bindings());
    let selected = all.filter(|b| matches(&query.plugin_no, &b.plugin_no) && matches(&query.uid, &b.uid));
    let bindings = selected.map(|Binding { plugin_no, uid, since_ms }| {
        let ns = since_ms.saturating_mul(1_000_000);
        let created_at_str = ns.to_string();
        let updated_at_str = ns.to_string();
        PluginBinding { plugin_no, uid, created_at: ns, updated_at: ns, created_at_str, updated_at_str }
    });
    Ok(Json::new(&Array(bindings.collect())))
}

async fn bind(api: &Api, BindRequest { plugin_no, uid }: BindRequest) -> HandlerResult {
    plugins(api)?.bind(plugin_no.0.to_string(), uid.0.to_string()).await.map(|()| ok()).map_err(HttpError::new)
}

async fn bind_plugin(api: ApiState, Call { body, .. }: Call<op::BindPlugin>) -> HandlerResult {
    bind(&api, body).await
}

async fn update_plugin_no(api: ApiState, Call { body, .. }: Call<op::UpdatePluginNo>) -> HandlerResult {
    bind(&api, body).await
}

async fn unbind_plugin(
    api: ApiState,
    Call { body: BindRequest { plugin_no, uid }, .. }: Call<op::UnbindPlugin>,
) -> HandlerResult {
    plugins(&api)?.unbind(plugin_no.0.to_string(), uid.0.to_string()).await.map(|()| ok()).map_err(HttpError::new)
}

async fn uninstall_plugin(api: ApiState, Call { body, .. }: Call<op::UninstallPlugin>) -> HandlerResult {
    let plugin_no = body.plugin_no.0.to_string();
    match remote_node(&api, body.node_id)? {
        Some((cluster, node)) => cluster.call(node, &ApiRpc::Uninstall(plugin_no)).await?,
        None => plugins(&api)?.uninstall(plugin_no).await.map_err(HttpError::new)?,
    }
    Ok(ok())
}
