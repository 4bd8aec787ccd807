//! Converts the settings for calls to the backend: webhooks, the before-send check, the token check and the data source
//! (webhooks-and-config 1.1). Each target of such calls is a *receiver*.

use super::settings::Settings;
use wukong_api::config::{ChannelTypes, FeedConfig, Interceptor};
use wukong_api::ids::{FeedKind, NodeId, Receiver, channel_type};
use wukong_hooks::notifications::NotificationSettings;
use wukong_hooks::webhook::limits::NOTIFY_CONCURRENCY;
use wukong_hooks::webhook::{self, Address, BodyOptions, Role};

impl Settings {
    /// Returns `true` if the backend verifies login tokens.
    pub fn checks_tokens(&self) -> bool {
        self.token_check_grpc_addr.is_some() || self.token_check_http_addr.is_some()
    }

    /// Returns the settings of push notifications.
    pub fn notifications(&self) -> NotificationSettings {
        NotificationSettings {
            web_push_contact: self.web_push_contact.clone(),
            web_push_hosts: self.web_push_hosts.clone(),
            gorush_url: self.gorush_url.clone(),
            ios_topic: self.gorush_ios_topic.clone(),
            delay: self.notification_delay,
        }
    }

    /// Returns a warning for each setting of the backend calls that has no effect.
    pub fn webhook_warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for (section, http, grpc) in [
            ("webhook", &self.webhook_http_addr, &self.webhook_grpc_addr),
            ("beforeSend", &self.before_send_http_addr, &self.before_send_grpc_addr),
            ("tokenCheck", &self.token_check_http_addr, &self.token_check_grpc_addr),
        ] {
            if http.is_some() && grpc.is_some() {
                warnings.push(format!("{section}.httpAddr has no effect: all calls go to {section}.grpcAddr."));
            }
        }
        for (key, is_set) in [
            ("failOpen", self.before_send_fail_open),
            ("failOpenChannelTypes", !self.before_send_fail_open_channel_types.is_empty()),
            ("channelTypes", !self.before_send_channel_types.is_empty()),
        ] {
            if is_set && self.before_send_http_addr.is_none() && self.before_send_grpc_addr.is_none() {
                warnings.push(format!(
                    "beforeSend.{key} has no effect: neither beforeSend.httpAddr nor beforeSend.grpcAddr is set."
                ));
            }
        }
        warnings
    }

    /// Returns the webhook settings for node `node` with `shards` shards.
    pub fn webhooks(&self, node: NodeId, shards: u8) -> webhook::Settings {
        let prefer_grpc = |grpc: &Option<Address>, http: &Option<Address>| grpc.as_ref().or(http.as_ref()).cloned();
        let webhook = |receiver, kinds: &[FeedKind]| {
            Role::Webhook(
                receiver,
                kinds
                    .iter()
                    .filter(|k| self.is_event_enabled(**k))
                    .map(|k| self.feed_config(receiver, *k, shards))
                    .collect(),
            )
        };
        let agent_addr = self.agent_webhook_http_addr.clone().filter(|_| self.is_event_enabled(FeedKind::Stored));
        let token_check = Role::TokenCheck { timeout: self.token_check_timeout };
        let receivers = [
            (prefer_grpc(&self.webhook_grpc_addr, &self.webhook_http_addr), webhook(Receiver::WEBHOOK, &FeedKind::ALL)),
            (agent_addr, webhook(Receiver::AGENT_WEBHOOK, &[FeedKind::Stored])),
            (
                prefer_grpc(&self.before_send_grpc_addr, &self.before_send_http_addr),
                Role::BeforeSend(self.before_send_interceptor()),
            ),
            (prefer_grpc(&self.token_check_grpc_addr, &self.token_check_http_addr), token_check),
            (self.datasource_addr.clone(), Role::DataSource { interval: self.datasource_interval }),
        ];
        webhook::Settings {
            receivers: receivers.into_iter().filter_map(|(address, role)| Some((address?, role))).collect(),
            secret: self.webhook_secret.clone(),
            ca_file: self.webhook_ca_file.clone(),
            batch_delay: Some(self.webhook_interval),
            body_options: BodyOptions {
                source_id: node.0,
                compress_above: self.webhook_compress_above,
                online_devices: self.webhook_online_devices,
                v3_before_send: self.before_send_v3_format,
            },
        }
    }

    /// Returns `true` if the webhook receives events of `kind`. An empty `--webhook-focus-events` enables upstream's
    /// three events. `--webhook-stream-event` enables `msg.stream` regardless of that list.
    pub(super) fn is_event_enabled(&self, kind: FeedKind) -> bool {
        let focus = &self.webhook_focus_events;
        match kind {
            _ if focus.contains(&kind) => true,
            FeedKind::Stream => self.webhook_stream_event,
            FeedKind::Updated | FeedKind::Members | FeedKind::Reports => false,
            FeedKind::Stored | FeedKind::Offline | FeedKind::Status => focus.is_empty(),
        }
    }

    /// Returns the per-shard configuration of one feed, which is the events of one `kind` for one `receiver`.
    /// `--webhook-concurrency` applies to the whole node, so it is divided among the shards.
    fn feed_config(&self, receiver: Receiver, kind: FeedKind, shards: u8) -> FeedConfig {
        let kept_commands = || self.webhook_keep_commands.iter().map(|name| name.as_str().into()).collect();
        let mut feed = FeedConfig {
            timeout: self.webhook_timeout,
            max_backoff: self.webhook_max_backoff,
            max_retry_age: self.webhook_max_retry_age,
            commands: self.webhook_skip_commands.then(kept_commands),
            any_connection: self.webhook_any_connection_is_online,
            ..FeedConfig::new(receiver, kind)
        };
        let concurrency = self.webhook_concurrency.map(|concurrency| (concurrency / u32::from(shards)).max(1));
        match kind {
            FeedKind::Stored => {
                feed.batch_size = self.webhook_batch;
                feed.concurrency = concurrency.map_or(NOTIFY_CONCURRENCY, |n| n.min(NOTIFY_CONCURRENCY));
                if self.agent_webhook_http_addr.is_some() {
                    let filter =
                        if receiver == Receiver::AGENT_WEBHOOK { ChannelTypes::Only } else { ChannelTypes::Except };
                    feed.channel_types = filter(vec![channel_type::AGENT]);
                }
            }
            FeedKind::Offline | FeedKind::Stream => feed.concurrency = concurrency.unwrap_or(feed.concurrency),
            // These events keep the default of one call at a time.
            FeedKind::Status | FeedKind::Updated | FeedKind::Members | FeedKind::Reports => {}
        }
        feed
    }

    fn before_send_interceptor(&self) -> Interceptor {
        let types = |listed: &[u8], empty_means_all: bool| match listed {
            [] if empty_means_all => ChannelTypes::ALL,
            listed => ChannelTypes::Only(listed.to_vec()),
        };
        Interceptor {
            receiver: Receiver::BEFORE_SEND,
            timeout: self.before_send_timeout,
            // The limit depends on the file descriptors, so it is set when the node starts.
            concurrency: u32::MAX,
            channel_types: types(&self.before_send_channel_types, true),
            fail_open: types(&self.before_send_fail_open_channel_types, self.before_send_fail_open),
            checks_trusted: self.before_send_all_messages,
        }
    }
}
