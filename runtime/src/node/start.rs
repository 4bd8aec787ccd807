//! The startup sequence of a node.
//!
//! The steps are ordered so that a failure occurs as early as possible: lock the data directory, bind the ports,
//! bootstrap or join the cluster, open the database, and start the shards.

use super::client_api::ClientApiPort;
use super::console::ConsolePort;
use super::file_budget::FileBudget;
use super::tls_ports::TlsPorts;
use super::{
    ExternalAddrs, ListenAddrs, Node, NodeConfig, StartError, advertise, chat_page, defaults, hook_history, membership,
    metrics, rollback, shard_caches,
};
use crate::recorder::{Recorder, RecordingStateMachine};
use std::io;
use std::sync::Arc;
use tokio::sync::watch;
use wukong_api::config::FeatureLevels;
use wukong_api::ids::{ShardId, StoreId};
use wukong_api::limits;
use wukong_api::rng::Seed;
use wukong_api::state_machine::LifecycleState;
use wukong_api::store::levels::FIRST_LEVEL;
use wukong_api::store::topology::Topology;
use wukong_api::{BootInfo, ShardConfig};
use wukong_backup as backup;
use wukong_backup::BackupSnapshots;
use wukong_core::Shard;
use wukong_flight::Header;
use wukong_hooks::Hub;
use wukong_hooks::notifications::Notifier;
use wukong_hooks::plugins::{NodeContext, PluginRecords, Plugins};
use wukong_hooks::webhook;
use wukong_http::api as http;
use wukong_http::api::Api;
use wukong_http::jwt::JwtVerifier;
use wukong_member::links::{LinkParts, Links, follow_topology};
use wukong_member::{address, bootstrap};
use wukong_net::cluster::Cluster;
use wukong_net::inbox::{Control, Inbox};
use wukong_net::io_threads::IoThreads;
use wukong_net::peers::{self, IncomingRpcs, LocalProcess, PeerLimits};
use wukong_net::reactor::keepalive::KEEPALIVE_INTERVAL;
use wukong_net::reactor::listen::{Acceptor, Port, bind};
use wukong_net::reactor::refusals::RefusalLog;
use wukong_net::reactor::{HaltCallback, ReactorParts, thread};
use wukong_net::shards::Shards;
use wukong_net::tls::{Credentials, HttpPort, Tls};
use wukong_proto::Text;
use wukong_search::{Index, Search};
use wukong_services::files::Files;
use wukong_services::inspect::Inspector;
use wukong_services::monitor::{Monitor, MonitorConfig};
use wukong_services::retention::{Retention, StoredData};
use wukong_storage::{DataDir, Storage, StorageOptions, file_limit};
use wukong_util::access::{CrossOriginPolicy, Host};
use wukong_util::clock::Clock;
use wukong_util::limits::SLOTS;
use wukong_util::resources::Resources;

/// Runs the startup sequence for [`Node::start`].
pub(super) async fn start(
    config: NodeConfig,
    on_halt: HaltCallback,
    on_dir_locked: impl FnOnce(),
) -> Result<Node, StartError> {
    // A cluster can grow to its maximum size while this process runs.
    let peer_count = if config.peers.is_some() { limits::BOOTSTRAP_NODES_MAX - 1 } else { 0 };
    let files_limit =
        file_limit().saturating_sub(if config.search { wukong_search::limits::FILE_DESCRIPTORS } else { 0 });
    let file_budget = FileBudget::new(files_limit, config.shards, peer_count).map_err(StartError::Files)?;
    let hook_files = config.webhooks.file_descriptors() + config.notifications.file_descriptors();
    let extra_peer_threads = config.peers.as_ref().map_or(0, |_| config.peer_threads.saturating_sub(1));
    let extra_io_threads = config.http_threads.saturating_sub(1).saturating_add(extra_peer_threads);
    let file_budget = file_budget
        .with_io_threads(usize::from(extra_io_threads) + Hub::webhook_threads(config.shards.into()) - 1)
        .with_storage_threads(config.storage.reader_threads, config.storage.background_jobs)
        .with_hooks(hook_files)
        .with_plugins(config.plugins.file_descriptors(&config.data_dir));
    let timeouts = config.timeouts;
    let tls = Tls::start(&config.tls, timeouts.tls_reload).map_err(StartError::Tls)?;
    let jwt = JwtVerifier::new(&config.login_jwt, &config.webhooks).map_err(StartError::Jwt)?;
    let mut dir = DataDir::open(&config.data_dir, config.node_id, config.cluster)?;
    on_dir_locked();
    bootstrap::check_directory(&dir, config.peers.as_ref())?;
    let index = config.search.then(|| Index::new(&dir));

    let shard_count = usize::from(config.shards);
    let listen = |purpose, option, addr, count| {
        bind::listeners(addr, count).map_err(|error| StartError::Listen { purpose, option, addr, error })
    };
    let (tcp_listeners, tcp) = listen("clients (TCP)", "--tcp-addr", config.tcp, shard_count)?;
    let (ws_listeners, websocket) = listen("clients (WebSocket)", "--ws-addr", config.websocket, shard_count)?;
    let mut tls_ports = TlsPorts::bind(&config.tls, &tls, shard_count)?;
    let file_budget = file_budget.with_listeners(tls_ports.by_shard.iter().flatten().count());
    let (mut http_listeners, http_addr) = listen("the HTTP API", "--http-addr", config.http, 1)?;
    let chat_page = chat_page::open(&config, file_budget.api)?;
    let demo = chat_page.as_ref().map(|page| page.addr);
    let file_budget =
        FileBudget { api: file_budget.api - chat_page.as_ref().map_or(0, |page| page.connections_max), ..file_budget };
    let client_port = ClientApiPort::open(&config, &tls, chat_page.is_some(), file_budget)?;
    let clients = file_budget.clients - client_port.as_ref().map_or(0, |port| port.connections_max);
    let file_budget = FileBudget { clients, ..file_budget };
    let peer_socket = match &config.peers {
        Some(peers) => Some(listen("peer connections", "--peer-listen", peers.listen, 1)?),
        None => None,
    };
    let console_port = ConsolePort::open(&config, &tls)?;
    let console_addr = console_port.as_ref().map(|console_port| console_port.addr);
    let listen_addrs = ListenAddrs {
        tcp,
        tls_tcp: tls_ports.tcp,
        wss: tls_ports.wss,
        websocket,
        http: http_addr,
        client_api: client_port.as_ref().map(|port| port.addr),
        demo,
        console: console_addr,
        peers: peer_socket.as_ref().map(|(_, addr)| *addr),
    };

    let mut membership = None;
    if let (Some(options), Some((mut listeners, _))) = (&config.peers, peer_socket) {
        let ports = [&listeners[0], &http_listeners[0]];
        let bootstrapped = membership::become_member(
            &config,
            options,
            &mut dir,
            ports,
            &tls,
            file_budget.unauthenticated,
            random_seed()?,
        )
        .await?;
        membership = Some((options, listeners.remove(0), bootstrapped));
    }
    config.check_api_access()?;
    let expected_state = membership.as_ref().map(|(_, _, bootstrapped)| bootstrapped.state.clone());
    let cluster_identity = expected_state.as_ref().map(|state| &state.identity);
    let topology = dir.topology();
    // If the directory was restored from a backup, assign it to this node and its cluster.
    let restore_info =
        backup::adopt(&dir, topology.as_ref(), PluginRecords::adapt_after_restore).map_err(StartError::Restore)?;
    let restore_history = restore_info.history();
    let is_topology_confirmed = membership.as_ref().is_some_and(|(_, _, result)| result.is_topology_confirmed);
    let running_nodes = membership.as_ref().map_or_else(Vec::new, |(_, _, result)| result.running_nodes.clone());
    let peer_addr = membership.as_ref().and_then(|(_, _, result)| result.reported_addr.clone()).unwrap_or_default();
    let accept_rollback = rollback::take_acceptance(&dir, topology.as_ref(), is_topology_confirmed)?;
    let dropped_hook_revision = match &expected_state {
        Some(state) => hook_history::record(dir.path(), state.revision, &state.settings)?,
        None => None,
    };
    // The running nodes have accepted the settings by now, so a forgotten `search.on` does not delete the index.
    if index.is_none() {
        Index::delete(&dir);
    }
    let index = index.map(|index| index.reopen_if_outdated(&dir));
    let identity = dir.identity();
    let incarnation = dir.incarnation();

    let inboxes: Vec<Arc<Inbox>> = (0..shard_count).map(|_| Arc::default()).collect();
    let on_completions = {
        let inboxes = inboxes.clone();
        Box::new(move |shard: ShardId, completions| inboxes[usize::from(shard.0)].push_completions(completions))
    };
    let options =
        StorageOptions { open_files: config.storage.open_files.min(file_budget.sst_files), ..config.storage.clone() };
    let initial_level = match &membership {
        Some((_, _, bootstrapped)) => bootstrapped.info.feature_level,
        None if dir.has_database() => FIRST_LEVEL,
        None => config.supported_level,
    };
    let (mut storage, stores) = Storage::start(dir, config.shards, options, on_completions)?;
    let levels = check_levels(&storage, config.supported_level, initial_level)?;
    defaults::record(&config.data_dir, &config.defaults);
    let notified_inboxes = inboxes.clone();
    let on_disk_space =
        Box::new(move |low| notified_inboxes.iter().for_each(|inbox| inbox.push_control(Control::DiskSpace { low })));
    storage.watch_space(on_disk_space).map_err(StartError::Threads)?;
    let notified_inboxes = inboxes.clone();
    let on_corruption =
        Box::new(move || notified_inboxes.iter().for_each(|inbox| inbox.push_control(Control::DataCorrupt)));
    storage.start_scrub(on_corruption).map_err(StartError::Threads)?;
    let storage = Arc::new(storage);

    let shard_map = levels.shard_map(config.shards, topology.as_ref());
    let local = LocalProcess {
        cluster: identity.cluster.0,
        node: config.node_id,
        store: identity.store,
        incarnation,
        shard_map,
    };
    let peer_limits = PeerLimits {
        unauthenticated_max: file_budget.unauthenticated,
        auth_timeout: timeouts.peer_auth,
        ..PeerLimits::default()
    };
    let (topology_sender, adopted_topologies) = watch::channel(None);
    let linked = membership.map(|(options, listener, bootstrapped)| {
        let parts = LinkParts {
            local,
            options,
            limits: peer_limits,
            api_addr: address::reachable_addr(http_addr).to_string(),
            restore_info: serde_json::json!(restore_info),
            restore_epoch: restore_history.epoch,
            inboxes: &inboxes,
            adopted_topologies: adopted_topologies.clone(),
            seed: random_seed()?,
        };
        let (links, incoming_rpcs) = Links::new(parts, bootstrapped);
        let thread =
            peers::thread::spawn(links.peers.clone(), listener, config.peer_threads, links.shutdown.subscribe());
        Ok::<_, StartError>(((links, incoming_rpcs), thread.map_err(StartError::Threads)?))
    });
    let (linked, link_thread) = linked.transpose()?.unzip();
    let (links, incoming_rpcs) = linked.unzip();
    let cluster = links.as_ref().map(|links| links.cluster.clone());
    let peers = || links.as_ref().map(|links| links.peers.clone());

    let state = LifecycleState { feature_level: levels.stored.max(levels.initial), ..LifecycleState::default() };
    let (state_senders, states): (Vec<_>, Vec<_>) = (0..shard_count).map(|_| watch::channel(state)).unzip();
    let shards_handle = Arc::new(Shards { slots: SLOTS, shard_map, inboxes: inboxes.clone(), states: states.clone() });
    // Register all hook receivers (search, webhooks and plugins) before the shards start. During crash recovery, a
    // shard recreates the pending hook events only for the receivers that it knew when it started.
    let (hub, hook_threads) = Hub::start(inboxes.clone(), timeouts.hook_recovery).map_err(StartError::Threads)?;
    let search = index.map(|index| Search::start(index, &hub, shards_handle.clone(), &storage, cluster.clone()));
    let search = search.transpose().map_err(StartError::Threads)?;
    let stored_data = StoredData { storage: Arc::downgrade(&storage), search: search.clone() };
    let retention = Retention::new(shards_handle.clone(), SLOTS, config.shards, stored_data);
    hub.runtime().spawn(retention.clone().run_periodically(config.retention.interval));
    hub.runtime().spawn(retention.clone().erase_deleted_accounts());
    let notifier_files = file_budget.hooks * config.notifications.file_descriptors() / hook_files.max(1);
    webhook::start(&hub, &config.webhooks, file_budget.hooks - notifier_files, config.shards, &config.data_dir)
        .await
        .map_err(StartError::Webhooks)?;
    let notifier =
        Notifier::start(&hub, shards_handle.clone(), &config.notifications, &config.webhooks, notifier_files)
            .map_err(StartError::Webhooks)?;
    jwt.start(&hub, &config.data_dir);
    let data_dir = config.data_dir.clone();
    let node_id = u64::from(config.node_id.0);
    let scheme = config.tls.scheme(HttpPort::Api);
    let plugin_context = NodeContext {
        scheme,
        stop_timeout: timeouts.plugin_stop,
        data_dir,
        node_id,
        cluster: cluster.clone(),
        http_addr,
        core: shards_handle.clone(),
        hub: hub.clone(),
    };
    let plugins = Plugins::open(config.plugins.clone(), plugin_context).map_err(StartError::Plugins)?;
    plugins.catch_up(running_nodes).await;

    let clock = Clock::start();
    let monitor = MonitorConfig {
        node_id,
        data_dir: &config.data_dir,
        storage: Arc::downgrade(&storage),
        reserve_bytes: config.storage.reserve_bytes,
        settings: &config.monitor,
        webhooks: &config.webhooks,
    };
    let monitor = Monitor::new(&monitor, inboxes.clone(), clock, hub.clone()).map_err(StartError::Monitor)?;
    let timeline_bytes = config.monitor.timeline_bytes.div_ceil(shard_count);
    let boot = BootInfo { store: identity.store, incarnation };
    let recorder = match &config.record_dir {
        Some(folder) => Some(Recorder::create(folder, incarnation).map_err(StartError::Recorder)?),
        None => None,
    };
    let sockets_max = file_budget.clients / shard_count;
    let origins = Arc::new(config.access.allowed_origins.clone());
    let proxies = Arc::new(config.access.proxies.clone());
    let refusal_log = Arc::<RefusalLog>::default();
    let mut shard_threads = Vec::new();
    let limits = config.limits_per_shard(config.shards);
    let sockets = tcp_listeners.into_iter().zip(ws_listeners).zip(state_senders);
    for ((shard, store), ((tcp, websocket), state)) in (0..).map(ShardId).zip(stores).zip(sockets) {
        let shard_config = ShardConfig {
            node: config.node_id,
            shard,
            shards: config.shards,
            slots: SLOTS,
            token_auth: config.token_auth,
            jwt_login: config.login_jwt.is_enabled(),
            jwt_close_on_expiry: config.jwt_close_on_expiry,
            person_whitelist: config.person_whitelist,
            membership_check: config.membership_check,
            access: config.access_rules.clone(),
            read_receipts: config.read_receipts,
            directory: config.http_settings.directory,
            hint_commands: config.hint_commands,
            // The client API of the chat page is on loopback, and so is any without token authentication. These must
            // not enable anything on the chat ports.
            mark_reads_per_second: config
                .client_api
                .as_ref()
                .filter(|api| api.addr.is_some() && api.token_auth)
                .map(|api| api.requests_per_second),
            manager_uid: Text::from(config.manager_uid.as_str()),
            manager_token: config.manager_token.as_deref().map(Text::from),
            accepted_manager_token: config.accepted_manager_token.as_deref().map(Text::from),
            address_limits: limits.address,
            user_limits: limits.user,
            anonymous_limits: config.anonymous_limits,
            output_buffer_max: limits.output_buffer_max,
            channel_bytes_max: usize::try_from(config.channel_bytes_max).unwrap_or(usize::MAX) / shard_count,
            activations_max: config.activations_per_shard(),
            sync_rate: limits.sync_rate,
            drain_time: config.drain_time,
            timeouts: timeouts.shard,
            hooks: hub.config(),
            prune_delay: Some(config.retention.prune_delay),
            topology: topology.clone(),
            peer_addr: peer_addr.clone(),
            zone: config.peers.as_ref().map(|peers| peers.zone.clone()).unwrap_or_default(),
            cluster: cluster_identity.map_or(0, |cluster_identity| cluster_identity.cluster),
            state: expected_state.clone(),
            dropped_hook_revision,
            reserve_bytes: config.storage.reserve_bytes,
            levels,
            store_check_wait: wukong_api::limits::STORE_CHECK_WAIT,
            accept_rollback,
            seq_skip: restore_info.new_channel_skip(),
            content_epoch: restore_history.epoch,
            ..shard_caches::default_config(Resources::available(), config.shards, config.storage.reserve_bytes)
        };
        let seed = Seed { keys: random_seed()?, jitter: random_seed()? };
        let header = Header { config: shard_config, boot, seed, started_at: clock.now() };
        let Header { config, boot, seed, started_at } = header.clone();
        let state_machine = Shard::new(config, boot, seed, started_at).map_err(StartError::Boot)?;
        let state_machine = state_machine.with_timeline(timeline_bytes).with_stopwatch(metrics::stopwatch);
        let inboxes = inboxes.clone();
        let tls_ports = tls_ports.by_shard.remove(0);
        let peers = peers();
        let origins = origins.clone();
        let proxies = proxies.clone();
        let refusal_log = refusal_log.clone();
        let hub = hub.clone();
        let topology = topology_sender.clone();
        let on_halt = on_halt.clone();
        // This closure runs on the shard's thread, because the listeners must be registered with its runtime.
        let parts = move || {
            Ok(ReactorParts {
                shard,
                store: Box::new(store),
                clock,
                inboxes,
                tcp: Acceptor::new(tcp)?,
                websocket: Acceptor::new(websocket)?,
                tls_ports: tls_ports.into_iter().map(Port::register).collect::<io::Result<_>>()?,
                sockets_max,
                origins,
                proxies,
                refusal_log,
                keepalive_interval: KEEPALIVE_INTERVAL,
                handshake_timeout: timeouts.handshake,
                peers,
                hooks: Some(hub),
                state,
                topology,
                on_halt,
            })
        };
        let name = format!("shard-{shard}");
        let thread = match &recorder {
            None => thread::spawn(name, Box::new(state_machine), Box::new(parts)),
            Some(recorder) => {
                let writer = recorder.start_recording(&header).map_err(StartError::Recorder)?;
                thread::spawn(name, Box::new(RecordingStateMachine::new(state_machine, writer)), Box::new(parts))
            }
        };
        shard_threads.push(thread.map_err(StartError::Threads)?);
    }

    let addresses = advertise::client_addresses(&config.external, listen_addrs);
    let extra_metrics = {
        let notifier = notifier.clone();
        let storage = storage.clone();
        let peers = peers();
        let jwt = jwt.clone();
        let retention = retention.clone();
        Box::new(move || {
            let mut metrics = metrics::storage_metrics(&storage);
            metrics.extend(peers.iter().flat_map(metrics::peer_metrics));
            metrics.extend(jwt.metrics());
            metrics.push(metrics::dropped_log_lines_metric());
            metrics.push(metrics::restore_epoch_metric(restore_history.epoch));
            metrics.push(metrics::notifications_metric(notifier.as_deref()));
            metrics.push(metrics::account_deletions_metric(retention.pending_account_deletions()));
            metrics
        })
    };
    let health_warnings = {
        let storage = storage.clone();
        Box::new(move || storage.health_warnings())
    };
    let http_settings = http::Settings {
        head_timeout: timeouts.http_head,
        send_wait_timeout: timeouts.http_send,
        data_id: data_id(topology.as_ref(), identity.store),
        restore_history,
        ..config.http_settings.clone()
    };
    let auth = http_settings.authenticator(config.manager_token.as_deref(), config.access.proxies.clone());
    let mut api = Api::new(shards_handle, auth, node_id, addresses.clone(), extra_metrics)
        .with_settings(http_settings)
        .with_user_auth(config.token_auth, hub.config().token_check, jwt.clone());
    api.cluster = cluster.clone();
    hub.runtime().spawn(chat_page::name_demo_users(api.core.clone(), config.demo_users.clone()));
    api.search = search;
    api.snapshots = Some(BackupSnapshots::new(storage.clone()));
    api.retention = retention;
    api.monitor = Some(Arc::new(monitor));
    api.hooks = hook_context(hub.clone(), &config);
    api.plugins = Some(plugins.clone());
    api.notifier = notifier;
    api.inspector = Some(Inspector::new(storage.clone(), inboxes.clone()));
    api.manager_addr = console_addr;
    api.files = config.files.clone().map(|options| Files::new(api.core.clone(), options));
    if let Some(files) = &api.files {
        hub.runtime().spawn(files.clone().sweep_periodically());
    }
    api.cross_origin_policy = cross_origin_policy(&config);
    api.health_warnings = health_warnings;
    let (http_shutdown, shutdown) = watch::channel(false);
    let api_port = ApiPort { listener: http_listeners.remove(0), tls: tls.https_credentials(HttpPort::Api) };
    let cluster_tasks = cluster.zip(incoming_rpcs).map(|(cluster, incoming_rpcs)| ClusterTasks {
        cluster,
        incoming_rpcs,
        adopted_topologies,
        storage: storage.clone(),
    });
    let serve = move |threads| {
        serve_http(
            (api_port, console_port, client_port),
            Arc::new(api),
            cluster_tasks,
            file_budget.api,
            threads,
            shutdown,
        )
    };
    let http_thread = IoThreads::start("http", config.http_threads, serve).map_err(StartError::Threads)?;
    plugins.start();
    if let Some(page) = chat_page {
        page.spawn(&tls, &chat_page::endpoints(&config, listen_addrs, &addresses), http_shutdown.subscribe());
    }
    Ok(Node {
        listen_addrs,
        addresses,
        file_budget,
        identity,
        incarnation,
        storage,
        tls,
        inboxes,
        states,
        shard_threads,
        http_shutdown,
        http_thread,
        links,
        link_thread,
        plugins,
        hub,
        jwt,
        hook_threads,
    })
}

/// Returns the feature levels for the shards. Fails if the data needs a higher level than `supported`.
fn check_levels(storage: &Storage, supported: u16, initial: u16) -> Result<FeatureLevels, StartError> {
    let stored = storage.check_level(supported)?;
    let active = stored.max(initial);
    if active < supported {
        tracing::info!(
            active,
            supported,
            "this version has a higher feature level; run `wukongim cluster upgrade` when all nodes have this version"
        );
    }
    Ok(FeatureLevels { supported, stored, initial })
}

/// Returns the id that tells the data of this server apart from that of others. It stays the same when nodes join or
/// leave, and when the standalone `store` becomes a cluster of one.
fn data_id(topology: Option<&Topology>, store: StoreId) -> String {
    let first_stores = topology.into_iter().flat_map(|topology| &topology.bootstrap_members);
    format!("{:x}", first_stores.map(|member| member.store.0).reduce(|a, b| a ^ b).unwrap_or(store.0))
}

fn random_seed() -> Result<[u8; 32], StartError> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).map_err(StartError::Entropy)?;
    Ok(bytes)
}

fn hook_context(hub: Arc<Hub>, config: &NodeConfig) -> http::HookContext {
    let body_options = config.webhooks.body_options;
    http::HookContext {
        shard_count: config.shards,
        slot_count: SLOTS,
        hub: Some(hub.clone()),
        receiver_name: Box::new(move |receiver| hub.receiver_name(receiver)),
        encode_body: Box::new(move |item| body_options.encode_body(std::slice::from_ref(item))),
    }
}

/// The inputs of the tasks that the first HTTP thread runs only on a cluster node.
struct ClusterTasks {
    cluster: Arc<Cluster>,
    incoming_rpcs: IncomingRpcs,
    adopted_topologies: watch::Receiver<Option<Arc<Topology>>>,
    storage: Arc<Storage>,
}

/// The listener of the HTTP API, and its certificate if it serves HTTPS.
struct ApiPort {
    listener: std::net::TcpListener,
    tls: Option<Arc<Credentials>>,
}

/// Serves the HTTP API, the console and the client API on `threads` until `shutdown`. The calling thread also accepts
/// the connections, serves node RPCs, runs the monitor, and follows the topology.
///
/// `connections` is the maximum number of connections for the API and the console together. The console gets up to a
/// quarter of them.
async fn serve_http(
    (api_port, console_port, client_port): (ApiPort, Option<ConsolePort>, Option<ClientApiPort>),
    api: Arc<Api>,
    cluster: Option<ClusterTasks>,
    mut connections: usize,
    threads: IoThreads,
    shutdown: watch::Receiver<bool>,
) -> io::Result<()> {
    let register = |listener: std::net::TcpListener| {
        listener.set_nonblocking(true)?;
        tokio::net::TcpListener::from_std(listener)
    };
    let listener = register(api_port.listener)?;
    tokio::spawn(http::run_monitor(api.clone()));
    if let Some(ClusterTasks { cluster, incoming_rpcs, adopted_topologies, storage }) = cluster {
        tokio::spawn(follow_topology(adopted_topologies, storage, cluster.clone()));
        tokio::spawn(http::serve_node_rpc(api.clone(), cluster, incoming_rpcs));
    }
    let router = http::router(api.clone());
    let head_timeout = api.settings.head_timeout;
    let mut client_task = None;
    if let Some(ClientApiPort { listener, tls, connections_max, options, .. }) = client_port {
        let listener = register(listener)?;
        let router = http::client::router(api.clone(), &options);
        let threads = threads.clone();
        let shutdown = shutdown.clone();
        let serve = http::serve(listener, tls, router, connections_max, head_timeout, threads, shutdown);
        client_task = Some(tokio::spawn(serve));
    }
    if let Some(ConsolePort { listener, tls, console, .. }) = console_port {
        let console_connections = (connections / 4).min(wukong_http::console::limits::CONNECTIONS_MAX);
        connections -= console_connections;
        let listener = register(listener)?;
        let router = console.router(api, router.clone());
        let threads = threads.clone();
        let shutdown = shutdown.clone();
        tokio::spawn(http::serve(listener, tls, router, console_connections, head_timeout, threads, shutdown));
    }
    http::serve(listener, api_port.tls, router, connections, head_timeout, threads, shutdown).await;
    // Returning ends all HTTP threads, so let the users' requests finish first.
    if let Some(task) = client_task {
        task.await?;
    }
    Ok(())
}

/// Returns the origins and host names that may use the HTTP API if no manager token is set. The configured external
/// addresses count as host names of this server.
fn cross_origin_policy(config: &NodeConfig) -> CrossOriginPolicy {
    let ExternalAddrs { ip, tcp_addr, ws_addr, wss_addr, intranet_tcp_addr } = &config.external;
    let advertised = [ip, tcp_addr, ws_addr, wss_addr, intranet_tcp_addr].into_iter().flatten();
    let hosts =
        advertised.filter_map(|address| Host::from_address(address)).chain(config.access.allowed_hosts.iter().cloned());
    CrossOriginPolicy { origins: config.access.allowed_origins.clone(), hosts: hosts.collect() }
}
