//! Sends push notifications with Web Push and through gorush (docs/guide/notifications.md).
//!
//! All work runs on the low-priority webhook threads, and no SEND waits for it.

mod attempts;
mod content;
mod gorush;
mod hosts;
mod limits;
mod lookups;
mod service;
mod stages;
mod web_push;

pub use hosts::{InvalidHost, WebPushHost};
pub use web_push::subscription_keys;

use crate::webhook::limits::{FILE_DESCRIPTORS_PER_CALL, HTTP_IDLE_TIMEOUT};
use crate::webhook::{self, Address, SetupError};
use crate::{ConfigSource, Hub, default_name};
use limits::{ATTEMPTS_MAX, BADGE_PAGES_MAX, NAME_TTL, SERVICE_NOTIFICATIONS_MAX, TIMEOUT};
use lookups::LookupCache;
use reqwest::{Client, Url};
use service::PushService;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{OnceCell, Semaphore};
use web_push::VapidKey;
use wukong_api::api::notifications::{DueNotification, NotificationTarget, Platform, feed_config};
use wukong_api::config::HookConfig;
use wukong_api::error::Refusal;
use wukong_api::ids::{ChannelKey, Receiver, SlotId};
use wukong_client::http::client_builder;
use wukong_net::shards::ShardApi;
use wukong_proto::Text;
use wukong_types::notifications::PushServiceStatus;
use wukong_util::limits::SLOTS;

/// The operator's settings. The default disables notifications.
#[derive(Clone, Debug, Default)]
pub struct NotificationSettings {
    /// The operator's `mailto:` or `https:` URL. `None` disables Web Push.
    pub web_push_contact: Option<String>,
    /// The allowed Web Push services.
    pub web_push_hosts: Vec<WebPushHost>,
    /// The URL of the route `/api/push` of gorush. `None` disables the other platforms.
    pub gorush_url: Option<Address>,
    /// The bundle ID of the iOS app.
    pub ios_topic: Option<String>,
    /// The time in which reading a message prevents its notification.
    pub delay: Duration,
}

impl NotificationSettings {
    /// Returns whether any platform is configured.
    #[must_use]
    pub const fn is_enabled(&self) -> bool {
        self.web_push_contact.is_some() || self.gorush_url.is_some()
    }

    fn hosts(&self) -> &[WebPushHost] {
        if self.web_push_contact.is_some() { &self.web_push_hosts } else { &[] }
    }

    /// Returns the number of file descriptors that the connections to all push services can use.
    #[must_use]
    pub fn file_descriptors(&self) -> usize {
        (self.hosts().len() + usize::from(self.gorush_url.is_some()))
            * SERVICE_NOTIFICATIONS_MAX
            * FILE_DESCRIPTORS_PER_CALL
    }

    fn services(&self, webhooks: &webhook::Settings, concurrency: usize) -> Result<Vec<PushService>, SetupError> {
        let mut services = Vec::new();
        let mut shared = None::<Client>;
        let trusted = |address: &Address| webhook::client_for(address, webhooks, concurrency, TIMEOUT);
        for host in self.hosts() {
            let origin =
                if let WebPushHost::Trusted(origin) = host { Address::http(&format!("{origin}/")).ok() } else { None };
            let client = match (origin, shared.clone()) {
                (Some(origin), _) => trusted(&origin)?,
                (None, Some(client)) => client,
                (None, None) => shared.insert(public_client(concurrency)?).clone(),
            };
            services.push(PushService::new(Some(host.clone()), client, concurrency));
        }
        if let Some(address) = &self.gorush_url {
            services.push(PushService::new(None, trusted(address)?, concurrency));
        }
        Ok(services)
    }
}

/// Builds a client that connects only to public addresses.
fn public_client(concurrency: usize) -> Result<Client, SetupError> {
    let tls = wukong_client::tls::client_config(true).map_err(SetupError::WebPushRoots)?;
    let builder = client_builder(tls).dns_resolver(hosts::PublicResolver).https_only(true);
    builder.pool_idle_timeout(HTTP_IDLE_TIMEOUT).pool_max_idle_per_host(concurrency).build().map_err(SetupError::Client)
}

/// Queues and sends the notifications of the slots that this node leads.
pub struct Notifier {
    core: Arc<dyn ShardApi>,
    settings: NotificationSettings,
    services: Vec<PushService>,
    key: OnceCell<VapidKey>,
    attempt_permits: Arc<Semaphore>,
    /// The entries whose attempt is running. They are still in the queue, so a scan finds them again.
    in_flight: Mutex<BTreeSet<DueNotification>>,
    badges: Mutex<LookupCache<Text, u64>>,
    names: Mutex<LookupCache<ChannelKey, Text>>,
}

impl Notifier {
    /// Adds the feed to `hub`, and starts sending with at most `file_descriptors`. Returns `None` if no platform is
    /// configured. The operator's own services use the certificates of `webhooks`.
    ///
    /// # Errors
    /// Fails if the root certificates cannot be loaded.
    pub fn start(
        hub: &Hub,
        core: Arc<dyn ShardApi>,
        settings: &NotificationSettings,
        webhooks: &webhook::Settings,
        file_descriptors: usize,
    ) -> Result<Option<Arc<Self>>, SetupError> {
        if !settings.is_enabled() {
            return Ok(None);
        }
        let concurrency = (SERVICE_NOTIFICATIONS_MAX * file_descriptors / settings.file_descriptors().max(1)).max(1);
        let notifier = Arc::new(Self {
            core,
            settings: settings.clone(),
            services: settings.services(webhooks, concurrency)?,
            key: OnceCell::new(),
            attempt_permits: Arc::new(Semaphore::new(ATTEMPTS_MAX)),
            in_flight: Mutex::default(),
            // A count that is younger than the delay includes the message that has caused the notification.
            badges: Mutex::new(LookupCache::new(settings.delay, BADGE_PAGES_MAX)),
            names: Mutex::new(LookupCache::new(NAME_TTL, ATTEMPTS_MAX)),
        });
        hub.register(Receiver::NOTIFICATIONS, &default_name(Receiver::NOTIFICATIONS), notifier.clone());
        hub.configure(ConfigSource::Notifications, HookConfig { feeds: vec![feed_config()], ..HookConfig::default() });
        for slot in (0..SLOTS).map(SlotId) {
            // Each thread gets a range, because the slots that a node leads may all have the same remainder.
            let thread = usize::from(slot.0) * hub.webhook_runtimes.len() / usize::from(SLOTS);
            hub.webhook_runtimes[thread].spawn(notifier.clone().poll_slot(slot));
        }
        Ok(Some(notifier))
    }

    /// Returns the public VAPID key in Base64url, or `None` if Web Push is disabled.
    ///
    /// # Errors
    /// Fails if the key is not loaded yet and its slot is unavailable.
    pub async fn vapid_key(&self) -> Result<Option<&str>, Refusal> {
        if !self.supports(Platform::Web) {
            return Ok(None);
        }
        Ok(Some(self.key.get_or_try_init(|| VapidKey::load(&self.core)).await?.public.as_str()))
    }

    /// Returns whether `platform` is configured.
    #[must_use]
    pub fn supports(&self, platform: Platform) -> bool {
        if platform == Platform::Web {
            self.settings.web_push_contact.is_some()
        } else {
            self.settings.gorush_url.is_some()
        }
    }

    /// Returns whether the server may send to `target`.
    #[must_use]
    pub fn allows(&self, target: &NotificationTarget) -> bool {
        self.service_of(target).is_some()
    }

    fn service_of(&self, target: &NotificationTarget) -> Option<&PushService> {
        if target.platform != Platform::Web {
            return self.services.iter().find(|service| service.host.is_none());
        }
        let url = Url::parse(&target.address).ok()?;
        self.services.iter().find(|service| service.host.as_ref().is_some_and(|host| host.allows(&url)))
    }

    /// Returns the status of each push service on this node.
    #[must_use]
    pub fn status(&self) -> Vec<PushServiceStatus> {
        self.services.iter().map(PushService::status).collect()
    }
}
