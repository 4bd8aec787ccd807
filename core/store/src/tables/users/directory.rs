//! The directory, in which users find each other by name (http-api 6.14).
//!
//! Each slot indexes the names of its own users. A *term* is a part of a name with which a query may start. The
//! proposer computes the terms, because the Unicode tables of the replicas may differ. A [`DirectoryEntry`] lists the
//! terms of one user, so that a command can remove exactly that user's rows from the index.

use super::privacy::{Privacy, PrivacyPatch};
use crate::keys::{self, table};
use crate::rows::codec::{command_type, message, oneof, row};
use crate::rows::{CorruptRow, RowFormat};
use crate::tables::attributes::decode;
use crate::tables::command::{ApplyResult, ReadRows, SlotCommand, WrittenRow};
use crate::tables::members::profiles::{Profile, ProfilePatch};
use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_base::ids::SlotId;
use wukong_proto::Text;

/// The row of a user who has logged in or has a name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DirectoryEntry {
    /// The terms of the user's name. They are in the index unless the user is unlisted.
    pub terms: Vec<Text>,
}

row!(DirectoryEntry { 1 terms });

/// A row of the index. Its key has all the data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TermRow;

row!(TermRow {});

/// The progress of the pass that indexes the profiles from feature level 1. Later ones are indexed when they change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IndexProgress {
    /// The last uid that the pass has indexed. Empty at the start and at the end.
    pub after: Text,
    /// Whether all profiles of the slot are indexed.
    pub is_complete: bool,
}

row!(IndexProgress { 1 after, 2 is_complete });

/// The terms of a stored name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NameTerms {
    /// The user.
    pub uid: Text,
    /// The name that the proposer has read.
    pub name: Text,
    /// The terms of `name`.
    pub terms: Vec<Text>,
}

message!(NameTerms { 1 uid, 2 name, 3 terms });

/// A slot command that keeps the index consistent with the profiles and the privacy settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DirectoryCommand {
    /// Changes a user's profile (type 200).
    SetProfile {
        /// The user.
        uid: Text,
        /// The fields to change.
        patch: ProfilePatch,
        /// The terms of the new name. Ignored if `patch` has no name.
        terms: Vec<Text>,
    },
    /// Changes a user's privacy settings (type 201).
    SetPrivacy {
        /// The user.
        uid: Text,
        /// The fields to change.
        patch: PrivacyPatch,
    },
    /// Creates the entry of a user who has logged in, unless it exists (type 202).
    RecordLogin {
        /// The user.
        uid: Text,
    },
    /// Indexes one page of stored profiles (type 203).
    IndexProfiles {
        /// The names of distinct users. One that has changed since the proposer has read it is skipped.
        names: Vec<NameTerms>,
        /// The new progress of the pass.
        progress: IndexProgress,
    },
}

oneof!(DirectoryCommand {
    200 SetProfile { 1 uid, 2 patch, 3 terms },
    201 SetPrivacy { 1 uid, 2 patch },
    202 RecordLogin { 1 uid },
    203 IndexProfiles { 1 names, 2 progress },
});

fn term_key(slot: SlotId, term: &str, uid: &str) -> Bytes {
    keys::directory_term(slot, &[term.as_bytes(), uid.as_bytes()].join(&0))
}

/// Returns the term and the uid in a key of the index, or `None` if it is malformed.
#[must_use]
pub fn parse_term_key(key: &Bytes) -> Option<(Text, Text)> {
    let tail = table::directory_term::parse(key)?;
    let end = tail.iter().position(|byte| *byte == 0)?;
    Text::try_from(tail.slice(..end)).ok().zip(Text::try_from(tail.slice(end + 1..)).ok())
}

/// Returns the writes that remove the terms of the entries among the erased `rows`, which have these `keys`.
pub(in crate::tables) fn erase_terms(slot: SlotId, keys: &[Bytes], rows: &ReadRows) -> Vec<WrittenRow> {
    let entries = keys.iter().zip(rows).filter(|(key, _)| key.get(2) == Some(&table::DIRECTORY_ENTRY));
    let entries = entries
        .filter_map(|(key, row)| table::directory_entry::parse(key).zip(decode::<DirectoryEntry>(row).ok().flatten()));
    let terms = entries.flat_map(|(uid, entry)| entry.terms.into_iter().map(move |term| term_key(slot, &term, &uid)));
    terms.map(|key| (key, None)).collect()
}

/// The rows of one user on which the index depends.
struct UserRows {
    profile: Profile,
    privacy: Privacy,
    entry: DirectoryEntry,
}

impl UserRows {
    const COUNT: usize = 3;

    fn keys(slot: SlotId, uid: &str) -> [Bytes; Self::COUNT] {
        [keys::user_profile(slot, uid), keys::privacy(slot, uid), keys::directory_entry(slot, uid)]
    }

    fn decode(rows: &ReadRows) -> Result<Self, CorruptRow> {
        let [profile, privacy, entry] = rows else { return Err(CorruptRow) };
        Ok(Self {
            profile: decode(profile)?.unwrap_or_default(),
            privacy: decode(privacy)?.unwrap_or_default(),
            entry: decode(entry)?.unwrap_or_default(),
        })
    }

    /// Returns the writes that replace the user's terms with `terms`. A later write of a key overrides an earlier one.
    fn index(&self, slot: SlotId, uid: &str, terms: &[Text]) -> Vec<WrittenRow> {
        let listed = if self.privacy.is_unlisted { &[] } else { terms };
        let removed = self.entry.terms.iter().map(|term| (term_key(slot, term, uid), None));
        let added = listed.iter().map(|term| (term_key(slot, term, uid), Some(TermRow.to_bytes())));
        let entry = table::directory_entry::put(slot, uid, &DirectoryEntry { terms: terms.to_vec() });
        removed.chain(added).chain([entry]).collect()
    }
}

impl SlotCommand for DirectoryCommand {
    command_type!();

    fn min_level(&self) -> u16 {
        2
    }

    fn read_keys(&self, slot: SlotId) -> Vec<Bytes> {
        match self {
            Self::SetProfile { uid, .. } | Self::SetPrivacy { uid, .. } => UserRows::keys(slot, uid).into(),
            Self::RecordLogin { uid } => vec![keys::directory_entry(slot, uid)],
            Self::IndexProfiles { names, .. } => {
                let users = names.iter().flat_map(|name| UserRows::keys(slot, &name.uid));
                users.chain([keys::index_progress(slot)]).collect()
            }
        }
    }

    fn apply(&self, slot: SlotId, _: u64, rows: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        let mut written = BTreeMap::new();
        match self {
            Self::SetProfile { uid, patch, terms } => {
                let user = UserRows::decode(rows)?;
                written.extend(user.index(slot, uid, if patch.name.is_some() { terms } else { &user.entry.terms }));
                let profile = patch.applied_to(user.profile.clone());
                written.extend((profile != user.profile).then(|| table::user_profile::put(slot, uid, &profile)));
            }
            Self::SetPrivacy { uid, patch } => {
                let mut user = UserRows::decode(rows)?;
                user.privacy = patch.applied_to(user.privacy);
                written.extend(user.index(slot, uid, &user.entry.terms));
                written.extend([table::privacy::put(slot, uid, &user.privacy)]);
            }
            Self::RecordLogin { uid } => {
                written.extend(rows[0].is_none().then(|| table::directory_entry::put(slot, uid, &<_>::default())));
            }
            Self::IndexProfiles { names, progress } => {
                for (NameTerms { uid, name, terms }, rows) in names.iter().zip(rows.chunks(UserRows::COUNT)) {
                    let user = UserRows::decode(rows)?;
                    if user.profile.name == *name {
                        written.extend(user.index(slot, uid, terms));
                    }
                }
                written.extend([table::index_progress::put(slot, progress)]);
            }
        }
        Ok(ApplyResult::done(written.into_iter().collect()))
    }
}
