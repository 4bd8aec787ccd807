//! Derives the shards' hook configuration from the installed plugins. The `Send` hook becomes an interceptor, which
//! checks each message before the server accepts it. `PersistAfter` and `Receive` become feeds, which deliver messages
//! afterward.

use super::caller::{FixedResultCaller, PluginCaller};
use super::records::MISSING_PLUGIN_RECEIVER;
use super::{Plugins, State, limits};
use crate::ConfigSource;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use wukong_api::api::hooks::HookResult;
use wukong_api::config::{ChannelTypes, FeedConfig, HookConfig, Interceptor};
use wukong_api::ids::{FeedKind, Receiver};
use wukong_api::limits::INTERCEPT_TIMEOUT;
use wukong_proto::Text;

const NO_CHANNEL_TYPES: ChannelTypes = ChannelTypes::Only(Vec::new());

/// Registers a [`PluginCaller`] for each installed plugin with the hub, which routes hook calls to their receivers.
/// Then publishes the hook configuration to the shards.
pub(super) fn publish(plugins: &Arc<Plugins>, state: &State) {
    let (hub, options, records) = (&plugins.context.hub, &plugins.options, &state.records);
    let mut config = HookConfig::default();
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
        // A plugin that is missing from `last_seen` has no file and no connection, and is no longer expected to return.
        // It gets no feeds.
        if !state.last_seen.contains_key(plugin_no) {
            continue;
        }
        if plugin.info.has_method("PersistAfter") {
            config.feeds.push(feed_config(receiver, FeedKind::Stored));
        }
        if let Some(bots) = records.bindings.get(plugin_no).filter(|_| plugin.info.has_method("Receive")) {
            config.feeds.push(receive_feed_config(receiver, bots.keys().map(|uid| Text::from(uid.as_str())).collect()));
        }
    }
    // Keep the feeds of uninstalled plugins, so that their remaining hook tasks (undelivered events) go to
    // `PluginCaller`, which discards them. Otherwise, the tasks would stay on disk permanently. These feeds match no
    // channel type, so they get no new tasks. Skip reinstalled plugins: in a cluster, a reinstalled plugin gets its old
    // receiver id again, so the loop above has already handled that id.
    let is_reinstalled = |receiver: &Receiver| records.installed.values().any(|plugin| plugin.receiver == *receiver);
    for receiver in state
        .uninstalled
        .iter()
        .map(|(receiver, _)| *receiver)
        .filter(|receiver| !is_reinstalled(receiver))
        .collect::<BTreeSet<_>>()
    {
        let feeds = [feed_config(receiver, FeedKind::Stored), receive_feed_config(receiver, Vec::new())];
        config.feeds.extend(feeds.map(|feed| FeedConfig { channel_types: NO_CHANNEL_TYPES, ..feed }));
    }
    hub.configure(ConfigSource::Plugins, config);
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
