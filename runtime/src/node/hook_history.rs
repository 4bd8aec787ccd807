//! The file `HOOKS`, which maps each hook that a cluster node has run to the highest settings revision that had it.

use std::collections::BTreeMap;
use std::path::Path;
use wukong_api::bootstrap::{HOOK_NOT_SET, HOOK_SET, SharedSettings};
use wukong_storage::{HOOKS_FILE, OpenError, file};

/// Durably adds the hooks of `settings` to the file in `dir`, and returns `ShardConfig::dropped_hook_revision`. Call
/// this before the shards start, because the cluster can store `revision` as soon as they report it.
pub(super) fn record(dir: &Path, revision: u64, settings: &SharedSettings) -> Result<Option<u64>, OpenError> {
    let path = dir.join(HOOKS_FILE);
    let text = file::read_checksummed(&path)?;
    let stored: BTreeMap<String, u64> = serde_json::from_str(text.as_deref().unwrap_or("{}"))
        .map_err(|error| OpenError::BadFile { path, reason: error.to_string() })?;
    let mut hooks = stored.clone();
    for (key, _) in settings.iter().filter(|(_, value)| *value == HOOK_SET) {
        let highest = hooks.entry(key.clone()).or_default();
        *highest = revision.max(*highest);
    }
    if hooks != stored {
        let text = format!("{}\n", serde_json::json!(hooks));
        file::write_atomic(dir, HOOKS_FILE, file::append_checksum(&text).as_bytes())?;
    }
    hooks.retain(|key, _| settings.get(key).is_some_and(|value| value == HOOK_NOT_SET));
    Ok(hooks.into_values().max())
}

#[cfg(test)]
mod tests {
    use super::*;
    use wukong_api::bootstrap::HOOK_REMOVED;

    #[test]
    fn hook_is_remembered_with_its_highest_revision() {
        let dir = tempfile::tempdir().unwrap();
        for (revision, value, dropped) in [
            (0, HOOK_NOT_SET, None),
            (2, HOOK_SET, None),
            (1, HOOK_SET, None),
            (0, HOOK_NOT_SET, Some(2)),
            (3, HOOK_REMOVED, None),
            (0, HOOK_NOT_SET, Some(2)),
        ] {
            let settings = SharedSettings::from([("msg.notify".to_owned(), value.to_owned())]);
            assert_eq!(record(dir.path(), revision, &settings).unwrap(), dropped, "{revision}, {value}");
        }
        let text = file::read_checksummed(&dir.path().join("HOOKS")).unwrap();
        assert_eq!(text.as_deref(), Some("{\"msg.notify\":2}\n"));
    }
}
