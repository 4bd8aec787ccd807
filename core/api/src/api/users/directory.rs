//! API requests about the directory and the privacy settings (http-api 6.14).

use crate::api::Profile;
use crate::api::spec::{CheckResult, Validate, check_uid, invalid};
use alloc::format;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use wukong_base::error::Refusal;
use wukong_base::ids::SlotId;
use wukong_proto::{Actor, Text};
pub use wukong_store::tables::users::privacy::{OnlineVisibility, Privacy, PrivacyPatch};

/// Finds users by name (`POST /directory/search`). A visitor may not search.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SearchDirectory {
    /// The party that searches.
    pub viewer: Actor,
    /// A part of a name that starts at a word, or at a Chinese, Japanese or Korean character.
    pub query: Text,
}

impl SearchDirectory {
    /// Maximum length of a query in bytes.
    pub const QUERY_MAX: usize = 128;
    /// Maximum number of users in the result.
    pub const USERS_MAX: usize = 20;
    /// Maximum number of users whose profiles one search reads.
    pub const CANDIDATES_MAX: usize = 100;
}

fn check_query(query: &Text) -> CheckResult {
    let length = query.len();
    if length > SearchDirectory::QUERY_MAX {
        let max = SearchDirectory::QUERY_MAX;
        return Err(Refusal::Invalid(format!("query has {length} bytes; use at most {max}").into()));
    }
    Ok(())
}

impl Validate for SearchDirectory {
    fn check(&self) -> CheckResult {
        self.viewer.uid().map_or(Ok(()), check_uid).and(check_query(&self.query))
    }
}

/// The response to [`SearchDirectory`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectoryMatches {
    /// The uid and the profile of each user, ordered by the matching part of the name.
    pub users: Vec<(Text, Profile)>,
    /// Whether further users may match.
    pub more: bool,
}

/// Reads the first terms with a prefix in one slot. This is the first step of [`SearchDirectory`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScanDirectory {
    /// The slot.
    pub slot: SlotId,
    /// The start of the terms.
    pub prefix: Text,
}

impl ScanDirectory {
    /// Maximum number of terms in the response.
    pub const TERMS_MAX: u32 = 24;
}

impl Validate for ScanDirectory {
    fn check(&self) -> CheckResult {
        check_query(&self.prefix)
    }
}

/// The response to [`ScanDirectory`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TermPage {
    /// Each term with the uid of its user, in ascending order.
    pub terms: Vec<(Text, Text)>,
    /// Whether the slot has further terms with the prefix.
    pub more: bool,
}

/// Returns the uids and profiles of those users who are not banned. This is the second step of [`SearchDirectory`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadCandidates {
    /// The slot of the users.
    pub slot: SlotId,
    /// The users.
    pub uids: Vec<Text>,
}

impl Validate for ReadCandidates {
    fn check(&self) -> CheckResult {
        if self.uids.len() > SearchDirectory::CANDIDATES_MAX {
            return invalid("a search reads at most 100 profiles");
        }
        self.uids.iter().try_for_each(check_uid)
    }
}

/// Makes a user known whose token needs no stored row to be checked. The response is `Banned` for a banned user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordLogin {
    /// The user who has logged in.
    pub uid: Text,
}

impl Validate for RecordLogin {
    fn check(&self) -> CheckResult {
        check_uid(&self.uid)
    }
}

/// Changes a user's privacy settings, and returns all of them (`POST /user/privacy`). An empty patch only reads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangePrivacy {
    /// The user.
    pub uid: Text,
    /// The fields to change.
    pub patch: PrivacyPatch,
}

impl Validate for ChangePrivacy {
    fn check(&self) -> CheckResult {
        check_uid(&self.uid)
    }
}
