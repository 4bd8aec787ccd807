//! Routes that manage plugins and forward HTTP requests to them (http-api 13).
//!
//! `plugin_no` is upstream's name for the id of a plugin. A *binding* makes a user a bot: the plugin receives the
//! messages that are sent to that user.

use super::cluster::remote_node;
use super::rpc::ApiRpc;
use super::{Api, Fields, HandlerResult, HttpError, Params, RouteTable, ok_response, response};
use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, StatusCode, Uri};
use axum::response::Response;
use bytes::Bytes;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use wukong_hooks::plugins::{Binding, CallError, HttpRequest, HttpResponse, PluginStatus, Plugins};
use wukong_util::time_format::rfc3339;

/// The `status` of a running plugin in the `/plugins` response (upstream's "normal").
const STATUS_RUNNING: u8 = 1;
/// The `status` of any other plugin (upstream's "offline").
const STATUS_NOT_CONNECTED: u8 = 3;
/// Headers that control how a response is transferred. The server manages these itself, so they are removed from plugin
/// responses.
const HOP_BY_HOP_HEADERS: [&str; 6] =
    ["connection", "content-length", "keep-alive", "trailer", "transfer-encoding", "upgrade"];

pub(super) fn routes(table: RouteTable) -> RouteTable {
    table
        .get("/plugins", list)
        .any("/plugins/{*path}", forward_to_plugin)
        .post("/pluginconfig/{plugin}", configure)
        .get("/plugin/files", files)
        .get("/plugin/bind", bindings)
        .post("/plugin/bind", bind)
        .post("/plugin/unbind", unbind)
        .post("/plugin/uninstall", uninstall)
        .post("/user/update_plugin_no", bind)
}

fn not_found() -> HttpError {
    HttpError::with_status(StatusCode::NOT_FOUND.as_u16(), "plugin not found")
}

pub(super) fn plugins(api: &Api) -> Result<&Arc<Plugins>, HttpError> {
    api.plugins.as_ref().ok_or_else(not_found)
}

/// Handles `GET /plugins`: lists the plugins of a node.
async fn list(State(api): State<Arc<Api>>, uri: Uri) -> HandlerResult {
    let params = Params::from_uri(&uri);
    Ok(response::raw(&match remote_node(&api, params.number("node_id"))? {
        Some((cluster, node)) => cluster.call(node, &ApiRpc::Plugins(params.text("type").to_owned())).await?,
        None => local_plugins(&api, params.text("type")),
    }))
}

/// Handles `GET /plugin/files`: lists the plugin files of a node.
async fn files(State(api): State<Arc<Api>>, uri: Uri) -> HandlerResult {
    Ok(response::raw(&match remote_node(&api, Params::from_uri(&uri).number("node_id"))? {
        Some((cluster, node)) => cluster.call(node, &ApiRpc::PluginFiles).await?,
        None => api.plugins.as_ref().map(|plugins| plugins.files()).unwrap_or_default(),
    }))
}

/// Lists this node's plugins. If `kind` is `"ai"`, includes only the plugins that can serve bots, which means that they
/// implement the `Receive` hook.
pub(super) fn local_plugins(api: &Api, kind: &str) -> Vec<Value> {
    let all = api.plugins.iter().flat_map(|plugins| plugins.list());
    let matching = all.filter(|status| kind != "ai" || status.plugin.info.has_method("Receive"));
    matching.map(|status| plugin_json(api.node_id, &status)).collect()
}

fn plugin_json(node_id: u64, PluginStatus { plugin, running, last_error }: &PluginStatus) -> Value {
    let info = &plugin.info;
    let mut result = json!({
        "node_id": node_id,
        "no": info.no,
        "name": plugin.file.as_ref().unwrap_or(&info.name),
        "config_template": info.config_template,
        "config": plugin.masked_config(),
        "created_at": rfc3339(plugin.created_ms),
        "updated_at": rfc3339(plugin.updated_ms),
        "status": if *running { STATUS_RUNNING } else { STATUS_NOT_CONNECTED },
        "version": info.version,
        "methods": info.methods,
        "priority": info.priority,
        "is_ai": u8::from(info.has_method("Receive")),
        "last_error": last_error,
    });
    if let Value::Object(fields) = &mut result {
        // Like upstream, omit fields that are empty or 0.
        let zero_values = [Value::Null, json!(0), json!(""), json!([]), json!({})];
        fields.retain(|_, value| !zero_values.contains(value));
    }
    result
}

/// Handles `/plugins/:plugin/*path` for all methods: forwards the request to the plugin and returns its response.
async fn forward_to_plugin(
    State(api): State<Arc<Api>>,
    Path(path): Path<String>,
    parts: Parts,
    body: Bytes,
) -> HandlerResult {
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
        query: first_values(Params::from_uri(&parts.uri).into_pairs()),
        body,
    };
    // A request for the search route reaches this handler only if built-in search is disabled. If no plugin serves the
    // route either, the error explains how to enable search.
    let not_found_error = || match parts.uri.path() {
        wukong_hooks::search::ROUTE => HttpError { msg: super::search::DISABLED_MESSAGE.to_owned(), ..not_found() },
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
        Err(CallError::Failed(reason)) => reason,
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
    let mut response = Response::new(Body::from(plugin_response.body));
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

/// Handles `POST /pluginconfig/:plugin`: updates a plugin's configuration.
async fn configure(State(api): State<Arc<Api>>, Path(plugin_no): Path<String>, body: Bytes) -> HandlerResult {
    let fields = Fields::parse(&body)?;
    match fields.u64("node_id")? {
        0 => return Err(HttpError::new(format!("node_id is required; this is node {}", api.node_id))),
        // `node_id` is only validated. The configuration applies to all nodes.
        node_id => remote_node(&api, node_id)?,
    };
    plugins(&api)?.configure(plugin_no, &fields.json("config")).await.map(ok_response).map_err(HttpError::new)
}

/// Handles `GET /plugin/bind`: lists the bindings of users to plugins, optionally filtered by `plugin_no` and `uid`.
async fn bindings(State(api): State<Arc<Api>>, uri: Uri) -> HandlerResult {
    let params = Params::from_uri(&uri);
    // `node_id` is only validated. All nodes share the same bindings.
    remote_node(&api, params.number("node_id"))?;
    let matches = |name, value: &str| params.text(name).is_empty() || params.text(name) == value;
    let all = api.plugins.iter().flat_map(|plugins| plugins.bindings());
    let binding_json = |Binding { plugin_no, uid, since_ms }| {
        let since_ns = since_ms.saturating_mul(1_000_000);
        json!({
            "plugin_no": plugin_no, "uid": uid, "created_at": since_ns, "updated_at": since_ns,
            "created_at_str": since_ns.to_string(), "updated_at_str": since_ns.to_string(),
        })
    };
    Ok(response::raw(
        &all.filter(|b| matches("plugin_no", &b.plugin_no) && matches("uid", &b.uid))
            .map(binding_json)
            .collect::<Vec<_>>(),
    ))
}

fn parse_binding(body: &[u8]) -> Result<(String, String), HttpError> {
    let fields = Fields::parse(body)?;
    Ok((fields.required("plugin_no")?, fields.required("uid")?))
}

/// Handles `POST /plugin/bind` and `POST /user/update_plugin_no`: binds a user to a plugin.
async fn bind(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    let (plugin_no, uid) = parse_binding(&body)?;
    plugins(&api)?.bind(plugin_no, uid).await.map(ok_response).map_err(HttpError::new)
}

/// Handles `POST /plugin/unbind`: removes the binding of a user to a plugin.
async fn unbind(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    let (plugin_no, uid) = parse_binding(&body)?;
    plugins(&api)?.unbind(plugin_no, uid).await.map(ok_response).map_err(HttpError::new)
}

/// Handles `POST /plugin/uninstall`: uninstalls a plugin from a node.
async fn uninstall(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    let fields = Fields::parse(&body)?;
    let plugin_no = fields.required("plugin_no")?;
    if let Some((cluster, node)) = remote_node(&api, fields.u64("node_id")?)? {
        return cluster.call::<()>(node, &ApiRpc::Uninstall(plugin_no)).await.map(ok_response).map_err(HttpError::from);
    }
    plugins(&api)?.uninstall(plugin_no).await.map(ok_response).map_err(HttpError::new)
}
