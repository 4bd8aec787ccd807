//! Where the shards' calls meet those who make them, on two threads: `hooks` for what somebody may be waiting for, and `webhooks`
//! for what is told afterwards. That one yields the processor, so its bodies and system calls take the time that messages leave over.

use crate::call_history::{CallHistory, CallRecord, InFlightCall};
use crate::limits::{TEST_TIMEOUT, WEBHOOK_THREAD_NICE};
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

/// The event with which an operator tries a webhook.
const TEST_EVENT: &str = "webhook.test";

/// The end of a call. It is dropped when the call's time is over.
pub type CallFuture = Pin<Box<dyn Future<Output = HookResult> + Send>>;

/// Makes the calls to one receiver, each once.
pub trait HookCaller: Send + Sync {
    /// Runs on a thread of the hub, and must not block it.
    fn call(self: Arc<Self>, call: HookCall) -> CallFuture;

    /// Sends an event that tells of nothing. `None`: this kind of receiver takes no such event.
    fn send_test_event(self: Arc<Self>, _event: &'static str) -> Option<CallFuture> {
        None
    }
}

/// Who has a say in what the shards tell and ask. Checkers are asked in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConfigSource {
    Plugins,
    Webhooks,
    DataSource,
    Search,
}

/// A caller, and what operators know it by.
type NamedCaller = (String, Arc<dyn HookCaller>);

/// The hub's threads, by name. They end after [`Hub::stop`].
pub type HubThreads = [(&'static str, JoinHandle<io::Result<()>>); 2];

/// See the module.
pub struct Hub {
    inboxes: Vec<Arc<Inbox>>,
    runtime: Handle,
    webhook_runtime: Handle,
    stop: watch::Sender<bool>,
    log: Arc<ReceiverLog>,
    history: CallHistory,
    callers: Mutex<BTreeMap<Receiver, NamedCaller>>,
    configs: Mutex<BTreeMap<ConfigSource, HookConfig>>,
}

impl Hub {
    /// Starts the threads that make hook calls. The log reports a receiver as recovered after `recovery_delay` without
    /// a failed call.
    ///
    /// # Errors
    /// A thread or its event loop cannot be created.
    pub fn start(inboxes: Vec<Arc<Inbox>>, recovery_delay: Duration) -> io::Result<(Arc<Self>, HubThreads)> {
        let stop = watch::Sender::new(false);
        let (runtime, hooks_thread) = spawn_event_loop("hooks", 0, stop.subscribe())?;
        let (webhook_runtime, webhooks_thread) = spawn_event_loop("webhooks", WEBHOOK_THREAD_NICE, stop.subscribe())?;
        let (callers, configs) = (Mutex::default(), Mutex::default());
        let log = Arc::new(ReceiverLog::new(recovery_delay));
        let hub =
            Self { inboxes, runtime, webhook_runtime, stop, log, history: CallHistory::default(), callers, configs };
        Ok((Arc::new(hub), [("hooks", hooks_thread), ("webhooks", webhooks_thread)]))
    }

    /// Ends the threads and every task on them.
    pub fn stop(&self) {
        lock(&self.callers).clear();
        self.stop.send_replace(true);
    }

    /// For tasks of callers.
    #[must_use]
    pub const fn runtime(&self) -> &Handle {
        &self.runtime
    }

    /// From now on `caller` makes the calls to this receiver, which operators know by `name`.
    pub fn register(&self, receiver: Receiver, name: &str, caller: Arc<dyn HookCaller>) {
        lock(&self.callers).insert(receiver, (name.to_owned(), caller));
    }

    /// What operators call a receiver.
    #[must_use]
    pub fn receiver_name(&self, receiver: Receiver) -> String {
        lock(&self.callers).get(&receiver).map_or_else(|| default_name(receiver), |(name, _)| name.clone())
    }

    /// What one part wants, in place of what it wanted before. It holds for every call of the API that is made afterwards.
    pub fn configure(&self, source: ConfigSource, config: HookConfig) {
        let mut configs = lock(&self.configs);
        if *configs.entry(source).or_default() != config {
            configs.insert(source, config);
            let merged = merge_configs(&configs);
            self.inboxes.iter().for_each(|inbox| inbox.push_control(Control::Hooks(Box::new(merged.clone()))));
        }
    }

    /// The last calls to each receiver.
    #[must_use]
    pub fn recent_calls(&self) -> Vec<CallRecord> {
        self.history.all()
    }

    /// Sends each webhook a test event, once.
    pub async fn test_webhooks(&self) -> Vec<CallRecord> {
        let mut calls = Vec::new();
        for to in [Receiver::WEBHOOK, Receiver::AGENT_WEBHOOK] {
            let call = lock(&self.callers).get(&to).and_then(|(_, caller)| caller.clone().send_test_event(TEST_EVENT));
            let Some(call) = call else { continue };
            let in_flight = InFlightCall::new(to, TEST_EVENT, 0);
            // On the thread that the connection will stay with.
            let result =
                self.webhook_runtime.spawn(async { tokio::time::timeout(TEST_TIMEOUT, call).await.ok() }).await;
            let record = in_flight.finish(result.ok().flatten().as_ref());
            self.history.record(record.clone());
            calls.push(record);
        }
        calls
    }

    /// What all parts want.
    #[must_use]
    pub fn config(&self) -> HookConfig {
        merge_configs(&lock(&self.configs))
    }

    async fn execute(self: Arc<Self>, shard: ShardId, id: HookId, call: Box<HookCall>) {
        let caller = lock(&self.callers).get(&call.to).map(|(_, caller)| caller.clone());
        let in_flight = InFlightCall::from_call(&call);
        let result = match caller {
            Some(caller) => tokio::time::timeout(call.timeout, caller.call(*call)).await,
            None => Ok(HookResult::Unavailable("it has not started yet".into())),
        };
        self.history.record(in_flight.finish(result.as_ref().ok()));
        // That the time is over the core knows by itself.
        if let Ok(result) = result {
            self.inboxes[usize::from(shard.0)].push_control(Control::HookCompleted(id, result));
        }
    }
}

impl HookSink for Hub {
    fn call(self: Arc<Self>, shard: ShardId, id: HookId, call: Box<HookCall>) {
        let is_webhook = matches!(call.to, Receiver::WEBHOOK | Receiver::AGENT_WEBHOOK);
        let runtime = if is_webhook { &self.webhook_runtime } else { &self.runtime };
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
            _ => {}
        }
    }
}

/// A thread for tasks, whose nice value is so much above that of the process.
fn spawn_event_loop(
    name: &str,
    nice: i32,
    mut stop: watch::Receiver<bool>,
) -> io::Result<(Handle, JoinHandle<io::Result<()>>)> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    let thread = std::thread::Builder::new().name(name.to_owned()).spawn(move || {
        // On Linux this is of the thread alone. It is only about speed: a kernel that refuses changes nothing else.
        if cfg!(target_os = "linux") {
            let _ = rustix::process::nice(nice);
        }
        let _ = runtime.block_on(stop.wait_for(|stopped| *stopped));
        // A name that is being looked up must not keep the process.
        runtime.shutdown_background();
        Ok(())
    })?;
    Ok((handle, thread))
}

/// Dead letters outlast the setting that switched their receiver on. Built-in ones go by the section of their settings.
pub(crate) fn default_name(receiver: Receiver) -> String {
    match receiver {
        Receiver::WEBHOOK => "webhook".to_owned(),
        Receiver::AGENT_WEBHOOK => "agent.webhook".to_owned(),
        Receiver::BEFORE_SEND => "beforeSend".to_owned(),
        Receiver::TOKEN_CHECK => "tokenCheck".to_owned(),
        Receiver::SEARCH => "search".to_owned(),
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
    }
    merged.system_uids.sort();
    merged
}
