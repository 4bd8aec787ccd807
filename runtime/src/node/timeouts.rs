//! The timeouts that a test may shorten with `--test-timeout`, so that the test does not have to wait as long as a
//! production server would.

use std::time::Duration;
use wukong_api::config::ShardTimeouts;

/// The adjustable timeouts of a node. The default has the production values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timeouts {
    /// The timeouts that the shards use.
    pub shard: ShardTimeouts,
    /// The time limit for a client's PROXY, TLS and WebSocket handshakes.
    pub handshake: Duration,
    /// The time that a failing hook receiver must go without a failed call before the log reports that it has
    /// recovered.
    pub hook_recovery: Duration,
    /// The time limit for an HTTP API client to send the request headers.
    pub http_head: Duration,
    /// The time that `POST /message/send` waits for the shard's response before it reports an unknown outcome.
    pub http_send: Duration,
    /// The time limit for a connection on the peer port to authenticate.
    pub peer_auth: Duration,
    /// The time limit for a plugin to exit after the node has sent it the `/stop` request.
    pub plugin_stop: Duration,
    /// The interval at which the node checks its certificate files for changes.
    pub tls_reload: Duration,
}

impl Default for Timeouts {
    fn default() -> Self {
        Self {
            shard: ShardTimeouts::default(),
            handshake: wukong_net::reactor::HANDSHAKE_TIMEOUT,
            hook_recovery: wukong_hooks::RECOVERY_DELAY,
            http_head: wukong_http::api::HEAD_TIMEOUT,
            http_send: wukong_http::api::SEND_WAIT_TIMEOUT,
            peer_auth: wukong_net::peers::AUTH_TIMEOUT,
            plugin_stop: wukong_hooks::plugins::STOP_TIMEOUT,
            tls_reload: wukong_net::tls::RELOAD_INTERVAL,
        }
    }
}

/// The reason why a timeout cannot be shortened.
#[derive(Debug, thiserror::Error)]
pub enum TimeoutError {
    /// No timeout has this name. `known` lists the valid names.
    #[error("unknown timeout {name:?}; use one of {known}")]
    Unknown { name: String, known: String },
    /// The new value exceeds the current one.
    #[error("{name}={value:?} is too long; use at most {max:?}")]
    TooLong { name: String, value: Duration, max: Duration },
}

impl Timeouts {
    /// Returns each timeout with its name for `--test-timeout`.
    fn by_name(&mut self) -> [(&'static str, &mut Duration); 12] {
        [
            ("refused-close", &mut self.shard.refused_close),
            ("kick-close", &mut self.shard.kick_close),
            ("token-kick-close", &mut self.shard.token_kick_close),
            ("send", &mut self.shard.send),
            ("rebalance", &mut self.shard.rebalance),
            ("handshake", &mut self.handshake),
            ("hook-recovery", &mut self.hook_recovery),
            ("http-head", &mut self.http_head),
            ("http-send", &mut self.http_send),
            ("peer-auth", &mut self.peer_auth),
            ("plugin-stop", &mut self.plugin_stop),
            ("tls-reload", &mut self.tls_reload),
        ]
    }

    /// Sets the timeout `name` to `value`.
    ///
    /// # Errors
    /// Fails if `name` is unknown or `value` exceeds the current value. A timeout cannot be extended, because other
    /// code assumes that it is never longer than its default.
    pub fn shorten(&mut self, name: &str, value: Duration) -> Result<(), TimeoutError> {
        let known = self.by_name().map(|(known, _)| known).join(", ");
        let entry = self.by_name().into_iter().find(|(known, _)| *known == name);
        let (_, timeout) = entry.ok_or_else(|| TimeoutError::Unknown { name: name.to_owned(), known })?;
        if value > *timeout {
            return Err(TimeoutError::TooLong { name: name.to_owned(), value, max: *timeout });
        }
        *timeout = value;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The end-to-end tests use shorter values, so they would not notice a changed default.
    #[test]
    fn defaults_match_production_values() {
        let defaults = Timeouts::default().by_name().map(|(name, value)| format!("{name}={value:?}"));
        assert_eq!(
            defaults.join(" "),
            "refused-close=5s kick-close=2s token-kick-close=10s send=10s rebalance=5s \
             handshake=5s hook-recovery=3s http-head=10s http-send=5s peer-auth=5s plugin-stop=3s tls-reload=5s"
        );
    }

    #[test]
    fn only_known_timeouts_can_be_shortened_and_none_extended() {
        let (mut timeouts, second) = (Timeouts::default(), Duration::from_secs(1));
        assert_eq!(
            timeouts.shorten("send", 11 * second).unwrap_err().to_string(),
            "send=11s is too long; use at most 10s"
        );
        assert!(timeouts.shorten("sned", second).unwrap_err().to_string().contains("use one of refused-close, "));
        timeouts.shorten("handshake", second).unwrap();
        assert_eq!(timeouts, Timeouts { handshake: second, ..Timeouts::default() });
    }
}
