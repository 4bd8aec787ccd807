//! Where the shards' calls meet those who make them, on two threads: `hooks` for what somebody may be waiting for, and `webhooks`
//! for what is told afterwards. That one yields the processor, so its bodies and system calls take the time that messages leave over.

use crate::limits::{NICE, TEST_TIMEOUT};
use crate::log::Log;
use crate::past::{Begun, Past, PastCall};
use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::watch;
use wukong_api::api::hooks::{HookAnswer, HookCall};
use wukong_api::config::HookConfig;
use wukong_api::ids::{HookId, Receiver, ShardId};
use wukong_api::note::Note;
use wukong_net::inbox::{Control, Inbox, Outlet};
use wukong_util::sync::lock;

/// The event with which an operator tries a webhook.
const TEST_EVENT: &str = "webhook.test";

/// The end of a call. It is dropped when the call's time is over.
pub type Answering = Pin<Box<dyn Future<Output = HookAnswer> + Send>>;

/// Makes the calls to one receiver, each once.
pub trait Caller: Send + Sync {
    /// Runs on a thread of the hub, and must not block it.
    fn call(self: Arc<Self>, call: HookCall) -> Answering;

    /// Sends an event that tells of nothing. `None`: this kind of receiver takes no such event.
    fn test(self: Arc<Self>, _event: &'static str) -> Option<Answering> {
        None
    }
}

/// Who has a say in what the shards tell and ask. Checkers are asked in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    Plugins,
    Webhooks,
    DataSource,
    Search,
}

/// A caller, and what operators know it by.
type Named = (String, Arc<dyn Caller>);

/// The hub's threads, by name. They end after [`Hub::stop`].
pub type Threads = [(&'static str, JoinHandle<io::Result<()>>); 2];

/// See the module.
pub struct Hub {
    inboxes: Vec<Arc<Inbox>>,
    runtime: Handle,
    yielding: Handle,
    stop: watch::Sender<bool>,
    log: Arc<Log>,
    past: Past,
    callers: Mutex<BTreeMap<Receiver, Named>>,
    parts: Mutex<BTreeMap<Part, HookConfig>>,
}

impl Hub {
    /// Starts the threads that make hook calls. The log reports a receiver as recovered after `recovery_delay` without
    /// a failed call.
    ///
    /// # Errors
    /// A thread or its event loop cannot be created.
    pub fn start(inboxes: Vec<Arc<Inbox>>, recovery_delay: Duration) -> io::Result<(Arc<Self>, Threads)> {
        let stop = watch::Sender::new(false);
        let (runtime, hooks) = event_loop("hooks", 0, stop.subscribe())?;
        let (yielding, webhooks) = event_loop("webhooks", NICE, stop.subscribe())?;
        let (callers, parts) = (Mutex::default(), Mutex::default());
        let log = Arc::new(Log::new(recovery_delay));
        let hub = Self { inboxes, runtime, yielding, stop, log, past: Past::default(), callers, parts };
        Ok((Arc::new(hub), [("hooks", hooks), ("webhooks", webhooks)]))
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
    pub fn serve(&self, receiver: Receiver, name: &str, caller: Arc<dyn Caller>) {
        lock(&self.callers).insert(receiver, (name.to_owned(), caller));
    }

    /// What operators call a receiver.
    #[must_use]
    pub fn name(&self, receiver: Receiver) -> String {
        lock(&self.callers).get(&receiver).map_or_else(|| usual_name(receiver), |(name, _)| name.clone())
    }

    /// What one part wants, in place of what it wanted before. It holds for every call of the API that is made afterwards.
    pub fn configure(&self, part: Part, config: HookConfig) {
        let mut parts = lock(&self.parts);
        if *parts.entry(part).or_default() != config {
            parts.insert(part, config);
            let all = together(&parts);
            self.inboxes.iter().for_each(|inbox| inbox.control(Control::Hooks(Box::new(all.clone()))));
        }
    }

    /// The last calls to each receiver.
    #[must_use]
    pub fn last_calls(&self) -> Vec<PastCall> {
        self.past.all()
    }

    /// Sends each webhook a test event, once.
    pub async fn test(&self) -> Vec<PastCall> {
        let mut calls = Vec::new();
        for to in [Receiver::WEBHOOK, Receiver::AGENT_WEBHOOK] {
            let call = lock(&self.callers).get(&to).and_then(|(_, caller)| caller.clone().test(TEST_EVENT));
            let Some(call) = call else { continue };
            let begun = Begun::new(to, TEST_EVENT, 0);
            // On the thread that the connection will stay with.
            let answer = self.yielding.spawn(async { tokio::time::timeout(TEST_TIMEOUT, call).await.ok() }).await;
            let ended = begun.end(answer.ok().flatten().as_ref());
            self.past.keep(ended.clone());
            calls.push(ended);
        }
        calls
    }

    /// What all parts want.
    #[must_use]
    pub fn config(&self) -> HookConfig {
        together(&lock(&self.parts))
    }

    async fn carry_out(self: Arc<Self>, shard: ShardId, id: HookId, call: Box<HookCall>) {
        let caller = lock(&self.callers).get(&call.to).map(|(_, caller)| caller.clone());
        let begun = Begun::of(&call);
        let answer = match caller {
            Some(caller) => tokio::time::timeout(call.within, caller.call(*call)).await,
            None => Ok(HookAnswer::Unavailable("it has not started yet".into())),
        };
        self.past.keep(begun.end(answer.as_ref().ok()));
        // That the time is over the core knows by itself.
        if let Ok(answer) = answer {
            self.inboxes[usize::from(shard.0)].control(Control::HookAnswered(id, answer));
        }
    }
}

impl Outlet for Hub {
    fn call(self: Arc<Self>, shard: ShardId, id: HookId, call: Box<HookCall>) {
        let yields = matches!(call.to, Receiver::WEBHOOK | Receiver::AGENT_WEBHOOK);
        let runtime = if yields { &self.yielding } else { &self.runtime };
        runtime.spawn(self.clone().carry_out(shard, id, call));
    }

    fn note(&self, shard: ShardId, note: &Note) {
        let turned = |to, kind, error| self.log.turned(&self.runtime, shard, (self.name(to), kind), error);
        match note {
            Note::FeedTurned { feed, error } => turned(feed.to, Some(feed.kind), error.as_str()),
            Note::CheckerTurned { receiver, error } => turned(*receiver, None, error.as_str()),
            Note::DeadLetter { feed, cause, .. } => self.log.dead_letter(&self.name(feed.to), *feed, *cause),
            _ => {}
        }
    }
}

/// A thread for tasks, whose nice value is so much above that of the process.
fn event_loop(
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
pub(crate) fn usual_name(receiver: Receiver) -> String {
    match receiver {
        Receiver::WEBHOOK => "webhook".to_owned(),
        Receiver::AGENT_WEBHOOK => "agent.webhook".to_owned(),
        Receiver::BEFORE_SEND => "beforeSend".to_owned(),
        Receiver::TOKEN_CHECK => "tokenCheck".to_owned(),
        Receiver::SEARCH => "search".to_owned(),
        Receiver(number) => format!("receiver {number}"),
    }
}

fn together(parts: &BTreeMap<Part, HookConfig>) -> HookConfig {
    let mut all = HookConfig::default();
    for part in parts.values().cloned() {
        all.feeds.extend(part.feeds);
        all.checkers.extend(part.checkers);
        all.system_uids.extend(part.system_uids);
        all.token_check = all.token_check.or(part.token_check);
        all.gather = all.gather.or(part.gather);
    }
    all.system_uids.sort();
    all
}
