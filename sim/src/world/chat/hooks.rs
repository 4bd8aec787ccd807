//! The hook receiver and the interceptor of the chat workload.

use crate::state_machine::SimStateMachine;
use crate::world::{Event, Phase, World};
use std::time::Duration;
use wukong_check::clock::MS;
use wukong_check::history::chat::{ChatHookItem, SPAM, SPAM_REASON};
use wukong_core::Input;
use wukong_core::api::hooks::{HookCall, HookPayload, HookResult};
use wukong_core::config::{ChannelTypes, FeedConfig, HookConfig, Interceptor};
use wukong_core::ids::{FeedKind, HookId, Receiver};

/// The receiver of the feeds and of the checks. No scenario uses this ID.
const RECEIVER: Receiver = Receiver(301);

impl<M: SimStateMachine> World<M> {
    /// Adds the workload's feeds and interceptor to `config`, if the scenario has a `chat` line.
    pub(in crate::world) fn add_chat_hooks(&self, config: &mut HookConfig) {
        if !self.scenario.chat.is_enabled() {
            return;
        }
        let channel_types = ChannelTypes::Only(self.scenario.chat.own_types());
        for kind in [FeedKind::Stored, FeedKind::Offline, FeedKind::Stream, FeedKind::Updated] {
            let channel_types = channel_types.clone();
            let max_backoff = Duration::from_millis(500);
            config.feeds.push(FeedConfig { channel_types, max_backoff, ..FeedConfig::new(RECEIVER, kind) });
        }
        let timeout = Duration::from_secs(2);
        let fail_open = ChannelTypes::Only(Vec::new());
        config.interceptors.push(Interceptor {
            receiver: RECEIVER,
            timeout,
            concurrency: u32::MAX,
            channel_types,
            fail_open,
            checks_trusted: false,
        });
    }

    /// Responds to `call` if it belongs to this workload, and returns `true` in that case. Some notifications fail, so
    /// that messages change while their items wait for a retry.
    pub(in crate::world) fn try_take_chat_hook(&mut self, n: usize, shard: u8, id: HookId, call: &HookCall) -> bool {
        let result = match &call.payload {
            _ if call.to != RECEIVER => return false,
            HookPayload::Notify { feed, items } => {
                let at = self.now;
                let feed = feed.kind;
                let is_accepted = self.phase > Phase::Active || self.chat.rng.chance(750);
                self.log_event(format_args!("n{n} reports {feed:?}, accepted {is_accepted}: {items:?}"));
                let wall_ms = self.wall_clock_range().0;
                let items = items.iter().cloned().map(|item| ChatHookItem { at, wall_ms, feed, item, is_accepted });
                self.history.chat.hook_items.extend(items);
                if is_accepted { HookResult::Accepted } else { HookResult::Unavailable("down".into()) }
            }
            HookPayload::CheckSend(check) if check.payload.starts_with(SPAM.as_bytes()) => {
                HookResult::Denied(SPAM_REASON)
            }
            _ => HookResult::Allowed(None),
        };
        let delay = self.chat.rng.below(20 * MS);
        let incarnation = self.incarnation(n);
        self.schedule(delay, Event::Arrive { node: n, shard, incarnation, input: Input::HookCompleted { id, result } });
        true
    }
}
