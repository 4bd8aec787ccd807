//! Confirms that the leaders of all slots create the events of this node's plugins. A disconnected leader cannot know
//! of a new plugin, so an installation is incomplete until then. The plugin is called in the meantime.

use super::error::Result;
use super::shared::{Entry, EntryKey};
use super::{Plugins, State, limits};
use std::sync::Arc;
use tokio::time::sleep;
use wukong_api::ids::NodeId;
use wukong_util::sync::lock;

impl State {
    /// Returns the stored list of the plugins of `node`, if it has a plugin that is not confirmed.
    fn unconfirmed_entry(&self, node: NodeId) -> Option<&Entry> {
        let entry = self.records.shared.entries.iter().find(|entry| entry.key == EntryKey::Node(node))?;
        (entry.values.plugins != self.confirmed).then_some(entry)
    }

    /// Forgets the confirmations of the plugins that the stored list of `node` no longer has.
    pub(super) fn prune_confirmed(&mut self, node: NodeId) {
        let shared = &self.records.shared;
        self.confirmed.retain(|plugin_no, feeds| shared.plugins_of(node).any(|stored| stored == (plugin_no, &*feeds)));
    }
}

impl Plugins {
    /// Returns the numbers of this node's plugins for which a slot leader may create no events.
    pub(super) fn unconfirmed_plugins(&self, state: &State) -> Vec<String> {
        if self.context.cluster.is_none() {
            return Vec::new();
        }
        let with_feeds = state.local_plugins().into_iter().filter(|(_, feeds)| !feeds.is_empty());
        with_feeds.filter(|(no, feeds)| state.confirmed.get(no) != Some(feeds)).map(|(no, _)| no).collect()
    }

    /// Returns a warning if the installation of a plugin on this node is not confirmed.
    #[must_use]
    pub fn installation_warning(&self) -> Option<String> {
        let node = self.context.node_id;
        let plugins = self.unconfirmed_plugins(&lock(&self.state)).join(", ");
        let remedy = "If they are new, they can miss events. Reconnect or remove the unreachable nodes.";
        (!plugins.is_empty())
            .then(|| format!("not all slot leaders have confirmed the plugins {plugins} of node {node}. {remedy}"))
    }

    /// Confirms the stored list of this node's plugins at startup and after each change. Never returns in a cluster.
    pub(super) async fn confirm_installations(self: Arc<Self>) {
        let Some(node) = self.context.cluster.as_ref().map(|cluster| cluster.node()) else { return };
        loop {
            self.wait_until(|state| state.unconfirmed_entry(node).is_some()).await;
            if let Err(error) = self.confirm_stored_list(node).await {
                tracing::debug!(%error, "failed to confirm the installed plugins; retrying");
                sleep(limits::SYNC_RETRY_BACKOFF).await;
            }
        }
    }

    async fn confirm_stored_list(self: &Arc<Self>, node: NodeId) -> Result<()> {
        let entry = lock(&self.state).unconfirmed_entry(node).cloned();
        let updated = self.refresh_other_nodes().await?;
        self.check_slots_updated(&updated).await?;
        self.update(|state| {
            // If the list has changed meanwhile, the other nodes may have read either version.
            if let Some(entry) = entry.filter(|entry| state.unconfirmed_entry(node) == Some(entry)) {
                state.confirmed = entry.values.plugins;
            }
        });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::shared::{EntryValues, PluginFeeds};
    use super::*;

    #[test]
    fn reinstalled_plugin_needs_new_confirmation() {
        let list = |nos: &[&str]| PluginFeeds::from_iter(nos.iter().map(|no| ((*no).to_owned(), Vec::new())));
        let (mut state, node) = (State { confirmed: list(&["a", "b"]), ..State::default() }, NodeId(1));
        for (plugins, is_confirmed) in [(list(&["a", "b"]), true), (list(&["a"]), true), (list(&["a", "b"]), false)] {
            let values = EntryValues { plugins, ..EntryValues::default() };
            Arc::make_mut(&mut state.records).shared.set(EntryKey::Node(node), Some(values));
            state.prune_confirmed(node);
            assert_eq!(state.unconfirmed_entry(node).is_none(), is_confirmed);
        }
    }
}
