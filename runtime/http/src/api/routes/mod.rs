//! One handler per route, and the table of them (http-api 3).

mod backup;
mod bench;
mod calls;
mod channels;
mod cluster;
mod conversations;
mod describe;
mod events;
mod figures;
mod hooks;
mod import;
mod inspect;
mod lookups;
mod missing;
mod node;
mod plugins;
mod reads;
mod retention;
mod rpc;
mod search;
mod sends;
mod trail;
mod users;

pub(super) use cluster::{unhealthy, unready};
pub use figures::watch;
pub use hooks::Hooks;
pub use rpc::serve_node_rpc;

use super::Api;
use super::answer::{self, Failed};
use super::body::{Child, Members, Params};
use axum::Router;
use axum::handler::Handler;
use axum::http::{Method, StatusCode};
use axum::response::Response;
use axum::routing::{MethodRouter, any, get, post};
use std::sync::Arc;
use std::time::Duration;
use wukong_api::api::{ApiAnswer, ApiRequest, Place};
use wukong_api::error::Refusal;
use wukong_api::ids::channel::has_reserved;
use wukong_api::ids::channel_type;
use wukong_api::limits;
use wukong_proto::Text;

/// The core answers within its own limit; this is for a shard that does not run at all.
const GRACE: Duration = Duration::from_secs(1);

type Answer = Result<Response, Failed>;

/// The routes that are served, with the paths that end without a slash: one too many is redirected.
#[derive(Default)]
pub(super) struct Table {
    pub router: Router<Arc<Api>>,
    known: Vec<(Method, &'static str)>,
}

impl Table {
    fn add(mut self, method: Method, path: &'static str, handler: MethodRouter<Arc<Api>>) -> Self {
        self.known.push((method, path));
        self.router = self.router.route(path, handler);
        self
    }

    fn get<H: Handler<T, Arc<Api>>, T: 'static>(self, path: &'static str, handler: H) -> Self {
        self.add(Method::GET, path, get(handler))
    }

    fn post<H: Handler<T, Arc<Api>>, T: 'static>(self, path: &'static str, handler: H) -> Self {
        self.add(Method::POST, path, post(handler))
    }

    /// All methods and, where the path has them, all parameters.
    fn any<H: Handler<T, Arc<Api>>, T: 'static>(self, path: &'static str, handler: H) -> Self {
        self.add(Method::GET, path, any(handler))
    }

    /// The paths and methods that exist.
    pub fn known(&self) -> &[(Method, &'static str)] {
        &self.known
    }
}

/// Every route of one node.
pub(super) fn table(api: &Api) -> Table {
    let table = [
        sends::routes,
        import::routes,
        events::routes,
        reads::routes,
        channels::routes,
        lookups::routes,
        describe::routes,
        backup::routes,
        hooks::routes,
        calls::routes,
        inspect::routes,
        conversations::routes,
        plugins::routes,
        users::routes,
        retention::routes,
        node::routes,
        figures::routes,
        trail::routes,
        cluster::routes,
    ]
    .into_iter()
    .fold(Table::default(), |table, add| add(table));
    let table = missing::routes(table);
    let table = search::routes(table, api);
    if api.settings.bench.is_some() { bench::routes(table) } else { table }
}

pub(super) async fn ask(api: &Api, request: ApiRequest) -> Result<ApiAnswer, Refusal> {
    ask_within(api, request, limits::CALL + GRACE).await
}

async fn ask_within(api: &Api, mut request: ApiRequest, most: Duration) -> Result<ApiAnswer, Refusal> {
    request.admit()?;
    let waiting = api.core.call(request)?;
    match tokio::time::timeout(most, waiting).await {
        Ok(Ok(ApiAnswer::Refused(refusal))) => Err(refusal),
        Ok(Ok(answer)) => Ok(answer),
        // The shard left: the node stops.
        Ok(Err(_)) => Err(Refusal::Busy),
        Err(_) => Err(Refusal::Timeout),
    }
}

fn unexpected() -> Failed {
    Failed::with_code(StatusCode::INTERNAL_SERVER_ERROR, "the core gave an answer of another call")
}

/// A call whose only answer is that it is done.
async fn done(api: &Api, request: ApiRequest) -> Result<(), Failed> {
    match ask(api, request).await? {
        ApiAnswer::Done => Ok(()),
        _ => Err(unexpected()),
    }
}

/// A channel of a request, as its routes want it.
struct Named {
    id: Text,
    kind: u8,
}

impl Named {
    /// `channel_id` that is not blank, with its `channel_type`, whatever that is.
    fn of(m: &Members) -> Result<Self, Failed> {
        Ok(Self { id: Text::from(m.needed("channel_id")?), kind: m.u8("channel_type")? })
    }

    /// The type must be given.
    fn typed(self) -> Result<Self, Failed> {
        if self.kind == 0 { Err(Failed::new("channel_type is required")) } else { Ok(self) }
    }

    /// The id must not hold what composes ids.
    fn plain(self) -> Result<Self, Failed> {
        if has_reserved(&self.id) { Err(reserved()) } else { Ok(self) }
    }

    /// A person channel has no members and cannot be deleted.
    fn not_a_person(self) -> Result<Self, Failed> {
        let why = "a person channel (channel_type 1) has no members and cannot be deleted";
        if self.kind == channel_type::PERSON { Err(Failed::new(why)) } else { Ok(self) }
    }

    fn key(self) -> wukong_api::ids::ChannelKey {
        wukong_api::ids::ChannelKey { id: self.id, kind: self.kind }
    }
}

fn reserved() -> Failed {
    Failed::new("channel_id must not contain @, # or &")
}

/// The uid that is asked on behalf of: needed for person channels.
fn reader(login_uid: &str, kind: u8) -> Result<Text, Failed> {
    if kind == channel_type::PERSON && login_uid.trim().is_empty() {
        return Err(Failed::new("login_uid is required for a person channel (channel_type 1)"));
    }
    Ok(Text::from(login_uid))
}

/// Where a reader looks, from the query of a GET.
fn place(p: &Params) -> Result<Place, Failed> {
    let channel_id = Text::from(p.needed("channel_id")?);
    Ok(Place { login_uid: Text::from(p.text("login_uid")), channel_id, channel_type: p.number("channel_type") })
}

/// The texts that are not blank.
fn filled(list: Vec<Text>) -> Vec<Text> {
    list.into_iter().filter(|text| !text.trim().is_empty()).collect()
}

/// The member `name`: uids, at least one of which is not blank.
fn some_uids(m: &Members, name: &str) -> Result<Vec<Text>, Failed> {
    let uids = filled(m.texts(name, limits::LIST_CHANGE_MAX)?);
    if uids.is_empty() { Err(Failed::new(format!("{name} must name somebody"))) } else { Ok(uids) }
}

fn ok(_: ()) -> Response {
    answer::ok()
}
