//! Plugins (http-api 13).

use super::cluster::other;
use super::rpc::ApiRpc;
use super::{Answer, Api, Failed, Members, Params, Table, answer, ok};
use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, StatusCode, Uri};
use axum::response::Response;
use bytes::Bytes;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use wukong_hooks::plugins::{Binding, CallError, HttpRequest, HttpResponse, Listed, Plugins};
use wukong_util::clock_text::rfc3339;

const RUNNING: u8 = 1;
const NOT_CONNECTED: u8 = 3;
/// Headers that say how an answer travels, which is the server's business.
const OF_THE_CONNECTION: [&str; 6] =
    ["connection", "content-length", "keep-alive", "trailer", "transfer-encoding", "upgrade"];

pub(super) fn routes(table: Table) -> Table {
    table
        .get("/plugins", list)
        .any("/plugins/{*path}", route)
        .post("/pluginconfig/{plugin}", configure)
        .get("/plugin/files", files)
        .get("/plugin/bind", bindings)
        .post("/plugin/bind", bind)
        .post("/plugin/unbind", unbind)
        .post("/plugin/uninstall", uninstall)
        .post("/user/update_plugin_no", bind)
}

fn not_found() -> Failed {
    Failed::with_status(StatusCode::NOT_FOUND.as_u16(), "plugin not found")
}

pub(super) fn plugins(api: &Api) -> Result<&Arc<Plugins>, Failed> {
    api.plugins.as_ref().ok_or_else(not_found)
}

/// GET /plugins
async fn list(State(api): State<Arc<Api>>, uri: Uri) -> Answer {
    let p = Params::of(&uri);
    Ok(answer::raw(&match other(&api, p.number("node_id"))? {
        Some((cluster, node)) => cluster.ask(node, &ApiRpc::Plugins(p.text("type").to_owned())).await?,
        None => rows(&api, p.text("type")),
    }))
}

/// GET /plugin/files
async fn files(State(api): State<Arc<Api>>, uri: Uri) -> Answer {
    Ok(answer::raw(&match other(&api, Params::of(&uri).number("node_id"))? {
        Some((cluster, node)) => cluster.ask(node, &ApiRpc::PluginFiles).await?,
        None => api.plugins.as_ref().map(|plugins| plugins.files()).unwrap_or_default(),
    }))
}

/// Those of this node.
pub(super) fn rows(api: &Api, kind: &str) -> Vec<Value> {
    let all = api.plugins.iter().flat_map(|plugins| plugins.list());
    let wanted = all.filter(|listed| kind != "ai" || listed.plugin.info.has("Receive"));
    wanted.map(|listed| row(api.node_id, &listed)).collect()
}

fn row(node_id: u64, Listed { plugin, running, last_error }: &Listed) -> Value {
    let info = &plugin.info;
    let mut row = json!({
        "node_id": node_id,
        "no": info.no,
        "name": plugin.file.as_ref().unwrap_or(&info.name),
        "config_template": info.config_template,
        "config": plugin.shown_config(),
        "created_at": rfc3339(plugin.created_ms),
        "updated_at": rfc3339(plugin.updated_ms),
        "status": if *running { RUNNING } else { NOT_CONNECTED },
        "version": info.version,
        "methods": info.methods,
        "priority": info.priority,
        "is_ai": u8::from(info.has("Receive")),
        "last_error": last_error,
    });
    if let Value::Object(members) = &mut row {
        let empty = [Value::Null, json!(0), json!(""), json!([]), json!({})];
        members.retain(|_, value| !empty.contains(value));
    }
    row
}

/// ANY /plugins/:plugin/*path
async fn route(State(api): State<Arc<Api>>, Path(path): Path<String>, head: Parts, body: Bytes) -> Answer {
    if body.len() > Plugins::BODY_MAX {
        let why = format!("the body of a request to a plugin must be at most {} bytes", Plugins::BODY_MAX);
        return Err(Failed::with_code(StatusCode::PAYLOAD_TOO_LARGE, why));
    }
    let (no, path) = path.split_once('/').unwrap_or((&path, ""));
    let kept_back = |name: &HeaderName| name == "host" || (name == "token" && api.manager_token.is_some());
    let headers = head.headers.iter().filter(|(name, _)| !kept_back(name));
    let request = HttpRequest {
        method: head.method.to_string(),
        path: format!("/{path}"),
        headers: firsts(
            headers.map(|(name, value)| (canonical(name), String::from_utf8_lossy(value.as_bytes()).into_owned())),
        ),
        query: firsts(Params::of(&head.uri).into_pairs()),
        body,
    };
    let absent = || match head.uri.path() {
        wukong_hooks::search::ROUTE => Failed { msg: super::search::OFF.to_owned(), ..not_found() },
        _ => not_found(),
    };
    let why = match api.plugins.as_ref().ok_or_else(absent)?.route(no, &request).await.map(response) {
        Ok(Some(response)) => return Ok(response),
        Ok(None) => "the plugin answered with a status or a header that HTTP does not allow".to_owned(),
        Err(CallError::Gone) => return Err(absent()),
        Err(CallError::Timeout) => "context deadline exceeded".to_owned(),
        Err(CallError::Failed(why)) => why,
    };
    Ok(answer::text(StatusCode::INTERNAL_SERVER_ERROR, why))
}

/// The first value of each name.
fn firsts(pairs: impl IntoIterator<Item = (String, String)>) -> BTreeMap<String, String> {
    let mut map = BTreeMap::new();
    for (name, value) in pairs {
        map.entry(name).or_insert(value);
    }
    map
}

/// `Content-Type`, as plugins look it up.
fn canonical(name: &HeaderName) -> String {
    let before = std::iter::once('-').chain(name.as_str().chars());
    name.as_str()
        .chars()
        .zip(before)
        .map(|(c, before)| if before == '-' { c.to_ascii_uppercase() } else { c })
        .collect()
}

fn response(given: HttpResponse) -> Option<Response> {
    let mut response = Response::new(Body::from(given.body));
    if given.status != 0 {
        let status = StatusCode::from_u16(given.status.try_into().ok()?).ok();
        *response.status_mut() = status.filter(|status| !status.is_informational())?;
    }
    if given.headers.len() > Plugins::HEADERS_MAX {
        return None;
    }
    for (name, value) in given.headers {
        let name = HeaderName::try_from(name).ok()?;
        if !OF_THE_CONNECTION.contains(&name.as_str()) {
            response.headers_mut().insert(name, HeaderValue::try_from(value).ok()?);
        }
    }
    Some(response)
}

/// POST /pluginconfig/:plugin
async fn configure(State(api): State<Arc<Api>>, Path(no): Path<String>, body: Bytes) -> Answer {
    let m = Members::parse(&body)?;
    match m.u64("node_id")? {
        0 => return Err(Failed::new(format!("node_id is required; that of this node is {}", api.node_id))),
        // Whichever is named, it holds for all.
        node_id => other(&api, node_id)?,
    };
    plugins(&api)?.configure(no, &m.json("config")).await.map(ok).map_err(Failed::new)
}

/// GET /plugin/bind
async fn bindings(State(api): State<Arc<Api>>, uri: Uri) -> Answer {
    let p = Params::of(&uri);
    other(&api, p.number("node_id"))?;
    let matches = |name, value: &str| p.text(name).is_empty() || p.text(name) == value;
    let all = api.plugins.iter().flat_map(|plugins| plugins.bindings());
    let row = |Binding { no, uid, since_ms }| {
        let since = since_ms.saturating_mul(1_000_000);
        json!({"plugin_no": no, "uid": uid, "created_at": since, "updated_at": since})
    };
    Ok(answer::raw(&all.filter(|b| matches("plugin_no", &b.no) && matches("uid", &b.uid)).map(row).collect::<Vec<_>>()))
}

fn binding(body: &[u8]) -> Result<(String, String), Failed> {
    let m = Members::parse(body)?;
    Ok((m.needed("plugin_no")?, m.needed("uid")?))
}

/// POST /plugin/bind and /user/update_plugin_no
async fn bind(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    let (no, uid) = binding(&body)?;
    plugins(&api)?.bind(no, uid).await.map(ok).map_err(Failed::new)
}

/// POST /plugin/unbind
async fn unbind(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    let (no, uid) = binding(&body)?;
    plugins(&api)?.unbind(no, uid).await.map(ok).map_err(Failed::new)
}

/// POST /plugin/uninstall
async fn uninstall(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    let m = Members::parse(&body)?;
    let no = m.needed("plugin_no")?;
    if let Some((cluster, node)) = other(&api, m.u64("node_id")?)? {
        return cluster.ask::<()>(node, &ApiRpc::Uninstall(no)).await.map(ok).map_err(Failed::from);
    }
    plugins(&api)?.uninstall(no).await.map(ok).map_err(Failed::new)
}
