//! The options for calls to the backend: webhooks, the before-send check, the token check and the data source
//! (webhooks-and-config 1.1). Each target of such calls is a *receiver*.

use super::duration::parse_duration;
use clap::builder::BoolishValueParser;
use std::path::PathBuf;
use std::time::Duration;
use wukong_api::config::{ChannelTypes, FeedConfig, Interceptor};
use wukong_api::ids::{FeedKind, NodeId, Receiver, channel_type};
use wukong_api::limits;
use wukong_hooks::webhook::limits::{BATCH_SIZE_MAX, NOTIFY_CONCURRENCY};
use wukong_hooks::webhook::{Address, BodyOptions, Role, Secret, Settings};

#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Webhooks (docs/guide/hooks.md)")]
pub struct WebhookArgs {
    /// URL that receives webhook events: new messages, offline recipients and online status changes.
    #[arg(long, env = "WK_WEBHOOK_HTTPADDR", value_name = "URL", hide_env_values = true, value_parser = Address::http)]
    webhook_http_addr: Option<Address>,

    /// gRPC address that receives webhook events. Add the prefix `https://` for TLS. Overrides --webhook-http-addr.
    #[arg(long, env = "WK_WEBHOOK_GRPCADDR", value_name = "HOST:PORT", value_parser = Address::grpc)]
    webhook_grpc_addr: Option<Address>,

    /// Send only these events. Repeatable. [default: msg.notify,msg.offline,user.onlinestatus]
    #[arg(long, env = "WK_WEBHOOK_FOCUSEVENTS", value_name = "EVENT", value_delimiter = ',',
          value_parser = parse_event)]
    webhook_focus_events: Vec<FeedKind>,

    /// Secret that lets the backend authenticate calls from this server. Applies to all calls in this section.
    #[arg(long, env = "WK_WEBHOOK_SECRET", value_name = "SECRET", hide_env_values = true, value_parser = Secret::new)]
    webhook_secret: Option<Secret>,

    /// PEM certificates of the CAs to trust for all calls in this section. [default: the system's CA certificates]
    #[arg(long, env = "WK_WEBHOOK_CAFILE", value_name = "FILE")]
    webhook_ca_file: Option<PathBuf>,

    /// Time to collect messages for one msg.notify call. Values above 1s are reduced to 1s.
    #[arg(long, env = "WK_WEBHOOK_MSGNOTIFYEVENTPUSHINTERVAL", value_name = "TIME", default_value = "500ms",
          value_parser = parse_duration)]
    webhook_interval: Duration,

    /// Maximum number of messages in one msg.notify call.
    #[arg(long, env = "WK_WEBHOOK_MSGNOTIFYEVENTCOUNTPERPUSH", value_name = "NUMBER",
          default_value_t = limits::HOOK_BATCH,
          value_parser = clap::value_parser!(u32).range(1..=i64::from(BATCH_SIZE_MAX)))]
    webhook_batch: u32,

    /// Timeout of a webhook call.
    #[arg(long, env = "WK_WEBHOOK_TIMEOUT", value_name = "TIME", default_value = "10s", value_parser = parse_duration)]
    webhook_timeout: Duration,

    /// Maximum delay between retries of a failed call.
    #[arg(long, env = "WK_WEBHOOK_MAXBACKOFF", value_name = "TIME", default_value = "10s",
          value_parser = parse_duration)]
    webhook_max_backoff: Duration,

    /// Maximum age up to which a failed event is retried. After that, the event is stored as a dead letter. See
    /// `wukongim hooks list`.
    #[arg(long, env = "WK_WEBHOOK_MAXRETRYAGE", value_name = "TIME", default_value = "1d",
          value_parser = parse_duration)]
    webhook_max_retry_age: Duration,

    /// Omit command messages (sync_once) from msg.notify and msg.offline.
    #[arg(long, env = "WK_WEBHOOK_SKIPCOMMANDS", value_name = "BOOL", num_args = 0..=1, require_equals = true,
          default_value = "false", default_missing_value = "true", hide_default_value = true,
          hide_possible_values = true, value_parser = BoolishValueParser::new())]
    webhook_skip_commands: bool,

    /// Commands that are sent despite --webhook-skip-commands, matched by the `cmd` field of the payload. The defaults
    /// are the invitations to audio and video calls. Repeatable.
    #[arg(long, env = "WK_WEBHOOK_KEEPCOMMANDS", value_name = "CMD", value_delimiter = ',',
          default_values = ["room.invoke", "rtc.p2p.invoke"])]
    webhook_keep_commands: Vec<String>,

    /// Count a user as online for msg.offline if any of the user's devices is connected. By default, only a master
    /// device (device_level 1) counts.
    #[arg(long, env = "WK_WEBHOOK_ANYCONNECTIONISONLINE", value_name = "BOOL", num_args = 0..=1, require_equals = true,
          default_value = "false", default_missing_value = "true", hide_default_value = true,
          hide_possible_values = true, value_parser = BoolishValueParser::new())]
    webhook_any_connection_is_online: bool,

    /// Include the online devices of each recipient in msg.offline.
    #[arg(long, env = "WK_WEBHOOK_ONLINEDEVICES", value_name = "BOOL", num_args = 0..=1, require_equals = true,
          default_value = "false", default_missing_value = "true", hide_default_value = true,
          hide_possible_values = true, value_parser = BoolishValueParser::new())]
    webhook_online_devices: bool,

    /// Send a msg.stream event with the full text when a stream ends.
    #[arg(long, env = "WK_WEBHOOK_STREAMEVENT", value_name = "BOOL", num_args = 0..=1, require_equals = true,
          default_value = "false", default_missing_value = "true", hide_default_value = true,
          hide_possible_values = true, value_parser = BoolishValueParser::new())]
    webhook_stream_event: bool,

    /// Maximum number of concurrent calls per event type. msg.notify uses at most 4 per shard, and user.onlinestatus
    /// always uses 1 per shard. [default: 16 per shard]
    #[arg(long, env = "WK_EVENTPOOLSIZE", value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..))]
    webhook_concurrency: Option<u32>,

    /// Compress the recipient list of msg.offline if it has more entries than this. 0 disables compression.
    #[arg(long, env = "WK_CHANNEL_SUBSCRIBERCOMPRESSOFCOUNT", value_name = "NUMBER", default_value_t = 0)]
    webhook_compress_above: usize,

    /// URL that receives msg.notify for agent channels (type 11), instead of the main webhook.
    #[arg(long, env = "WK_AGENT_WEBHOOK_HTTPADDR", value_name = "URL", hide_env_values = true,
          value_parser = Address::http)]
    agent_webhook_http_addr: Option<Address>,

    /// URL for the before-send check. The server calls it for each client message, and the response allows or rejects
    /// the message.
    #[arg(long, env = "WK_BEFORESEND_HTTPADDR", value_name = "URL", hide_env_values = true,
          value_parser = Address::http)]
    before_send_http_addr: Option<Address>,

    /// gRPC address for the before-send check. Overrides --before-send-http-addr.
    #[arg(long, env = "WK_BEFORESEND_GRPCADDR", value_name = "HOST:PORT", value_parser = Address::grpc)]
    before_send_grpc_addr: Option<Address>,

    /// Timeout of the before-send check, at most 5s.
    #[arg(long, env = "WK_BEFORESEND_TIMEOUT", value_name = "TIME", default_value = "1s",
          value_parser = |text: &str| parse_bounded_duration(text, limits::INTERCEPT_TIMEOUT))]
    before_send_timeout: Duration,

    /// Run the before-send check only for these channel types. Repeatable. [default: all]
    #[arg(long, env = "WK_BEFORESEND_CHANNELTYPES", value_name = "TYPE", value_delimiter = ',')]
    before_send_channel_types: Vec<u8>,

    /// Accept a message if the before-send check gets no response. By default, the message is rejected.
    #[arg(long, env = "WK_BEFORESEND_FAILOPEN", value_name = "BOOL", num_args = 0..=1, require_equals = true,
          default_value = "false", default_missing_value = "true", hide_default_value = true,
          hide_possible_values = true, value_parser = BoolishValueParser::new())]
    before_send_fail_open: bool,

    /// Like --before-send-fail-open, but only for these channel types. For all other types, the message is rejected.
    /// Repeatable.
    #[arg(long, env = "WK_BEFORESEND_FAILOPENCHANNELTYPES", value_name = "TYPE", value_delimiter = ',')]
    before_send_fail_open_channel_types: Vec<u8>,

    /// URL for the token check. The server calls it at each login to verify the token, instead of using stored tokens.
    /// Implies --token-auth.
    #[arg(long, env = "WK_TOKENCHECK_HTTPADDR", value_name = "URL", hide_env_values = true,
          value_parser = Address::http)]
    token_check_http_addr: Option<Address>,

    /// gRPC address for the token check. Overrides --token-check-http-addr.
    #[arg(long, env = "WK_TOKENCHECK_GRPCADDR", value_name = "HOST:PORT", value_parser = Address::grpc)]
    token_check_grpc_addr: Option<Address>,

    /// Timeout of the token check, at most 5s. Without a response, the login is rejected.
    #[arg(long, env = "WK_TOKENCHECK_TIMEOUT", value_name = "TIME", default_value = "3s",
          value_parser = |text: &str| parse_bounded_duration(text, limits::AUTH_TIMEOUT))]
    token_check_timeout: Duration,

    /// URL from which the server fetches the list of system accounts.
    #[arg(long, env = "WK_DATASOURCE_ADDR", value_name = "URL", hide_env_values = true, value_parser = Address::http)]
    datasource_addr: Option<Address>,

    /// Interval between fetches of the system accounts.
    #[arg(long, env = "WK_DATASOURCE_INTERVAL", value_name = "TIME", default_value = "1m",
          value_parser = parse_duration)]
    datasource_interval: Duration,
}

impl WebhookArgs {
    /// Returns `true` if the backend verifies login tokens.
    pub fn checks_tokens(&self) -> bool {
        self.token_check_grpc_addr.is_some() || self.token_check_http_addr.is_some()
    }

    /// Returns a warning for each setting that has no effect, because another setting overrides it or is missing.
    pub fn unused_setting_warnings(&self) -> Vec<String> {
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
    pub fn settings(&self, node: NodeId, shards: u8) -> Settings {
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
        Settings {
            receivers: receivers.into_iter().filter_map(|(address, role)| Some((address?, role))).collect(),
            secret: self.webhook_secret.clone(),
            ca_file: self.webhook_ca_file.clone(),
            batch_delay: Some(self.webhook_interval),
            body_options: BodyOptions {
                source_id: node.0,
                compress_above: self.webhook_compress_above,
                online_devices: self.webhook_online_devices,
            },
        }
    }

    /// Returns `true` if the webhook receives events of `kind`. An empty `--webhook-focus-events` enables all events
    /// except `msg.stream`. `--webhook-stream-event` enables `msg.stream` regardless of that list.
    fn is_event_enabled(&self, kind: FeedKind) -> bool {
        let focus = &self.webhook_focus_events;
        focus.contains(&kind) || if kind == FeedKind::Stream { self.webhook_stream_event } else { focus.is_empty() }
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
                (feed.batch_size, feed.concurrency) =
                    (self.webhook_batch, concurrency.map_or(NOTIFY_CONCURRENCY, |n| n.min(NOTIFY_CONCURRENCY)));
                if self.agent_webhook_http_addr.is_some() {
                    let filter =
                        if receiver == Receiver::AGENT_WEBHOOK { ChannelTypes::Only } else { ChannelTypes::Except };
                    feed.channel_types = filter(vec![channel_type::AGENT]);
                }
            }
            FeedKind::Offline | FeedKind::Stream => feed.concurrency = concurrency.unwrap_or(feed.concurrency),
            // Status events keep the default of one call at a time.
            FeedKind::Status => {}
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
            channel_types: types(&self.before_send_channel_types, true),
            fail_open: types(&self.before_send_fail_open_channel_types, self.before_send_fail_open),
        }
    }
}

fn parse_event(name: &str) -> Result<FeedKind, String> {
    let known = FeedKind::ALL.into_iter().find(|kind| kind.event() == name);
    known.ok_or_else(|| format!("unknown event; expected one of {}", FeedKind::ALL.map(FeedKind::event).join(", ")))
}

fn parse_bounded_duration(text: &str, max: Duration) -> Result<Duration, String> {
    Some(parse_duration(text)?)
        .filter(|time| *time <= max)
        .ok_or_else(|| format!("the maximum is {max:?}, because the client waits for this call"))
}
