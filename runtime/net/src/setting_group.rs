//! Reads and changes a whole [setting group](wukong_api::tables::settings) through the shards.

use crate::shards::ShardApi;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use wukong_api::api::{ChangeSettings, ReadSettings};
use wukong_api::error::Refusal;
use wukong_api::tables::settings::{CHANGES_MAX, SettingChange, VALUE_BYTES_MAX};
use wukong_proto::Text;

/// Maximum number of attempts of a read or a change that fails with [`Refusal::Busy`].
pub const ATTEMPTS_MAX: usize = 32;
/// Backoff between two such attempts.
pub const RETRY_BACKOFF: Duration = Duration::from_millis(20);
/// Timeout of a whole read, and of one slot command.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The keys and values of a group. Each user of a group limits its size.
pub type GroupValues = BTreeMap<Text, Bytes>;

/// A handle to one setting group.
pub struct SettingGroup<'a> {
    /// The shards of this node.
    pub core: &'a Arc<dyn ShardApi>,
    /// The name of the group.
    pub name: Text,
}

impl SettingGroup<'_> {
    /// Returns the current version and its values. The values are omitted if the version is `known_version`.
    ///
    /// # Errors
    /// Fails if the group's slot is unavailable.
    pub async fn read(&self, known_version: Option<u64>) -> Result<(u64, GroupValues), Refusal> {
        let attempts = async {
            for _ in 0..ATTEMPTS_MAX {
                match self.read_pages(known_version).await {
                    Err(Refusal::Busy) => sleep(RETRY_BACKOFF).await,
                    result => return result,
                }
            }
            Err(Refusal::Busy)
        };
        tokio::time::timeout(TIMEOUT, attempts).await.unwrap_or(Err(Refusal::Timeout))
    }

    async fn read_pages(&self, known_version: Option<u64>) -> Result<(u64, GroupValues), Refusal> {
        let mut version = None;
        let mut values = GroupValues::new();
        loop {
            let request =
                ReadSettings { group: self.name.clone(), after: values.keys().next_back().cloned(), known_version };
            let page = self.core.request(request, TIMEOUT).await?;
            if *version.get_or_insert(page.version) != page.version {
                return Err(Refusal::Busy);
            }
            values.extend(page.values);
            if !page.more {
                return Ok((page.version, values));
            }
        }
    }

    /// Replaces the values `old`, which have `version`, with `new`. Returns the new version. A difference that does not
    /// fit into one slot command is written in ascending order of the keys.
    ///
    /// # Errors
    /// Fails with [`Refusal::Busy`] if the group has changed, and otherwise if its slot is unavailable.
    pub async fn write(&self, mut version: u64, old: &GroupValues, new: &GroupValues) -> Result<u64, Refusal> {
        for changes in batch_changes(old, new) {
            let request = ChangeSettings { group: self.name.clone(), expected_version: version, changes };
            self.core.request(request, TIMEOUT).await?;
            version += 1;
        }
        Ok(version)
    }
}

/// Returns the changes from `old` to `new`, in batches that fit into a slot command.
fn batch_changes(old: &GroupValues, new: &GroupValues) -> Vec<Vec<SettingChange>> {
    let changed = old.keys().chain(new.keys()).filter(|key| old.get(*key) != new.get(*key));
    let mut batches = Vec::<Vec<SettingChange>>::new();
    let mut bytes = 0;
    for change in BTreeMap::from_iter(changed.map(|key| (key.clone(), new.get(key).cloned()))) {
        let size = change.1.as_ref().map_or(0, Bytes::len);
        bytes += size;
        match batches.last_mut() {
            Some(batch) if batch.len() < CHANGES_MAX && bytes <= VALUE_BYTES_MAX => batch.push(change),
            _ => {
                batches.push(vec![change]);
                bytes = size;
            }
        }
    }
    batches
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_differences_are_written_in_batches_within_the_limits() {
        let values = |count: usize, size: usize| -> GroupValues {
            (0..count).map(|n| (n.to_string().into(), vec![0; size].into())).collect()
        };
        let lengths = |old, new| Vec::from_iter(batch_changes(&old, &new).iter().map(Vec::len));
        assert_eq!(lengths(values(CHANGES_MAX + 3, 1), values(2, 1)), [CHANGES_MAX, 1]);
        assert_eq!(lengths(values(1, 1), values(3, VALUE_BYTES_MAX / 2)), [2, 1]);
    }
}
