//! Drives deletions to their end, step by step, and goes through all channels now and then to enforce their rules (docs/retention.md).
//! What goes is decided in the core. Nothing is kept here: work that a crash cut short begins again, and finds less to do.

mod erase;
mod limits;

pub use erase::Erased;

use serde::Serialize;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use wukong_api::api::hooks::HookRequest;
use wukong_api::api::retention::{Deletion, RetentionAnswer, RetentionRequest, Selection};
use wukong_api::api::{ApiAnswer, ApiRequest};
use wukong_api::error::Refusal;
use wukong_api::ids::{ChannelKey, SlotId};
use wukong_api::store::retention::Rule;
use wukong_hooks::search::Search;
use wukong_net::shards::{Core, refusal_text};
use wukong_proto::{ReasonCode, Text};
use wukong_storage::{Compacted, Storage};
use wukong_util::sync::lock;

const UNEXPECTED: Refusal = Refusal::invalid("the core gave an answer of another call");

/// What the operator chose.
#[derive(Clone, Copy, Debug)]
pub struct RetentionOptions {
    /// Between two passes.
    pub interval: Duration,
    /// For so long the rows of a deleted message stay.
    pub prune_delay: Duration,
}

/// What one pass through the channels did.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Pass {
    pub channels: u64,
    pub deleted: u64,
    /// Channels that keep more than their rule because a receiver has not been told of it.
    pub held: u64,
    /// Channels and slots that could not be seen to, and why the last one could not.
    pub failed: u64,
    pub error: String,
    pub took_ms: u64,
    #[serde(skip)]
    rest_due: Duration,
}

impl Pass {
    fn note(&mut self, what: impl FnOnce() -> String, result: Result<(), Refusal>) {
        if let Err(why) = result {
            (self.failed, self.error) = (self.failed + 1, format!("{}: {}", what(), refusal_text(why)));
        }
    }
}

/// See the module.
pub struct Retention {
    core: Arc<dyn Core>,
    slots: u16,
    shards: u8,
    storage: Weak<Storage>,
    search: Option<Arc<Search>>,
    places: Arc<Semaphore>,
    /// Held for a pass.
    turn: tokio::sync::Mutex<()>,
    last_pass: Mutex<Option<Pass>>,
}

impl Retention {
    #[must_use]
    pub fn new(
        core: Arc<dyn Core>,
        slots: u16,
        shards: u8,
        storage: Weak<Storage>,
        search: Option<Arc<Search>>,
    ) -> Arc<Self> {
        let (places, (turn, last_pass)) = (Arc::new(Semaphore::new(limits::AT_ONCE)), Default::default());
        Arc::new(Self { core, slots, shards, storage, search, places, turn, last_pass })
    }

    /// Runs work to its end, also when its caller hangs up.
    pub(crate) async fn to_the_end<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, Refusal>> + Send + 'static,
    ) -> Result<T, Refusal> {
        let place = self.places.clone().acquire_owned().await;
        tokio::spawn(async move { (work.await, place).0 }).await.map_err(|_| Refusal::Timeout)?
    }

    /// A call that may be repeated, and is while a leader changes.
    async fn ask(&self, request: ApiRequest) -> Result<ApiAnswer, Refusal> {
        for _ in 0..limits::TRIES {
            if let Ok(waiting) = self.core.call(request.clone())
                && let Ok(Ok(answer)) = timeout(wukong_api::limits::CALL + limits::PAUSE, waiting).await
            {
                match answer {
                    ApiAnswer::Refused(Refusal::Busy | Refusal::Timeout | Refusal::Reason(ReasonCode::RATE_LIMIT)) => {}
                    ApiAnswer::Refused(why) => return Err(why),
                    answer => return Ok(answer),
                }
            }
            sleep(limits::PAUSE).await;
        }
        Err(Refusal::Timeout)
    }

    async fn step(&self, request: RetentionRequest) -> Result<RetentionAnswer, Refusal> {
        let answer = self.ask(ApiRequest::Retention(Box::new(request))).await?;
        if let ApiAnswer::Retention(answer) = answer { Ok(*answer) } else { Err(UNEXPECTED) }
    }

    async fn advance(&self, deletion: Deletion) -> Result<Deletion, Refusal> {
        let answer = self.step(RetentionRequest::Delete(deletion)).await?;
        if let RetentionAnswer::Delete(next) = answer { Ok(next) } else { Err(UNEXPECTED) }
    }

    /// Returns how many messages went, or would go.
    pub(crate) async fn delete(
        &self,
        channel: ChannelKey,
        selection: Selection,
        dry_run: bool,
    ) -> Result<u64, Refusal> {
        let mut deletion = Deletion::new(channel, selection);
        deletion.dry_run = dry_run;
        while !deletion.is_done() {
            deletion = self.advance(deletion).await?;
        }
        Ok(deletion.count)
    }

    /// The rules of a channel id by type; of the empty id those of types and, as type 0, that of all.
    pub(crate) async fn rules(&self, id: Text) -> Result<Vec<(u8, Rule)>, Refusal> {
        let answer = self.step(RetentionRequest::Rules { id }).await?;
        if let RetentionAnswer::Rules(rules) = answer { Ok(rules) } else { Err(UNEXPECTED) }
    }

    /// The next channels of a slot that have a log; none behind the last.
    async fn channels(&self, slot: SlotId, after: &mut Option<ChannelKey>) -> Result<Option<Vec<ChannelKey>>, Refusal> {
        let request = ApiRequest::Hooks(HookRequest::Channels { slot, after: after.take() });
        let ApiAnswer::Channels(page) = self.ask(request).await? else { return Err(UNEXPECTED) };
        *after = page.last().cloned();
        Ok(after.is_some().then_some(page))
    }

    async fn local(&self, slot: SlotId) -> Result<(bool, u64), Refusal> {
        let answer = self.step(RetentionRequest::Local { slot }).await?;
        if let RetentionAnswer::Local { leads, unpruned } = answer { Ok((leads, unpruned)) } else { Err(UNEXPECTED) }
    }

    /// Logs of this node that may still have rows of deleted messages.
    pub(crate) async fn unpruned(&self) -> Result<u64, Refusal> {
        let mut all = 0;
        // Each of the first slots is at another shard.
        for slot in 0..u16::from(self.shards) {
            all += self.local(SlotId(slot)).await?.1;
        }
        Ok(all)
    }

    pub(crate) fn last_pass(&self) -> Option<Pass> {
        lock(&self.last_pass).clone()
    }

    /// Runs as long as the node does.
    pub async fn keep_up(self: Arc<Self>, interval: Duration) {
        sleep(interval.min(limits::FIRST_PASS)).await;
        loop {
            if self.core.not_ready().is_some() {
                sleep(limits::PAUSE).await;
                continue;
            }
            self.pass(false).await;
            sleep(interval).await;
        }
    }

    /// Enforces the rules in `all` slots, or in those that this node leads.
    pub(crate) async fn pass(&self, all: bool) -> Pass {
        let _turn = self.turn.lock().await;
        let (began, mut pass) = (Instant::now(), Pass::default());
        for slot in (0..self.slots).map(SlotId) {
            let result = self.enforce_slot(slot, all, &mut pass).await;
            pass.note(|| format!("slot {slot}"), result);
        }
        pass.note(|| "search".to_owned(), self.prune_index(false).await);
        pass.took_ms = began.elapsed().as_millis() as u64;
        if pass.failed > 0 {
            tracing::warn!("retention left {} channels or slots for its next pass; {}", pass.failed, pass.error);
        }
        if pass.deleted + pass.held > 0 {
            let Pass { deleted, held, .. } = pass;
            tracing::info!("retention deleted {deleted} messages; {held} channels keep more for hooks that wait");
        }
        lock(&self.last_pass).insert(pass).clone()
    }

    async fn enforce_slot(&self, slot: SlotId, all: bool, pass: &mut Pass) -> Result<(), Refusal> {
        let mut after = None;
        while (all || self.local(slot).await?.0)
            && let Some(channels) = self.channels(slot, &mut after).await?
        {
            let mut rules = self.rules(Text::EMPTY).await?;
            for channel in channels {
                match self.enforce(&channel, &mut rules, pass).await {
                    // Each of the slot's other channels would be waited for as long.
                    Err(Refusal::Timeout) => return Err(Refusal::Timeout),
                    result => pass.note(|| format!("channel {}", channel.id), result),
                }
            }
        }
        Ok(())
    }

    async fn enforce(&self, channel: &ChannelKey, rules: &mut Vec<(u8, Rule)>, pass: &mut Pass) -> Result<(), Refusal> {
        let usual = |rules: &[(u8, Rule)]| {
            let rule = rules.iter().rfind(|(kind, _)| [0, channel.kind].contains(kind));
            Selection::Rule(rule.map(|(_, rule)| *rule).unwrap_or_default())
        };
        let mut deletion = Deletion::new(channel.clone(), usual(rules));
        pass.channels += 1;
        loop {
            let (began, before) = (Instant::now(), deletion.count);
            deletion = self.advance(deletion).await?;
            pass.deleted += deletion.count - before;
            pass.rest_due += began.elapsed() * limits::REST;
            if pass.rest_due >= limits::REST_MIN {
                sleep(std::mem::take(&mut pass.rest_due).min(limits::PAUSE)).await;
            }
            if deletion.is_done() {
                pass.held += u64::from(deletion.held);
                return Ok(());
            }
            // A rule that is taken back stops with the step under way.
            *rules = self.rules(Text::EMPTY).await?;
            deletion.selection = usual(rules);
        }
    }

    /// Takes deleted messages out of this node's search index; `rewrite`: and their words out of its file.
    async fn prune_index(&self, rewrite: bool) -> Result<(), Refusal> {
        let Some(search) = &self.search else { return Ok(()) };
        let refused = |error: wukong_hooks::search::Error| Refusal::Invalid(error.to_string().into());
        for slot in (0..self.slots).map(SlotId) {
            let mut rest = Some(0);
            while let Some(from) = rest {
                let answer = self.step(RetentionRequest::Deletions { slot, from }).await?;
                let RetentionAnswer::Deletions { page, next } = answer else { return Err(UNEXPECTED) };
                search.prune(page).await.map_err(refused)?;
                rest = next;
            }
        }
        if rewrite { search.rewrite().await.map_err(refused) } else { Ok(()) }
    }

    /// Writes the files of this node anew, without what was pruned.
    pub(crate) async fn compact(&self) -> Result<Compacted, Refusal> {
        let done = self.storage.upgrade().ok_or(Refusal::Busy)?.compact();
        let compacted = done.await.map_err(|_| Refusal::Busy)?.map_err(|why| Refusal::Invalid(why.into()))?;
        self.prune_index(true).await.map(|()| compacted)
    }
}
