//! Derives the shards' hook configuration from the installed plugins. The `Send` hook becomes an interceptor, which
//! checks each message before the server accepts it. `PersistAfter` and `Receive` become feeds, which deliver messages
//! afterward.

use super::caller::{FixedResultCaller, PluginCaller};
use super::records::{MISSING_PLUGIN_RECEIVER, PluginRecords};
use super::shared::PluginFeeds;
use super::{Plugins, State, limits};
use crate::ConfigSource;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use wukong_api::api::hooks::HookResult;
use wukong_api::config::{ChannelTypes, FeedConfig, HookConfig, Interceptor};
use wukong_api::ids::{Feed, FeedKind, NodeId, Receiver};
use wukong_api::limits::INTERCEPT_TIMEOUT;
use wukong_proto::Text;

const NO_CHANNEL_TYPES: ChannelTypes = ChannelTypes::Only(Vec::new());

/// Registers a [`PluginCaller`] for each installed plugin with the hub, which routes hook calls to their receivers.
/// Then publishes the hook configuration to the shards.
pub(super) fn publish(plugins: &Arc<Plugins>, state: &State) {
    let hub = &plugins.context.hub;
    let options = &plugins.options;
    let records = &state.records;
    let mut config = HookConfig { plugin_version: records.shared.version, ..HookConfig::default() };
    // A plugin in `plugin.failClosed` is required. If it is not installed, add an interceptor that always fails, so
    // that messages are rejected.
    if let Some(plugin_no) = options.fail_closed.iter().find(|plugin_no| !records.installed.contains_key(*plugin_no)) {
        let missing = HookResult::Unavailable(format!("{plugin_no} is not installed").into());
        hub.register(MISSING_PLUGIN_RECEIVER, "plugin.failClosed", Arc::new(FixedResultCaller(missing)));
        config.interceptors.push(interceptor(MISSING_PLUGIN_RECEIVER, false));
    }
    let mut installed: Vec<_> = records.installed.iter().collect();
    installed.sort_by_key(|(plugin_no, plugin)| (Reverse(plugin.info.priority), *plugin_no));
    for (plugin_no, plugin) in installed {
        let receiver = plugin.receiver;
        hub.register(
            receiver,
            plugin_no,
            Arc::new(PluginCaller { plugins: plugins.clone(), plugin_no: plugin_no.clone() }),
        );
        let intercepts = state.serving_conn(plugin_no).is_some()
            || state.pending_startup.contains(plugin_no)
            || options.fail_closed.contains(plugin_no);
        if intercepts && plugin.info.has_method("Send") {
            let fail_open = options.fail_open.contains(plugin_no)
                || (options.fail_open_all && !options.fail_closed.contains(plugin_no));
            config.interceptors.push(interceptor(receiver, fail_open));
        }
    }
    config.feeds = active_feeds(plugins, state);
    // Keep the feeds of uninstalled plugins, so that their remaining hook tasks (undelivered events) go to
    // `PluginCaller`, which discards them. Otherwise, the tasks would stay on disk permanently. These feeds match no
    // channel type, so they get no new tasks. Skip reinstalled plugins: in a cluster, a reinstalled plugin gets its old
    // receiver id again, so `active_feeds` has already handled that id.
    let is_reinstalled = |receiver: &Receiver| records.installed.values().any(|plugin| plugin.receiver == *receiver);
    for receiver in state
        .uninstalled
        .iter()
        .map(|(receiver, _)| *receiver)
        .filter(|receiver| !is_reinstalled(receiver))
        .collect::<BTreeSet<_>>()
    {
        let feeds = [feed_config(receiver, FeedKind::Stored), receive_feed_config(receiver, Vec::new())];
        for feed in feeds {
            if config.feeds.iter().all(|active| active.feed != feed.feed) {
                config.feeds.push(FeedConfig { channel_types: NO_CHANNEL_TYPES, ..feed });
            }
        }
    }
    hub.configure(ConfigSource::Plugins, config);
}

/// Returns the feeds of the plugins of all nodes, and registers a caller for those that this node lacks. Their events
/// wait until this node has the plugin, or another node leads the slot.
fn active_feeds(plugins: &Arc<Plugins>, state: &State) -> Vec<FeedConfig> {
    let records = &state.records;
    let local = state.local_plugins();
    let mut feeds = plugins.remote_feeds(records);
    feeds.extend(local.iter().flat_map(|(plugin_no, feeds)| feeds.iter().map(move |feed| (*feed, plugin_no))));
    let mut configs = Vec::new();
    for (Feed { to, kind }, plugin_no) in feeds {
        if records.installed.values().all(|plugin| plugin.receiver != to) {
            let caller = PluginCaller { plugins: plugins.clone(), plugin_no: plugin_no.clone() };
            plugins.context.hub.register(to, plugin_no, Arc::new(caller));
        }
        if kind == FeedKind::Stored {
            configs.push(feed_config(to, kind));
        } else if let Some(bots) = records.bindings.get(plugin_no) {
            configs.push(receive_feed_config(to, bots.keys().map(|uid| Text::from(uid.as_str())).collect()));
        }
    }
    configs
}

impl State {
    /// Returns the plugins of this node, without those that are no longer expected to return (see `last_seen`).
    pub(super) fn local_plugins(&self) -> PluginFeeds {
        let present = self.records.installed.iter().filter(|(plugin_no, _)| self.last_seen.contains_key(*plugin_no));
        let with_feeds = present.map(|(plugin_no, plugin)| {
            let hooks = [("PersistAfter", FeedKind::Stored), ("Receive", FeedKind::Offline)].into_iter();
            let implemented = hooks.filter(|(method, _)| plugin.info.has_method(method));
            (plugin_no.clone(), implemented.map(|(_, kind)| Feed { to: plugin.receiver, kind }).collect())
        });
        with_feeds.collect()
    }
}

impl Plugins {
    /// Returns the nodes of the topology. A standalone node has none.
    pub(super) fn member_nodes(&self) -> Vec<NodeId> {
        let topology = self.context.cluster.as_ref().map(|cluster| cluster.topology());
        topology.iter().flat_map(|topology| &topology.nodes).map(|record| record.replica.node).collect()
    }

    /// Returns the feeds of the plugins of the other nodes, each with its plugin number.
    pub(super) fn remote_feeds<'a>(&self, records: &'a PluginRecords) -> BTreeMap<Feed, &'a String> {
        let others = self.member_nodes().into_iter().filter(|node| u64::from(node.0) != self.context.node_id);
        let plugins = others.flat_map(|node| records.shared.plugins_of(node));
        plugins.flat_map(|(plugin_no, feeds)| feeds.iter().map(move |feed| (*feed, plugin_no))).collect()
    }
}

/// Returns the interceptor settings for a plugin. The timeout is deliberately longer than `plugin.timeout`.
/// [`PluginCaller`] enforces `plugin.timeout` itself, because it must see that timeout expire to detect a hung plugin.
fn interceptor(receiver: Receiver, fail_open: bool) -> Interceptor {
    let fail_open = if fail_open { ChannelTypes::ALL } else { NO_CHANNEL_TYPES };
    Interceptor {
        receiver,
        timeout: INTERCEPT_TIMEOUT,
        concurrency: u32::MAX,
        channel_types: ChannelTypes::ALL,
        fail_open,
        checks_trusted: false,
    }
}

fn feed_config(receiver: Receiver, kind: FeedKind) -> FeedConfig {
    FeedConfig { max_backoff: limits::FEED_BACKOFF_MAX, ..FeedConfig::new(receiver, kind) }
}

/// Returns the feed for the `Receive` hook. The feed delivers only the messages for `bots` (the users that are bound to
/// the plugin), and no commands (`sync_once` messages).
fn receive_feed_config(receiver: Receiver, bots: Vec<Text>) -> FeedConfig {
    let max_retry_age = limits::RECEIVE_RETRY_AGE_MAX;
    FeedConfig {
        bots: Some(bots),
        commands: Some(Vec::new()),
        max_retry_age,
        ..feed_config(receiver, FeedKind::Offline)
    }
}
