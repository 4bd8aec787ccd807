//! The zones (failure domains) of a scenario's nodes.

use super::line::Value;
use anyhow::{Result, ensure};

/// The zones of the nodes, written as one letter per node ID, such as `abca`. The letters repeat if there are more node
/// IDs. Without letters, the nodes have no zones.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Zones(pub String);

impl Zones {
    /// Returns the zone of the node ID with this zero-based index, or `None` if the nodes have no zones.
    #[must_use]
    pub fn of(&self, index: usize) -> Option<char> {
        self.0.chars().cycle().nth(index)
    }
}

impl Value for Zones {
    fn parse(word: &str) -> Result<Self> {
        ensure!(word.chars().all(|c| c.is_ascii_lowercase()), "invalid zones `{word}`; expected letters such as abca");
        Ok(Self(word.to_owned()))
    }

    fn show(&self) -> String {
        self.0.clone()
    }
}
