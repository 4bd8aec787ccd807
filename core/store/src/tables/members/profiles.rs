//! The names and avatars of users and groups (http-api 6.12).

use crate::keys::{self, table};
use crate::rows::CorruptRow;
use crate::rows::codec::{message, row};
use crate::tables::attributes::SetAttribute;
use crate::tables::command::{ApplyResult, ReadRows};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use wukong_base::ids::SlotId;
use wukong_proto::Text;

/// The profile of a user or a group. A field that is not set is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Profile {
    /// The display name.
    pub name: Text,
    /// The URL of the picture.
    pub avatar: Text,
    /// Any text that the app defines.
    pub extra: Text,
}

row!(Profile { 1 name, 2 avatar, 3 extra });

/// New values for some fields of a [`Profile`]. `None` keeps the stored value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProfilePatch {
    /// The new [`Profile::name`].
    pub name: Option<Text>,
    /// The new [`Profile::avatar`].
    pub avatar: Option<Text>,
    /// The new [`Profile::extra`].
    pub extra: Option<Text>,
}

message!(ProfilePatch { 1 name, 2 avatar, 3 extra });

impl ProfilePatch {
    /// Maximum length of a name in bytes.
    pub const NAME_MAX: usize = 128;
    /// Maximum length of the other fields in bytes.
    pub const TEXT_MAX: usize = 1_024;

    /// Returns whether `url` has no control characters, and no scheme other than `http` or `https`.
    #[must_use]
    pub fn is_avatar_url(url: &str) -> bool {
        let is_http = |scheme: &str| scheme.eq_ignore_ascii_case("http") || scheme.eq_ignore_ascii_case("https");
        let first_segment = url.split(['/', '?', '#']).next().unwrap_or(url);
        !url.contains(char::is_control) && first_segment.split_once(':').is_none_or(|(scheme, _)| is_http(scheme))
    }

    pub(in crate::tables) fn applied_to(&self, old: Profile) -> Profile {
        let Self { name, avatar, extra } = self.clone();
        Profile {
            name: name.unwrap_or(old.name),
            avatar: avatar.unwrap_or(old.avatar),
            extra: extra.unwrap_or(old.extra),
        }
    }
}

/// Changes a user's profile at feature level 1 (type 140). This is also the API request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetUserProfile {
    /// The user.
    pub uid: Text,
    /// The fields to change.
    pub patch: ProfilePatch,
    /// Whether the backend acts in its own name. A send ban then does not apply.
    pub by_backend: bool,
}

message!(SetUserProfile { 1 uid, 2 patch, 3 by_backend });

impl SetAttribute for Box<SetUserProfile> {
    type Table = table::user_profile::Rows;
    const TYPE: u16 = 140;

    fn key(&self, slot: SlotId) -> Bytes {
        keys::user_profile(slot, &self.uid)
    }

    fn change(&self, _: (SlotId, u64), row: &mut Profile, _: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        *row = self.patch.applied_to(core::mem::take(row));
        Ok(ApplyResult::done(Vec::new()))
    }
}
