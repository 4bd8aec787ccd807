//! Converts the plugin settings of old backups. They had a version for each writer, and a standalone node had no shared
//! state.

use super::RowResult;
use crate::repository::{FORMAT, Manifest, Repository};
use crate::{Error, Result};
use bytes::Bytes;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use wukong_api::store::keys::table;
use wukong_api::store::rows::CorruptRow;
use wukong_api::tables::settings::SettingRow;

/// Returns the text of the backup's `PLUGINS` file in the current format, or `None` if the backup has no such file.
pub fn plugins_file(repository: &Repository, manifest: &Manifest) -> Result<Option<String>> {
    let Some(object) = &manifest.plugins else { return Ok(None) };
    let text = repository.get_value::<String>(object)?;
    let text = if manifest.format < FORMAT { convert_file(&text) } else { Some(text) };
    text.map(Some).ok_or_else(|| Error::Corrupt("the file PLUGINS in the backup has an unsupported format".to_owned()))
}

/// Converts the value of the setting with the storage key `key`.
pub(super) fn setting(key: &Bytes, value: Bytes) -> RowResult<SettingRow> {
    let (group, name) = table::setting::parse(key).ok_or(CorruptRow)?;
    if group.as_str() != "plugins" {
        return Ok(SettingRow(value));
    }
    let old: Value = serde_json::from_slice(&value).map_err(|_| CorruptRow)?;
    let new = if name == "~version" { json!(last_change(&old)) } else { convert_entry(&old) };
    Ok(SettingRow(new.to_string().into()))
}

fn fields(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

fn last_change(versions: &Value) -> u64 {
    fields(versions).filter_map(|(_, at)| at.as_u64()).max().unwrap_or(0)
}

fn convert_entry(old: &Value) -> Value {
    json!({"made": old["made"][0], "key": old["key"], "values": old["values"]})
}

/// Returns the entries for a file without a shared state.
fn standalone_entries(file: &Value) -> Vec<Value> {
    let mut entries = Vec::new();
    for (no, plugin) in fields(&file["installed"]).filter(|(_, plugin)| plugin["config"].is_object()) {
        let values = json!({"config": plugin["config"], "secrets": plugin["secrets"]});
        entries.push(json!({"made": plugin["updated_ms"], "key": {"Config": {"no": no}}, "values": values}));
    }
    for (no, bots) in fields(&file["bindings"]) {
        for (uid, at) in fields(bots) {
            let values = json!({"config": {}, "secrets": []});
            entries.push(json!({"made": at, "key": {"Binding": {"no": no, "uid": uid}}, "values": values}));
        }
    }
    entries
}

/// Replaces the shared state. The server ignores the old copies of the configurations and bindings.
fn convert_file(text: &str) -> Option<String> {
    let mut file = Value::Object(serde_json::from_str::<Map<String, Value>>(text).ok()?);
    let entries: Vec<Value> = match file["shared"]["entries"].as_array() {
        Some(entries) => entries.iter().map(convert_entry).collect(),
        None => standalone_entries(&file),
    };
    // Concurrent writers could leave several entries with one key. The last one is the newest.
    let mut by_key = BTreeMap::new();
    by_key.extend(entries.into_iter().map(|entry| (entry["key"].to_string(), entry)));
    let mut entries: Vec<Value> = by_key.into_values().collect();
    entries.sort_by_key(|entry| entry["made"].as_u64());
    let times = entries.iter().filter_map(|entry| entry["made"].as_u64());
    let version = times.fold(last_change(&file["shared"]["version"]), u64::max);
    file["shared"] = json!({"version": version, "entries": entries});
    Some(format!("{file:#}\n"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use wukong_api::ids::SlotId;

    fn shared_state(file: &Value) -> Value {
        serde_json::from_str::<Value>(&convert_file(&file.to_string()).unwrap()).unwrap()["shared"].take()
    }

    fn config(made: &Value, token: &str) -> Value {
        json!({"made": made, "key": {"Config": {"no": "a"}}, "values": {"config": {"t": token}, "secrets": ["t"]}})
    }

    #[test]
    fn standalone_file_keeps_configurations_and_bindings() {
        let installed = json!({"a": {"updated_ms": 5, "config": {"t": "x"}, "secrets": ["t"]}, "b": {"config": null}});
        let key = json!({"Binding": {"no": "b", "uid": "bot"}});
        let binding = json!({"made": 7, "key": key, "values": {"config": {}, "secrets": []}});
        let shared = shared_state(&json!({"installed": installed, "bindings": {"b": {"bot": 7}}}));
        assert_eq!(shared, json!({"version": 7, "entries": [config(&json!(5), "x"), binding]}));
    }

    #[test]
    fn cluster_file_keeps_the_newest_of_concurrent_entries() {
        let entries = [config(&json!([5, 2]), "x"), config(&json!([6, 1]), "y")];
        let shared = shared_state(&json!({"shared": {"version": {"1": 6, "2": 9}, "entries": entries}}));
        assert_eq!(shared, json!({"version": 9, "entries": [config(&json!(6), "y")]}));
    }

    #[test]
    fn setting_rows_lose_their_writers() {
        let convert = |name: &str, old: Value| {
            let row =
                setting(&table::setting::key(SlotId(0), "plugins", name.as_bytes()), old.to_string().into()).unwrap();
            serde_json::from_slice::<Value>(&row.0).unwrap()
        };
        assert_eq!(convert("~version", json!({"0": 3, "65535": 8})), json!(8));
        assert_eq!(convert("entry", config(&json!([8, 0]), "x")), config(&json!(8), "x"));
    }
}
