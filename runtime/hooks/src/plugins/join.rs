//! Gives a store that has just joined a cluster the plugin records of the member that has admitted it.
//!
//! The node can lead slots before its own plugin processes have started. With the records, it treats that time like a
//! restart: it creates hook tasks for the plugins, knows their bots, and lets messages wait for their `Send` hooks.

use super::Plugins;
use super::error::{PluginError, Result};
use super::records::PluginRecords;
use serde_json::Value;

impl PluginRecords {
    /// Decodes the result of [`Plugins::records_for_new_node`].
    ///
    /// # Errors
    /// Returns an error if `encoded` has an unsupported format.
    pub fn from_member(encoded: Value) -> Result<Self> {
        // Do not include the parser's message, because it may quote a secret.
        let error = "the cluster's plugin records are unreadable. Use the version of the other nodes.";
        let mut records: Self =
            serde_json::from_value(encoded).map_err(|_| PluginError::RemoteNode(error.to_owned()))?;
        records.apply_shared_state();
        Ok(records)
    }
}

impl Plugins {
    /// Returns the encoded records for the response to a join request.
    #[must_use]
    pub fn records_for_new_node(&self) -> Value {
        serde_json::json!(*self.records())
    }
}
