//! Sends Web Push messages (RFC 8030) with encryption (RFC 8291) and VAPID (RFC 8292).

use super::content::Content;
use super::limits::TTL_SECS;
use super::service::{PushService, SendError, SendResult};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use reqwest::Url;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
use serde_json::json;
use std::sync::Arc;
use web_push_native::{Auth, p256};
use wukong_api::api::notifications::NotificationTarget;
use wukong_api::error::{Refusal, StoreFault};
use wukong_net::setting_group::{GroupValues, SettingGroup};
use wukong_net::shards::ShardApi;
use wukong_proto::Text;
use wukong_util::clock::wall_ms;

/// The lifetime of a VAPID token in seconds. The RFC allows 24 hours, and the clocks may differ.
const TOKEN_LIFETIME_SECS: u64 = 12 * 3_600;
const AUTH_BYTES: usize = 16;

/// Converts the Base64 keys of a subscription to [`NotificationTarget::keys`]. Returns `None` if they are invalid.
#[must_use]
pub fn subscription_keys(auth: &str, p256dh: &str) -> Option<Bytes> {
    let decode =
        |text: &str| URL_SAFE_NO_PAD.decode(text.trim_end_matches('=').replace('+', "-").replace('/', "_")).ok();
    let keys = [decode(auth).filter(|auth| auth.len() == AUTH_BYTES)?, decode(p256dh)?].concat();
    parse_keys(&keys).map(|_| keys.into())
}

fn parse_keys(keys: &[u8]) -> Option<(Auth, p256::PublicKey)> {
    let (auth, public_key) = keys.split_first_chunk::<AUTH_BYTES>()?;
    Some((Auth::from(*auth), p256::PublicKey::from_sec1_bytes(public_key).ok()?))
}

/// The key that identifies the cluster to push services. Subscriptions are bound to it.
pub(super) struct VapidKey {
    pair: EcdsaKeyPair,
    /// The public key in Base64url.
    pub public: String,
}

impl VapidKey {
    /// Reads the key from its setting group, which all nodes and backups share. The first call creates it.
    pub async fn load(core: &Arc<dyn ShardApi>) -> Result<Self, Refusal> {
        let group = SettingGroup { core, name: "web-push".into() };
        let algorithm = &ECDSA_P256_SHA256_FIXED_SIGNING;
        let (version, mut values) = group.read(None).await?;
        if values.is_empty() {
            let key = EcdsaKeyPair::generate_pkcs8(algorithm, &SystemRandom::new()).map_err(|_| Refusal::Busy)?;
            let new = GroupValues::from([(Text::from("key"), Bytes::copy_from_slice(key.as_ref()))]);
            // The write fails if another node was faster, so the stored key decides.
            let _ = group.write(version, &values, &new).await;
            values = group.read(None).await?.1;
        }
        let stored = values.values().next().ok_or(Refusal::Busy)?;
        let pair = EcdsaKeyPair::from_pkcs8(algorithm, stored, &SystemRandom::new());
        let pair = pair.map_err(|_| Refusal::Store(StoreFault::Corrupt))?;
        Ok(Self { public: URL_SAFE_NO_PAD.encode(pair.public_key()), pair })
    }

    fn authorization(&self, endpoint: &str, contact: &str) -> Option<String> {
        let audience = Url::parse(endpoint).ok()?.origin().ascii_serialization();
        let claims = json!({"aud": audience, "exp": wall_ms() / 1_000 + TOKEN_LIFETIME_SECS, "sub": contact});
        let parts =
            [json!({"typ": "JWT", "alg": "ES256"}), claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
        let signed = parts.join(".");
        let signature = URL_SAFE_NO_PAD.encode(self.pair.sign(&SystemRandom::new(), signed.as_bytes()).ok()?);
        Some(format!("vapid t={signed}.{signature}, k={}", self.public))
    }

    /// Sends one notification. `contact` is the operator's address.
    pub async fn send(
        &self,
        service: &PushService,
        contact: &str,
        target: &NotificationTarget,
        content: &Content,
    ) -> SendResult {
        let plaintext = json!(content).to_string().into_bytes();
        let body =
            parse_keys(&target.keys).and_then(|(auth, key)| web_push_native::encrypt(plaintext, &key, &auth).ok());
        let Some((body, authorization)) = body.zip(self.authorization(&target.address, contact)) else {
            return Err(SendError::Rejected("failed to encrypt or sign the notification".to_owned()));
        };
        let request = service
            .client
            .post(target.address.as_str())
            .header("authorization", authorization)
            .header("content-encoding", "aes128gcm")
            .header("content-type", "application/octet-stream")
            .header("ttl", TTL_SECS)
            .header("urgency", "high")
            .header("topic", content.collapse_id(target));
        service.exchange(request.body(body)).await.map(drop)
    }
}
