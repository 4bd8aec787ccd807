//! What the shards are to tell and ask for the plugins that there are: Send is a checker, PersistAfter and Receive are feeds.

use super::calls::{Always, Calls};
use super::records::NEVER_STARTED;
use super::{Plugins, State, limits};
use crate::Part;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use wukong_api::api::hooks::HookAnswer;
use wukong_api::config::{ChannelTypes, Checker, FeedConfig, HookConfig};
use wukong_api::ids::{FeedKind, Receiver};
use wukong_api::limits::CHECKS_TIMEOUT;
use wukong_proto::Text;

const NOWHERE: ChannelTypes = ChannelTypes::Only(Vec::new());

/// Tells the hub.
pub(super) fn publish(plugins: &Arc<Plugins>, state: &State) {
    let (hub, options, records) = (&plugins.home.hub, &plugins.options, &state.records);
    let mut config = HookConfig::default();
    if let Some(no) = options.fail_closed.iter().find(|no| !records.installed.contains_key(*no)) {
        let missing = HookAnswer::Unavailable(format!("{no} is not installed").into());
        hub.serve(NEVER_STARTED, "plugin.failClosed", Arc::new(Always(missing)));
        config.checkers.push(checker(NEVER_STARTED, false));
    }
    let mut installed: Vec<_> = records.installed.iter().collect();
    installed.sort_by_key(|(no, plugin)| (Reverse(plugin.info.priority), *no));
    for (no, plugin) in installed {
        let to = plugin.receiver;
        hub.serve(to, no, Arc::new(Calls { plugins: plugins.clone(), no: no.clone() }));
        let asked = state.serving(no).is_some() || state.awaited.contains(no) || options.fail_closed.contains(no);
        if asked && plugin.info.has("Send") {
            config.checkers.push(checker(to, options.fail_open.contains(no)));
        }
        if !state.seen.contains_key(no) {
            continue;
        }
        if plugin.info.has("PersistAfter") {
            config.feeds.push(feed(to, FeedKind::Stored));
        }
        if let Some(bots) = records.bindings.get(no).filter(|_| plugin.info.has("Receive")) {
            config.feeds.push(receive(to, bots.keys().map(|uid| Text::from(uid.as_str())).collect()));
        }
    }
    // A feed that just vanished would leave its debts on disk for good.
    // In a cluster a plugin that is installed again has the same receiver.
    let is_back = |to: &Receiver| records.installed.values().any(|plugin| plugin.receiver == *to);
    for to in state.retired.iter().map(|(to, _)| *to).filter(|to| !is_back(to)).collect::<BTreeSet<_>>() {
        let feeds = [feed(to, FeedKind::Stored), receive(to, Vec::new())];
        config.feeds.extend(feeds.map(|feed| FeedConfig { channel_types: NOWHERE, ..feed }));
    }
    hub.configure(Part::Plugins, config);
}

/// `plugin.timeout` is kept by [`Calls`], which has to see it pass to know that a plugin hangs.
fn checker(receiver: Receiver, fail_open: bool) -> Checker {
    let fail_open = if fail_open { ChannelTypes::ALL } else { NOWHERE };
    Checker { receiver, timeout: CHECKS_TIMEOUT, channel_types: ChannelTypes::ALL, fail_open }
}

fn feed(to: Receiver, kind: FeedKind) -> FeedConfig {
    FeedConfig { pause_max: limits::FEED_PAUSE_MAX, ..FeedConfig::new(to, kind) }
}

fn receive(to: Receiver, bots: Vec<Text>) -> FeedConfig {
    let horizon = limits::RECEIVE_HORIZON;
    FeedConfig { bots: Some(bots), commands: Some(Vec::new()), horizon, ..feed(to, FeedKind::Offline) }
}
