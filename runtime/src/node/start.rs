//! Starting a node, in the order that makes failures cheap: the directory's lock, the ports, the cluster, the database, the shards.

use super::chat_page;
use super::console::Console;
use super::files::{FileBudget, TooFewFiles};
use super::found::{self, Founded};
use super::secure::SecurePorts;
use super::{External, Links, Listening, Node, NodeConfig, OnHalt, PeerOptions, announce, of_cluster_slot, stats};
use crate::recorder::{Recorded, Recorder};
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::sync::watch;
use wukong_api::error::BootError;
use wukong_api::founding::Unfit;
use wukong_api::ids::{ShardId, SlotId};
use wukong_api::limits;
use wukong_api::machine::{Machine, MachineState};
use wukong_api::raft::config::Replica;
use wukong_api::rng::Seed;
use wukong_api::{Boot, ShardConfig};
use wukong_backup as backup;
use wukong_backup::Views;
use wukong_core::Shard;
use wukong_core::flight::Header;
use wukong_hooks::Hub;
use wukong_hooks::plugins::{Home, Plugins, Records};
use wukong_hooks::search::{self, Index, Search};
use wukong_hooks::webhook;
use wukong_http::api as http;
use wukong_http::api::Api;
use wukong_http::inspect::Inspector;
use wukong_http::monitor::{Monitor, MonitorConfig};
use wukong_http::retention::Retention;
use wukong_net::cluster::Cluster;
use wukong_net::inbox::{Control, HookOutlet, Inbox};
use wukong_net::peers::{Admission, Local, PeerLimits, Peers, PeersConfig, Questions, thread as links_thread};
use wukong_net::reactor::listen::{Acceptor, Port, bind};
use wukong_net::reactor::refusals::Refusals;
use wukong_net::reactor::silence::SILENCE_MAX;
use wukong_net::reactor::{Parts, thread};
use wukong_net::shards::Shards;
use wukong_net::tls::{Credentials, Site, Tls};
use wukong_proto::Text;
use wukong_storage::{DataDir, OpenError, ShardStore, Storage, StorageOptions, file_limit};
use wukong_util::access::{Host, Origins, Pages, TrustedProxies};
use wukong_util::clock::Clock;
use wukong_util::limits::SLOTS;

/// Why a node does not start. `Display` gives the cause and the remedy.
#[derive(Debug)]
pub enum StartError {
    Files(TooFewFiles),
    Webhooks(String),
    Tls(String),
    Storage(OpenError),
    Cluster(String),
    Listen { what: &'static str, option: &'static str, addr: SocketAddr, error: io::Error },
    Boot(BootError),
    Plugins(String),
    Restored(String),
    Monitor(String),
    Console(String),
    Recorder(io::Error),
    Threads(io::Error),
    Entropy(getrandom::Error),
}

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Files(e) => e.fmt(f),
            Self::Webhooks(why) | Self::Tls(why) | Self::Cluster(why) => f.write_str(why),
            Self::Storage(e) => e.fmt(f),
            Self::Listen { what, option, addr, error } => {
                write!(f, "cannot listen on {addr} for {what}: {error}. ")?;
                match error.kind() {
                    io::ErrorKind::AddrInUse => write!(
                        f,
                        "Another program listens there (ss -ltnp shows which): stop it, or choose another address with {option}."
                    ),
                    io::ErrorKind::PermissionDenied => {
                        write!(f, "Ports below 1024 need a privilege: choose a higher one with {option}.")
                    }
                    io::ErrorKind::AddrNotAvailable => {
                        write!(
                            f,
                            "This machine has no such address: choose another with {option}, for instance 0.0.0.0 for all."
                        )
                    }
                    _ => write!(f, "Choose another address with {option}."),
                }
            }
            Self::Plugins(why) | Self::Restored(why) | Self::Monitor(why) | Self::Console(why) => f.write_str(why),
            Self::Boot(e) => write!(f, "{e}."),
            Self::Recorder(e) => write!(
                f,
                "cannot write the flight recording: {e}. Give --record a folder that this user may write, or leave it out."
            ),
            Self::Threads(e) => {
                write!(f, "cannot start a thread: {e}. Raise the limit of threads of this user (ulimit -u).")
            }
            Self::Entropy(e) => write!(f, "the operating system gives no random numbers: {e}."),
        }
    }
}

impl std::error::Error for StartError {}

impl From<OpenError> for StartError {
    fn from(e: OpenError) -> Self {
        Self::Storage(e)
    }
}

impl From<Unfit> for StartError {
    fn from(why: Unfit) -> Self {
        Self::Cluster(why.to_string())
    }
}

/// What each shard gets, beside its machine.
struct Berth {
    shard: ShardId,
    store: ShardStore,
    clock: Clock,
    inboxes: Vec<Arc<Inbox>>,
    tcp: std::net::TcpListener,
    websocket: std::net::TcpListener,
    secure: Vec<Port<std::net::TcpListener>>,
    sockets_max: usize,
    handshake_timeout: Duration,
    origins: Arc<Origins>,
    proxies: Arc<TrustedProxies>,
    refusals: Arc<Refusals>,
    peers: Option<Peers>,
    hooks: HookOutlet,
    state: watch::Sender<MachineState>,
    on_halt: OnHalt,
}

/// Steady time goes on above the ids that the process before had reserved. If they still lay in the future, messages of this node would
/// count as newer than later ones of other nodes, and conversations would be in the wrong order.
async fn outwait_reserved_ids(dir: &DataDir) {
    // A block, and the half of the one before that is left when it is reserved.
    let lead = Duration::from_millis(limits::ID_BLOCK_MS * 3 / 2);
    tokio::time::sleep(dir.unwritten_for().map_or(Duration::ZERO, |past| lead.saturating_sub(past))).await;
}

pub(super) async fn start(config: NodeConfig, on_halt: OnHalt) -> Result<Node, StartError> {
    let nodes = config.peers.as_ref().map_or(0, |peers| peers.plan.size().unwrap_or(limits::FOUNDING_NODES_MAX) - 1);
    let limit = file_limit().soft.saturating_sub(if config.search { search::limits::FILES } else { 0 });
    let files = FileBudget::new(limit, config.shards, nodes).map_err(StartError::Files)?;
    let files = files.with_hooks(config.webhooks.files()).with_plugins(config.plugins.files(&config.data_dir));
    let timeouts = config.timeouts;
    let tls = Tls::start(&config.tls, timeouts.tls_reload).map_err(StartError::Tls)?;
    let mut dir = DataDir::open(&config.data_dir, config.node_id, config.cluster)?;
    found::check_directory(&dir, config.peers.is_some())?;
    let index = config.search.then(|| Index::of(&dir));
    if config.peers.is_some() {
        outwait_reserved_ids(&dir).await;
    }

    let count = usize::from(config.shards);
    let listen = |what, option, addr, count| {
        bind::listeners(addr, count).map_err(|error| StartError::Listen { what, option, addr, error })
    };
    let (tcp_list, tcp) = listen("clients (TCP)", "--tcp-addr", config.tcp, count)?;
    let (web_list, websocket) = listen("clients (WebSocket)", "--ws-addr", config.websocket, count)?;
    let mut secure = SecurePorts::bind(&config.tls, &tls, count)?;
    let files = files.with_listeners(secure.by_shard.iter().flatten().count());
    let (mut http_list, http) = listen("the HTTP API", "--http-addr", config.http, 1)?;
    let chat_page = chat_page::open(&config, files.api)?;
    let demo = chat_page.as_ref().map(|page| page.addr);
    let files = FileBudget { api: files.api - chat_page.as_ref().map_or(0, |page| page.connections), ..files };
    let peer_socket = match &config.peers {
        Some(peers) => Some(listen("the other nodes", "--peer-listen", peers.listen, 1)?),
        None => None,
    };
    let console = Console::open(&config, &tls)?;
    let manager = console.as_ref().map(|console| console.addr);
    let listening = Listening {
        tcp,
        tls_tcp: secure.tcp,
        wss: secure.wss,
        websocket,
        http,
        demo,
        manager,
        peers: peer_socket.as_ref().map(|(_, at)| *at),
    };

    let mut member = None;
    if let (Some(options), Some((mut listeners, _))) = (&config.peers, peer_socket) {
        let ports = [&listeners[0], &http_list[0]];
        let founded = found::found(&config, options, &mut dir, ports, &tls, files.strangers, random()?).await?;
        member = Some((options, listeners.remove(0), founded));
    }
    let expected = member.as_ref().map(|(_, _, founded)| founded.state.clone());
    let charter = expected.as_ref().map(|state| &state.charter);
    backup::adopt(&dir, charter, Records::adopt).map_err(StartError::Restored)?;
    let (identity, incarnation) = (dir.identity(), dir.incarnation());

    let inboxes: Vec<Arc<Inbox>> = (0..count).map(|_| Arc::default()).collect();
    let sink = {
        let inboxes = inboxes.clone();
        Box::new(move |shard: ShardId, done| inboxes[usize::from(shard.0)].complete(done))
    };
    let options = StorageOptions { open_files: config.storage.open_files.min(files.tables), ..config.storage.clone() };
    let (mut storage, stores) = Storage::start(dir, config.shards, options, sink)?;
    let told = inboxes.clone();
    let tell = Box::new(move |low| told.iter().for_each(|inbox| inbox.control(Control::Space { low })));
    storage.watch_space(tell).map_err(StartError::Threads)?;
    let storage = Arc::new(storage);

    let local = Local {
        cluster: identity.cluster.0,
        node: config.node_id,
        store: identity.store,
        incarnation,
        shards: config.shards,
    };
    let peer_limits =
        PeerLimits { strangers: files.strangers, auth_timeout: timeouts.peer_auth, ..PeerLimits::default() };
    let linked =
        member.map(|(options, listener, founded)| link(local, options, listener, founded, peer_limits, http, &inboxes));
    let (links, questions) = linked.transpose()?.unzip();
    let cluster = links.as_ref().map(|links| links.cluster.clone());
    let peers = || links.as_ref().map(|links| links.peers.clone());

    let (told, states): (Vec<_>, Vec<_>) = (0..count).map(|_| watch::channel(MachineState::default())).unzip();
    let core = Arc::new(Shards { slots: SLOTS, inboxes: inboxes.clone(), states: states.clone() });
    // Before the shards: what they find after a crash is owed to those whom they know when they begin.
    let (hub, hooks) = Hub::start(inboxes.clone(), timeouts.hook_recovery).map_err(StartError::Threads)?;
    let search = index.map(|index| Search::start(index, &hub, core.clone(), &storage, cluster.clone()));
    let search = search.transpose().map_err(StartError::Threads)?;
    let retention = Retention::new(core.clone(), SLOTS, config.shards, Arc::downgrade(&storage), search.clone());
    hub.runtime().spawn(retention.clone().keep_up(config.retention.interval));
    webhook::start(&hub, &config.webhooks, files.hooks, config.shards).map_err(StartError::Webhooks)?;
    let (data_dir, node_id) = (config.data_dir.clone(), u64::from(config.node_id.0));
    let replicas: Vec<_> =
        charter.iter().flat_map(|c| &c.members).map(|m| Replica { node: m.node, store: m.store }).collect();
    let placement = ShardConfig { node: config.node_id, replicas: replicas.clone(), ..ShardConfig::default() };
    let voters = (0..SLOTS).map(|slot| placement.voters(SlotId(slot), identity.store)).collect();
    let scheme = config.tls.scheme(Site::Api);
    let home = Home {
        scheme,
        stop_timeout: timeouts.plugin_stop,
        data_dir,
        node_id,
        voters,
        cluster: cluster.clone(),
        http,
        core: core.clone(),
        hub: hub.clone(),
    };
    let plugins = Plugins::open(config.plugins.clone(), home).map_err(StartError::Plugins)?;

    let clock = Clock::start();
    let monitor = MonitorConfig {
        node_id,
        data_dir: &config.data_dir,
        reserve_bytes: config.storage.reserve_bytes,
        settings: &config.monitor,
        webhooks: &config.webhooks,
    };
    let monitor = Monitor::new(&monitor, inboxes.clone(), clock, hub.clone()).map_err(StartError::Monitor)?;
    let trail = config.monitor.trail_bytes.div_ceil(count);
    let boot = Boot { store: identity.store, incarnation };
    let recorder = match &config.record {
        Some(folder) => Some(Recorder::create(folder, incarnation).map_err(StartError::Recorder)?),
        None => None,
    };
    let sockets_max = files.clients / count;
    let origins = Arc::new(config.access.allowed_origins.clone());
    let (proxies, refusals) = (Arc::new(config.access.proxies.clone()), Arc::<Refusals>::default());
    let mut shards = Vec::new();
    let limits = config.limits_of_one(config.shards);
    let sockets = tcp_list.into_iter().zip(web_list).zip(told);
    for ((shard, store), ((tcp, websocket), state)) in (0..).map(ShardId).zip(stores).zip(sockets) {
        let shard_config = ShardConfig {
            node: config.node_id,
            shard,
            shards: config.shards,
            slots: SLOTS,
            token_auth: config.token_auth,
            person_whitelist: config.person_whitelist,
            manager_uid: Text::from(config.manager_uid.as_str()),
            manager_token: config.manager_token.as_deref().map(Text::from),
            address_limits: limits.address,
            user_limits: limits.user,
            backlog_max: limits.backlog_max,
            timeouts: timeouts.shard,
            hooks: hub.config(),
            prune_delay: Some(config.retention.prune_delay),
            replicas: replicas.clone(),
            cluster: charter.map_or(0, |charter| charter.cluster),
            state: expected.clone(),
            ..ShardConfig::default()
        };
        let seed = Seed { keys: random()?, jitter: random()? };
        let header = Header { config: shard_config, boot, seed, started: clock.now() };
        let Header { config, boot, seed, started } = header.clone();
        let machine = Shard::new(config, boot, seed, started).map_err(StartError::Boot)?.with_trail(trail);
        let inboxes = inboxes.clone();
        let berth = Berth {
            secure: secure.by_shard.remove(0),
            sockets_max,
            handshake_timeout: timeouts.handshake,
            origins: origins.clone(),
            proxies: proxies.clone(),
            refusals: refusals.clone(),
            peers: peers(),
            hooks: hub.clone(),
            shard,
            store,
            clock,
            inboxes,
            tcp,
            websocket,
            state,
            on_halt: on_halt.clone(),
        };
        let thread = match &recorder {
            None => spawn(berth, machine),
            Some(recorder) => {
                let tape = recorder.begin(&header).map_err(StartError::Recorder)?;
                spawn(berth, Recorded::new(machine, tape))
            }
        };
        shards.push(thread.map_err(StartError::Threads)?);
    }

    let addresses = announce::addresses(&config.external, listening);
    let more_metrics = {
        let (storage, peers) = (storage.clone(), peers());
        Box::new(move || {
            let mut metrics = stats::of_storage(&storage);
            metrics.extend(peers.iter().flat_map(stats::of_peers));
            metrics.push(stats::of_console());
            metrics
        })
    };
    let notices = {
        let storage = storage.clone();
        Box::new(move || storage.notices())
    };
    let http_settings = http::Settings {
        head_timeout: timeouts.http_head,
        outcome_timeout: timeouts.http_send,
        ..config.http_settings.clone()
    };
    let api = Api::new(core, config.manager_token.clone(), node_id, addresses.clone(), more_metrics)
        .with_settings(http_settings)
        .with_cluster(cluster.clone())
        .with_search(search)
        .with_views(Views::new(storage.clone()))
        .with_retention(retention)
        .with_monitor(monitor)
        .with_hooks(hook_routes(hub.clone(), &config))
        .with_plugins(plugins.clone())
        .with_inspector(Inspector::new(storage.clone(), inboxes.clone()))
        .with_manager_addr(manager)
        .with_pages(pages(&config))
        .with_notices(notices);
    let (http_stop, stop) = watch::channel(false);
    let listener = http_list.remove(0);
    let http =
        serve_http(listener, tls.https(Site::Api), console, Arc::new(api), cluster.zip(questions), files.api, stop)
            .map_err(StartError::Threads)?;
    plugins.start();
    if let Some(page) = chat_page {
        page.spawn(&tls, &chat_page::endpoints(&config, listening, &addresses), http_stop.subscribe());
    }
    Ok(Node {
        listening,
        addresses,
        files,
        identity,
        incarnation,
        storage,
        tls,
        inboxes,
        states,
        shards,
        http_stop,
        http,
        links,
        plugins,
        hub,
        hooks,
    })
}

/// Opens the links to the members of the charter.
fn link(
    local: Local,
    options: &PeerOptions,
    listener: std::net::TcpListener,
    Founded { state, card, enquiries, questions }: Founded,
    limits: PeerLimits,
    http: SocketAddr,
    inboxes: &[Arc<Inbox>],
) -> Result<(Links, Questions), StartError> {
    let charter = state.charter;
    let config = PeersConfig {
        local,
        secret: options.secret.clone().into_bytes(),
        peers: options.others(&charter, local.node),
        seed: random()?,
        limits,
        admission: Admission {
            stores: charter.members.iter().map(|m| (m.node, m.store)).collect(),
            settings: found::fingerprint(&options.secret, &serde_json::json!(card.settings).to_string()),
            enquiries: Some(enquiries.clone()),
            tls: enquiries.tls(),
        },
    };
    let peers = Peers::new(config, inboxes.to_vec());
    let api_addr = announce::reachable(http).to_string();
    let cluster = Arc::new(Cluster::new(
        charter.cluster,
        card,
        api_addr,
        peers.clone(),
        enquiries,
        of_cluster_slot(inboxes).clone(),
    ));
    let (stop, stopped) = watch::channel(false);
    let thread = links_thread::spawn(peers.clone(), listener, stopped).map_err(StartError::Threads)?;
    Ok((Links { peers, cluster, stop, thread }, questions))
}

fn random() -> Result<[u8; 32], StartError> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).map_err(StartError::Entropy)?;
    Ok(bytes)
}

fn spawn<M: Machine>(berth: Berth, machine: M) -> io::Result<JoinHandle<io::Result<()>>> {
    thread::spawn(format!("shard-{}", berth.shard), machine, move || {
        Ok(Parts {
            shard: berth.shard,
            store: berth.store,
            clock: berth.clock,
            inboxes: berth.inboxes,
            tcp: Acceptor::new(berth.tcp)?,
            websocket: Acceptor::new(berth.websocket)?,
            secure: berth.secure.into_iter().map(Port::register).collect::<io::Result<_>>()?,
            sockets_max: berth.sockets_max,
            origins: berth.origins,
            proxies: berth.proxies,
            refusals: berth.refusals,
            silence_max: SILENCE_MAX,
            handshake_timeout: berth.handshake_timeout,
            peers: berth.peers,
            hooks: Some(berth.hooks),
            state: berth.state,
            on_halt: berth.on_halt,
        })
    })
}

fn hook_routes(hub: Arc<Hub>, config: &NodeConfig) -> http::Hooks {
    let style = config.webhooks.style;
    http::Hooks {
        shards: config.shards,
        slots: SLOTS,
        hub: Some(hub.clone()),
        name: Box::new(move |receiver| hub.name(receiver)),
        body: Box::new(move |item| style.body(std::slice::from_ref(item))),
    }
}

fn serve_http(
    listener: std::net::TcpListener,
    tls: Option<Arc<Credentials>>,
    console: Option<Console>,
    api: Arc<Api>,
    cluster: Option<(Arc<Cluster>, Questions)>,
    connections: usize,
    stop: watch::Receiver<bool>,
) -> io::Result<JoinHandle<io::Result<()>>> {
    listener.set_nonblocking(true)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    std::thread::Builder::new().name("http".to_owned()).spawn(move || {
        runtime.block_on(async {
            let listener = tokio::net::TcpListener::from_std(listener)?;
            tokio::spawn(http::watch(api.clone()));
            if let Some((cluster, questions)) = cluster {
                tokio::spawn(http::serve_node_rpc(api.clone(), cluster, questions));
            }
            let head_timeout = api.settings.head_timeout;
            let (router, mut connections) = (http::router(api), connections);
            if let Some(Console { listener, tls, manager, .. }) = console {
                listener.set_nonblocking(true)?;
                let listener = tokio::net::TcpListener::from_std(listener)?;
                let share = (connections / 4).min(wukong_http::console::limits::CONNECTIONS_MAX);
                connections -= share;
                let router = manager.router(router.clone());
                tokio::spawn(http::serve(listener, tls, router, share, head_timeout, stop.clone()));
            }
            http::serve(listener, tls, router, connections, head_timeout, stop).await;
            Ok(())
        })
    })
}

/// Who may use the HTTP API while there is no manager token. What clients are told to call is a name of this server.
fn pages(config: &NodeConfig) -> Pages {
    let External { ip, tcp_addr, ws_addr, wss_addr, intranet_tcp_addr } = &config.external;
    let told = [ip, tcp_addr, ws_addr, wss_addr, intranet_tcp_addr].into_iter().flatten();
    let hosts = told.filter_map(|address| Host::of_address(address)).chain(config.access.allowed_hosts.iter().cloned());
    Pages { origins: config.access.allowed_origins.clone(), hosts: hosts.collect() }
}
