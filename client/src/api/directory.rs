//! The methods of [`UserApi`] for the directory and the privacy settings (`docs/guide/directory.md`).

use std::collections::{HashMap, HashSet};
use wukong_types::members::profiles::Profile;
use wukong_types::op;
use wukong_types::users::directory::{DirectorySearchRequest, DirectorySearchResponse, PrivacyChange, PrivacySettings};

use super::{ApiError, UserApi};

impl UserApi {
    /// Finds up to 20 users by the start of a word of their name, or by any part of a Chinese name.
    pub async fn search_directory(&self, query: &str) -> Result<DirectorySearchResponse, ApiError> {
        self.call::<op::SearchDirectory>(&DirectorySearchRequest { query: query.into() }).await
    }

    /// Changes the user's privacy settings, and returns all of them. The default `change` only reads them.
    pub async fn privacy(&self, change: &PrivacyChange) -> Result<PrivacySettings, ApiError> {
        self.call::<op::ChangePrivacy>(change).await
    }
}

/// Returns whether `c` changes the direction of the text that follows.
const fn is_bidi_control(c: char) -> bool {
    matches!(c, '\u{202A}'..='\u{202E}' | '\u{2066}'..='\u{2069}')
}

/// Returns whether `name` has `(` and later `@` or `#`, like the ID in a label.
fn imitates_id(name: &str) -> bool {
    name.split_once(['(', '（']).is_some_and(|(_, rest)| rest.contains(['@', '#', '＠', '＃']))
}

/// Returns the text to display for each of `profiles`, which should be all users and groups that the app shows.
///
/// A name that looks like another one gets its ID, as in `Ann (@u17)` or `Ann (#grp_4f)`. So does a name that is
/// invisible, changes the direction of the text, or could imitate such an addition.
#[must_use]
pub fn name_labels(profiles: &[Profile]) -> Vec<String> {
    let mut owners: HashMap<&str, HashSet<(&str, u8)>> = HashMap::new();
    for Profile { skeleton, channel_id, channel_type, .. } in profiles {
        owners.entry(skeleton).or_default().insert((channel_id, *channel_type));
    }
    let label = |Profile { name, skeleton, channel_id, group, .. }: &Profile| {
        let is_shared = owners[skeleton.as_str()].len() > 1;
        let is_suspect = skeleton.is_empty() || name.contains(is_bidi_control) || imitates_id(name);
        if name.is_empty() {
            channel_id.clone()
        } else if is_shared || is_suspect {
            format!("{} ({}{channel_id})", name.replace(is_bidi_control, ""), if group.is_some() { '#' } else { '@' })
        } else {
            name.clone()
        }
    };
    profiles.iter().map(label).collect()
}
