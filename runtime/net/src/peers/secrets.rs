//! The cluster secret, and the second secret that a node accepts while the operator replaces it.

use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

/// The secrets with which nodes authenticate each other. They must not be disclosed.
#[derive(Clone)]
pub struct ClusterSecrets {
    /// The secret with which this node opens connections (`cluster.secret`). Other nodes may use it too.
    pub current: String,
    /// A second secret with which other nodes may open connections (`cluster.acceptedSecret`).
    pub accepted: Option<String>,
}

impl ClusterSecrets {
    /// Creates the secrets of a node that accepts only `current`.
    pub fn new(current: impl Into<String>) -> Self {
        Self { current: current.into(), accepted: None }
    }

    /// Returns the secrets that other nodes may use, starting with the current one.
    pub fn all(&self) -> impl Iterator<Item = &str> {
        std::iter::once(self.current.as_str()).chain(self.accepted.as_deref())
    }
}

/// Returns an HMAC-SHA256 that is keyed with `secret`.
pub(super) fn keyed_mac(secret: &str) -> Hmac<Sha256> {
    // HMAC accepts a key of any length.
    Hmac::new_from_slice(secret.as_bytes()).unwrap_or_else(|_| unreachable!())
}

/// Returns a truncated HMAC of `text`. Nodes use it to compare values without revealing them to anyone who lacks
/// `secret`. The cluster slot stores such fingerprints, so the computation must not change.
#[must_use]
pub fn fingerprint(secret: &str, text: &str) -> u64 {
    let digest = keyed_mac(secret).chain_update("setting ").chain_update(text).finalize().into_bytes();
    digest.iter().take(8).fold(0, |sum, byte| sum << 8 | u64::from(*byte))
}

#[cfg(test)]
mod tests {
    #[test]
    fn fingerprint_equals_that_of_earlier_versions() {
        assert_eq!(super::fingerprint("a secret", "a token"), 0x93ef_edc7_e7cf_3b9d);
    }
}
