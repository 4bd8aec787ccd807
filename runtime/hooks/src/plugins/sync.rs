//! Stores the shared state in a setting group, and keeps this node's cache of it current
//! (docs/internals/membership.md, "Plugin settings").

use super::error::{PluginError, Result};
use super::records::PluginRecords;
use super::shared::{EntryKey, EntryValues, SharedState};
use super::{PluginRpc, Plugins, limits};
use std::sync::Arc;
use tokio::time::{Instant, sleep, timeout};
use wukong_api::error::Refusal;
use wukong_api::ids::NodeId;
use wukong_net::concurrent;
use wukong_net::setting_group::{ATTEMPTS_MAX, RETRY_BACKOFF, SettingGroup};
use wukong_net::shards::refusal_text;
use wukong_util::sync::lock;

/// The name of the setting group.
const GROUP: &str = "plugins";

/// A change of the shared state in a copy of the records. It runs again if another node has made a change meanwhile.
type Change = dyn Fn(&mut PluginRecords) -> Result<()> + Send + Sync;

impl Plugins {
    /// Sets the entry `key` to the result of `values` on all nodes. A changed configuration is also sent to the running
    /// plugin. The change completes even if the returned future is dropped.
    pub(super) async fn apply_change(
        self: &Arc<Self>,
        key: EntryKey,
        values: impl Fn(&PluginRecords) -> Result<Option<EntryValues>> + Send + Sync + 'static,
    ) -> Result<()> {
        let plugins = self.clone();
        let changed = key.clone();
        let task = tokio::spawn(async move {
            let change = move |records: &mut PluginRecords| {
                let values = values(records)?;
                records.shared.set_within_limit(changed.clone(), values)
            };
            plugins.commit(Some(&key), &change).await?;
            let (refreshed, pushed) = tokio::join!(plugins.refresh_other_nodes(), plugins.push_config(&key));
            plugins.check_slots_updated(&refreshed?).await.and(pushed)
        });
        task.await.unwrap_or(Err(PluginError::Stopping))
    }

    /// Sets the entry `key` on all nodes. `None` removes it.
    pub(super) async fn set_entry(self: &Arc<Self>, key: EntryKey, values: Option<EntryValues>) -> Result<()> {
        let change = move |records: &mut PluginRecords| {
            records.shared.set(key.clone(), values.clone());
            Ok(())
        };
        self.commit(None, &change).await?;
        self.refresh_other_nodes().await.map(drop)
    }

    /// Reads the committed shared state into the records, and sends changed configurations to the running plugins.
    ///
    /// # Errors
    /// Returns an error if the slot is unavailable, or if the records cannot be written.
    pub async fn refresh(self: &Arc<Self>) -> Result<()> {
        self.commit(None, &|_| Ok(())).await
    }

    /// Returns this node's cache of the shared state.
    #[must_use]
    pub fn cached_state(&self) -> SharedState {
        self.records().shared.clone()
    }

    /// Copies the changes that this node has missed from the caches of `running_nodes`. Unlike [`Self::refresh`], this
    /// needs no slot leader.
    pub async fn catch_up(self: &Arc<Self>, running_nodes: Vec<NodeId>) {
        let Some(cluster) = &self.context.cluster else { return };
        let calls = concurrent::map(running_nodes, concurrent::ALL, |node| {
            timeout(limits::CACHE_FETCH_TIMEOUT, cluster.call::<SharedState>(node, &PluginRpc::PluginCache))
        });
        // A failed call must not prevent the start. The first refresh reads the changes too.
        let caches = calls.await.into_iter().flatten().flatten();
        let mut cached_version = self.cached_version.lock().await;
        *cached_version = None;
        let shared = caches.fold(self.cached_state(), |shared, cache| shared.or_newer(&cache));
        if let Err(error) = self.cache(shared, None).await {
            tracing::warn!(%error, "failed to store the plugin settings of the other nodes; using the cached ones");
        }
    }

    /// Copies the caches of the linked nodes. The group's slot may have no leader until then, because a node with an
    /// outdated cache does not campaign.
    async fn catch_up_with_linked_nodes(self: &Arc<Self>) {
        let Some(cluster) = &self.context.cluster else { return };
        let nodes = Vec::from_iter(cluster.links().iter().map(|link| link.node));
        self.catch_up(nodes).await;
    }

    /// Applies `change` to the committed shared state, and caches the result. The caller sends the configuration of
    /// `own_key` to its plugin.
    async fn commit(self: &Arc<Self>, own_key: Option<&EntryKey>, change: &Change) -> Result<()> {
        if let Some(error) = self.context.cluster.as_ref().and_then(|cluster| cluster.isolation_error()) {
            return Err(PluginError::NotChanged(error));
        }
        let group = SettingGroup { core: &self.context.core, name: GROUP.into() };
        let mut cached_version = self.cached_version.lock().await;
        for _ in 0..ATTEMPTS_MAX {
            let read = group.read(*cached_version).await;
            let (version, mut rows) = read.map_err(|refusal| PluginError::NotChanged(refusal_text(refusal)))?;
            let mut records = PluginRecords::clone(&self.records());
            if *cached_version == Some(version) {
                rows = records.shared.to_rows()?;
            } else {
                records.set_shared(SharedState::from_rows(&rows)?.or_newer(&records.shared));
            }
            change(&mut records)?;
            let new_rows = records.shared.to_rows()?;
            match group.write(version, &rows, &new_rows).await {
                Ok(version) => {
                    self.cache(records.shared, own_key).await?;
                    *cached_version = Some(version);
                    return Ok(());
                }
                Err(Refusal::Busy) => sleep(RETRY_BACKOFF).await,
                Err(refusal) => return Err(PluginError::Refused(refusal)),
            }
        }
        Err(PluginError::NotChanged(refusal_text(Refusal::Busy)))
    }

    /// Writes `shared` to the records, and sends the changed configurations except `own_key` to the running plugins.
    async fn cache(self: &Arc<Self>, shared: SharedState, own_key: Option<&EntryKey>) -> Result<()> {
        let before = self.records();
        if before.shared == shared {
            return Ok(());
        }
        let replace = |records: &mut PluginRecords| {
            records.set_shared(shared);
            Ok(())
        };
        self.update_records(replace).await?;
        for (plugin_no, plugin) in &self.records().installed {
            let key = EntryKey::Config { no: plugin_no.clone() };
            if own_key != Some(&key)
                && before.installed.get(plugin_no).is_none_or(|previous| previous.config_json() != plugin.config_json())
                && let Err(reason) = self.push_config(&key).await
            {
                tracing::warn!(plugin = %plugin_no, error = %reason, "failed to apply replicated plugin config");
            }
        }
        Ok(())
    }

    /// Stores the list of this node's plugins if it has changed, so that the other nodes create their events too.
    async fn announce_plugins(self: &Arc<Self>) -> Result<()> {
        let Some(node) = self.context.cluster.as_ref().map(|cluster| cluster.node()) else { return Ok(()) };
        let plugins = lock(&self.state).local_plugins();
        if self.records().shared.plugins_of(node).eq(&plugins) {
            return Ok(());
        }
        let values = (!plugins.is_empty()).then(|| EntryValues { plugins, ..EntryValues::default() });
        self.set_entry(EntryKey::Node(node), values).await
    }

    /// Refreshes the cache when the node is ready. In a cluster, never returns, and repeats the refresh periodically
    /// and whenever the links or the topology change, because this node may then have missed a `PluginRefresh`.
    pub(super) async fn follow_shared_state(self: Arc<Self>) {
        let mut last_view = None;
        let mut refresh_at = Instant::now();
        let mut failures = 0_u64;
        let mut catch_up_at = Instant::now() + limits::SYNC_RETRY_BACKOFF;
        while self.context.core.not_ready_reason().is_some() {
            if Instant::now() >= catch_up_at {
                self.catch_up_with_linked_nodes().await;
                catch_up_at = Instant::now() + limits::SYNC_RETRY_BACKOFF;
            }
            sleep(limits::READY_POLL_INTERVAL).await;
        }
        loop {
            let view = self.context.cluster.as_ref().map(|cluster| (cluster.links(), cluster.topology().version));
            let step = async {
                if view != last_view || Instant::now() >= refresh_at {
                    // The plugins of a removed node no longer count.
                    self.update(|_| ());
                    self.refresh().await?;
                    last_view = view;
                    refresh_at = Instant::now() + limits::REFRESH_INTERVAL;
                }
                self.announce_plugins().await
            };
            match step.await {
                Ok(()) if self.context.cluster.is_none() => return,
                Ok(()) => failures = 0,
                Err(error) => {
                    failures += 1;
                    self.catch_up_with_linked_nodes().await;
                    if failures == limits::SYNC_FAILURES_BEFORE_WARNING {
                        tracing::warn!(%error, "failed to refresh the plugin settings; using the cached ones");
                    }
                }
            }
            sleep(if failures == 0 { limits::SYNC_INTERVAL } else { limits::SYNC_RETRY_BACKOFF }).await;
        }
    }
}
