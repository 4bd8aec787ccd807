//! Decides which defaults of an earlier version a node keeps (docs/operations/upgrading.md, "Changed defaults").
//!
//! An unchanged configuration must start in its cluster, whose nodes reject other shared settings, and must mean the
//! same after a rollback. A stored value therefore wins over a new default: always below the feature level of that
//! default, and afterward until the next settings revision. For a setting that is not stored, the level alone decides.

use crate::bootstrap::{NodeInfo, SharedSettings};
use alloc::string::String;
use alloc::vec::Vec;

/// A setting that the operator has not set, and that an earlier version would give another value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangedDefault {
    /// The config key of the setting.
    pub key: &'static str,
    /// The feature level of the first version that has the new default.
    pub level: u16,
    /// The earlier default, in the form that it has in a configuration file and in [`SharedSettings`].
    pub previous: String,
    /// The effect of the earlier default, as a clause for a warning.
    pub effect: &'static str,
}

/// The feature level and the shared settings of a node's data or of its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KnownSettings {
    /// The active feature level. Without data, the level that new data would get.
    pub level: u16,
    /// The revision of `settings`. `None` on a standalone node, and while the cluster's settings are unknown.
    pub revision: Option<u64>,
    /// The shared settings. Empty if `revision` is `None`.
    pub settings: SharedSettings,
}

/// The inputs that select the defaults of one process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DefaultsChoice {
    /// The settings for which the choice matters.
    pub changed: Vec<ChangedDefault>,
    /// The settings revision of this node.
    pub revision: u64,
    /// The latest known state of the data or the cluster.
    pub known: KnownSettings,
}

impl DefaultsChoice {
    /// Returns the settings that keep their earlier default.
    pub fn kept(&self) -> impl Iterator<Item = &ChangedDefault> {
        self.changed.iter().filter(|default| {
            let is_below_level = self.known.level < default.level;
            let is_same_revision = self.known.revision == Some(self.revision);
            let stored = self.known.settings.get(default.key);
            stored.map_or(is_below_level, |value| *value == default.previous && (is_below_level || is_same_revision))
        })
    }

    /// Returns another choice if `member`, a node of this node's cluster, shows that other defaults must be kept.
    ///
    /// Each new choice has a later revision or level than the one before, so a node cannot alternate between choices.
    #[must_use]
    pub fn revised_by(&self, member: &NodeInfo) -> Option<Self> {
        let known = KnownSettings {
            level: self.known.revision.map_or(member.feature_level, |_| member.feature_level.max(self.known.level)),
            revision: Some(member.settings_revision),
            settings: member.settings.clone(),
        };
        let is_later = (known.revision, known.level) > (self.known.revision, self.known.level);
        // A member that is still starting may have to revise its own choice.
        let is_reliable = member.running && member.settings_revision <= self.revision;
        let revised = Self { known, ..self.clone() };
        (is_later && is_reliable && revised.kept().ne(self.kept())).then_some(revised)
    }
}
