//! Routes hook calls from the shards to the [`HookCaller`] of each receiver, and returns the results. A *receiver* is a
//! webhook, a plugin or the search index.
//!
//! The `webhooks-N` threads deliver webhook events and push notifications. They have a lower scheduling priority, so
//! that encoding bodies and making system calls does not take CPU time from message processing. All calls of a shard
//! start on the same one, and all of them share the connections and limits of a receiver. The `hooks` thread runs all
//! other calls, including those that a client is waiting for.

use crate::call_history::{CallHistory, CallRecord, InFlightCall};
use crate::limits::{SHARDS_PER_WEBHOOK_THREAD, TEST_TIMEOUT, WEBHOOK_THREAD_NICE};
use crate::log::ReceiverLog;
use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::watch;
use wukong_api::api::hooks::{HookCall, HookResult};
use wukong_api::config::HookConfig;
use wukong_api::ids::{HookId, Receiver, ShardId};
use wukong_api::observation::Observation;
use wukong_net::inbox::{Control, HookSink, Inbox};
use wukong_util::sync::lock;

/// The name of the event that an operator sends to test a webhook.
const TEST_EVENT: &str = "webhook.test";

/// The future result of a hook call. The hub drops it when the call times out.
pub type CallFuture = Pin<Box<dyn Future<Output = HookResult> + Send>>;

/// Makes hook calls to one receiver. An implementation does not retry, because the shards handle retries.
pub trait HookCaller: Send + Sync {
    /// Starts a call. Runs on a hub thread and must not block.
    fn call(self: Arc<Self>, call: HookCall) -> CallFuture;

    /// Sends a test event without items. Returns `None` if this kind of receiver does not support test events.
    fn send_test_event(self: Arc<Self>, _event: &'static str) -> Option<CallFuture> {
        None
    }
}

/// A component that contributes to the shards' [`HookConfig`].
///
/// A component can add *feeds* and *interceptors*. A feed delivers one kind of event to one receiver. An interceptor is
/// a receiver that can reject a message. Interceptors run in the order of these variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConfigSource {
    /// The plugin host: interceptors and feeds of the installed plugins.
    Plugins,
    /// The webhook settings: feeds, the `beforeSend` interceptor and the token check.
    Webhooks,
    /// The backend's data source, which provides the list of system uids.
    DataSource,
    /// The built-in search: the feeds that send messages to the search indexes.
    Search,
    /// The feed of push notifications.
    Notifications,
}

/// The display name of a receiver, and the [`HookCaller`] that calls the receiver.
type NamedCaller = (String, Arc<dyn HookCaller>);

/// The names and join handles of the hub's threads. The threads exit after [`Hub::stop`].
pub type HubThreads = Vec<(&'static str, JoinHandle<io::Result<()>>)>;

/// Executes the shards' hook calls, and distributes the hook configuration to the shards. Each node has one hub.
pub struct Hub {
    /// The inbox of each shard, indexed by shard id.
    inboxes: Vec<Arc<Inbox>>,
    /// The runtime of the `hooks` thread.
    runtime: Handle,
    /// The runtimes of the low-priority `webhooks-N` threads.
    pub(crate) webhook_runtimes: Vec<Handle>,
    stop: watch::Sender<bool>,
    log: Arc<ReceiverLog>,
    history: CallHistory,
    callers: Mutex<BTreeMap<Receiver, NamedCaller>>,
    configs: Mutex<BTreeMap<ConfigSource, HookConfig>>,
}

impl Hub {
    /// Returns the number of webhook threads of a node with `shards` shards.
    #[must_use]
    pub fn webhook_threads(shards: usize) -> usize {
        (shards / SHARDS_PER_WEBHOOK_THREAD).max(1)
    }

    /// Creates the hub and starts its threads. `inboxes` is indexed by shard id. `recovery_delay` is the time
    /// without a failed call after which the log reports a receiver as recovered.
    ///
    /// # Errors
    /// Fails if a thread or its event loop cannot be created.
    pub fn start(inboxes: Vec<Arc<Inbox>>, recovery_delay: Duration) -> io::Result<(Arc<Self>, HubThreads)> {
        let stop = watch::Sender::new(false);
        let (runtime, hooks_thread) = spawn_event_loop("hooks", 0, stop.subscribe())?;
        let mut threads = vec![("hooks", hooks_thread)];
        let mut webhook_runtimes = Vec::new();
        for n in 0..Self::webhook_threads(inboxes.len()) {
            let (runtime, thread) = spawn_event_loop(&format!("webhooks-{n}"), WEBHOOK_THREAD_NICE, stop.subscribe())?;
            webhook_runtimes.push(runtime);
            threads.push(("webhooks", thread));
        }
        let callers = Mutex::default();
        let configs = Mutex::default();
        let log = Arc::new(ReceiverLog::new(recovery_delay));
        let hub =
            Self { inboxes, runtime, webhook_runtimes, stop, log, history: CallHistory::default(), callers, configs };
        Ok((Arc::new(hub), threads))
    }

    /// Stops the threads and cancels all their tasks.
    pub fn stop(&self) {
        lock(&self.callers).clear();
        self.stop.send_replace(true);
    }

    /// Returns the runtime of the `hooks` thread, on which other components can spawn background tasks.
    #[must_use]
    pub const fn runtime(&self) -> &Handle {
        &self.runtime
    }

    /// Sets the caller for `receiver`, replacing any previous one. Logs and the HTTP API show the receiver as `name`.
    pub fn register(&self, receiver: Receiver, name: &str, caller: Arc<dyn HookCaller>) {
        lock(&self.callers).insert(receiver, (name.to_owned(), caller));
    }

    /// Returns the display name of a receiver, or a default name if the receiver is not registered.
    #[must_use]
    pub fn receiver_name(&self, receiver: Receiver) -> String {
        lock(&self.callers).get(&receiver).map_or_else(|| default_name(receiver), |(name, _)| name.clone())
    }

    /// Replaces the configuration from `source` and, if it changed, sends the merged configuration to all shards.
    ///
    /// The change applies to every API call that starts after this method returns.
    pub fn configure(&self, source: ConfigSource, config: HookConfig) {
        let mut configs = lock(&self.configs);
        if *configs.entry(source).or_default() != config {
            configs.insert(source, config);
            let merged = merge_configs(&configs);
            self.inboxes.iter().for_each(|inbox| inbox.push_control(Control::Hooks(Box::new(merged.clone()))));
        }
    }

    /// Returns the most recent calls, grouped by receiver and newest first within each group.
    #[must_use]
    pub fn recent_calls(&self) -> Vec<CallRecord> {
        self.history.all()
    }

    /// Sends one test event to each configured webhook, without retries, and returns the results.
    pub async fn test_webhooks(&self) -> Vec<CallRecord> {
        let mut calls = Vec::new();
        for to in [Receiver::WEBHOOK, Receiver::AGENT_WEBHOOK] {
            let call = lock(&self.callers).get(&to).and_then(|(_, caller)| caller.clone().send_test_event(TEST_EVENT));
            let Some(call) = call else { continue };
            let in_flight = InFlightCall::new(to, TEST_EVENT, 0);
            // Run on a webhook thread, because a pooled connection stays on the runtime that opened it.
            let result =
                self.webhook_runtimes[0].spawn(async { tokio::time::timeout(TEST_TIMEOUT, call).await.ok() }).await;
            let record = in_flight.finish(result.ok().flatten().as_ref());
            self.history.record(record.clone());
            calls.push(record);
        }
        calls
    }

    /// Makes a call that no shard waits for, on the `hooks` thread. Returns `None` if the receiver is not registered or
    /// the call times out.
    pub async fn call_directly(&self, call: HookCall) -> Option<HookResult> {
        let caller = lock(&self.callers).get(&call.to)?.1.clone();
        let in_flight = InFlightCall::from_call(&call);
        let task = self.runtime.spawn(async { tokio::time::timeout(call.timeout, caller.call(call)).await.ok() });
        let result = task.await.ok().flatten();
        self.history.record(in_flight.finish(result.as_ref()));
        result
    }

    /// Returns the merged configuration of all sources.
    #[must_use]
    pub fn config(&self) -> HookConfig {
        merge_configs(&lock(&self.configs))
    }

    /// Makes one call, records it in the history and sends the result to the shard.
    #[tracing::instrument(name = "hook_call", level = "debug", skip_all, fields(shard = shard.0, id = id.0))]
    async fn execute(self: Arc<Self>, shard: ShardId, id: HookId, call: Box<HookCall>) {
        let caller = lock(&self.callers).get(&call.to).map(|(_, caller)| caller.clone());
        let in_flight = InFlightCall::from_call(&call);
        let result = match caller {
            Some(caller) => tokio::time::timeout(call.timeout, caller.call(*call)).await,
            None => Ok(HookResult::Unavailable("the receiver has not started yet".into())),
        };
        let record = in_flight.finish(result.as_ref().ok());
        let CallRecord { receiver, event, item_count, duration, outcome, error, .. } = &record;
        tracing::debug!(?receiver, event, item_count, ?duration, outcome, %error, "hook call finished");
        self.history.record(record);
        // Do not send a timeout to the shard, because the shard has its own timer for the call.
        if let Ok(result) = result {
            self.inboxes[usize::from(shard.0)].push_control(Control::HookCompleted(id, result));
        }
    }
}

impl HookSink for Hub {
    fn call(self: Arc<Self>, shard: ShardId, id: HookId, call: Box<HookCall>) {
        let is_webhook = matches!(call.to, Receiver::WEBHOOK | Receiver::AGENT_WEBHOOK | Receiver::NOTIFICATIONS);
        let webhook_runtime = &self.webhook_runtimes[usize::from(shard.0) % self.webhook_runtimes.len()];
        let runtime = if is_webhook { webhook_runtime } else { &self.runtime };
        runtime.spawn(self.clone().execute(shard, id, call));
    }

    fn log_observation(&self, shard: ShardId, observation: &Observation) {
        let log_health_change =
            |to, kind, error| self.log.on_health_changed(&self.runtime, shard, (self.receiver_name(to), kind), error);
        match observation {
            Observation::FeedHealthChanged { feed, error } => {
                log_health_change(feed.to, Some(feed.kind), error.as_str())
            }
            Observation::InterceptorHealthChanged { receiver, error } => {
                log_health_change(*receiver, None, error.as_str())
            }
            Observation::DeadLetter { feed, cause, .. } => {
                self.log.on_dead_letter(&self.receiver_name(feed.to), *feed, *cause)
            }
            // The other observations are not about hook receivers.
            _ => {}
        }
    }
}

/// Spawns a thread that runs a tokio runtime until `stop` is set. On Linux, `nice` is added to the thread's nice value.
fn spawn_event_loop(
    name: &str,
    nice: i32,
    mut stop: watch::Receiver<bool>,
) -> io::Result<(Handle, JoinHandle<io::Result<()>>)> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    let thread = std::thread::Builder::new().name(name.to_owned()).spawn(move || {
        wukong_util::platform::lower_thread_priority(nice);
        let _ = runtime.block_on(stop.wait_for(|stopped| *stopped));
        // Do not wait for blocking tasks: a pending DNS lookup must not delay the process exit.
        runtime.shutdown_background();
        Ok(())
    })?;
    Ok((handle, thread))
}

/// Returns the display name for a receiver that is not registered. A built-in receiver is named after its configuration
/// section.
///
/// Dead letters (events that are no longer retried) need such a name, because they remain after their receiver is
/// disabled.
#[must_use]
pub fn default_name(receiver: Receiver) -> String {
    match receiver {
        Receiver::WEBHOOK => "webhook".to_owned(),
        Receiver::AGENT_WEBHOOK => "agent.webhook".to_owned(),
        Receiver::BEFORE_SEND => "beforeSend".to_owned(),
        Receiver::TOKEN_CHECK => "tokenCheck".to_owned(),
        Receiver::SEARCH => "search".to_owned(),
        Receiver::NOTIFICATIONS => "notifications".to_owned(),
        Receiver(number) => format!("receiver {number}"),
    }
}

fn merge_configs(configs: &BTreeMap<ConfigSource, HookConfig>) -> HookConfig {
    let mut merged = HookConfig::default();
    for config in configs.values().cloned() {
        merged.feeds.extend(config.feeds);
        merged.interceptors.extend(config.interceptors);
        merged.system_uids.extend(config.system_uids);
        merged.token_check = merged.token_check.or(config.token_check);
        merged.batch_delay = merged.batch_delay.or(config.batch_delay);
        merged.plugin_version = merged.plugin_version.max(config.plugin_version);
    }
    merged.system_uids.sort();
    merged
}
