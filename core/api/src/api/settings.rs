//! The API requests that read and change a [setting group](wukong_store::tables::settings).

use super::spec::{CheckResult, Validate, invalid};
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use wukong_proto::Text;
use wukong_store::tables::settings::NAME_BYTES_MAX;

pub use wukong_store::tables::settings::ChangeSettings;

/// Reads one page of a group. Fails with `Busy` if the group changes during the read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadSettings {
    /// The name of the group.
    pub group: Text,
    /// The last key of the previous page, or `None` for the first page.
    pub after: Option<Text>,
    /// A version that the caller already has. If the group still has it, the page is empty.
    pub known_version: Option<u64>,
}

/// One page of a group. Pages belong together only if their versions are equal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsPage {
    /// The version of the group.
    pub version: u64,
    /// The keys and values, in ascending order of the keys.
    pub values: Vec<(Text, Bytes)>,
    /// Whether another page may follow.
    pub more: bool,
}

impl Validate for ReadSettings {
    fn check(&self) -> CheckResult {
        let is_valid = self.after.iter().chain([&self.group]).all(|name| name.len() <= NAME_BYTES_MAX);
        if is_valid { Ok(()) } else { invalid("the name of the setting is too long") }
    }
}

/// The request fails with `Busy` if the group has another version. It works while disk space is low, because a sign-out
/// must not wait.
impl Validate for ChangeSettings {
    fn check(&self) -> CheckResult {
        if self.is_valid() { Ok(()) } else { invalid("the settings are too large, or their keys are not sorted") }
    }
}
