//! The slot commands for attachments.

use super::{FileInfo, FileLink, FileRow, FileUsage, UploadQuota};
use crate::keys::{self, table};
use crate::retention::SeqSet;
use crate::rows::CorruptRow;
use crate::rows::codec::{command_type, message, oneof};
use crate::tables::attributes::decode;
use crate::tables::command::{ApplyResult, Outcome, ReadRows, SlotCommand};
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use core::iter::once;
use serde::{Deserialize, Serialize};
use wukong_base::error::ErrorCode;
use wukong_base::ids::{ChannelKey, SlotId};
use wukong_proto::Text;

// All replicas must compute the same rows, so a change of these limits needs a new command type.

/// Maximum of [`UploadQuota::files`], which limits the rows that tiny files can create.
const FILES_PER_DAY_MAX: u64 = 2_000;
const DAY_MS: u64 = 24 * 3_600 * 1_000;
/// Maximum number of searched ranges that are remembered for a log.
const SCANNED_RUNS_MAX: usize = 64;

/// A slot command for attachments.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileCommand {
    /// Counts an upload in the user's slot (type 170). A refusal is an [`Outcome::Updated`] with an error.
    Charge {
        /// The uploader.
        uid: Text,
        /// The size of the file.
        bytes: u64,
        /// The maximum of [`UploadQuota::bytes`].
        bytes_max: u64,
        /// The steady time of the proposal in Unix milliseconds.
        now_ms: u64,
    },
    /// Stores a file, unless it exists (type 171).
    Create {
        /// The id of the file.
        id: Text,
        /// The row of the file.
        row: Box<FileRow>,
    },
    /// Records the ids that were found in a log (type 172).
    Link(Box<FoundLinks>),
    /// Revokes a file (type 173). The outcome is [`Outcome::Stale`] if the file is linked or has changed.
    Revoke {
        /// The id of the file.
        id: Text,
        /// The state on which the proposer has decided.
        expected: Box<FileInfo>,
    },
    /// Removes the row of a file if it is revoked (type 174).
    Remove {
        /// The id of the file.
        id: Text,
    },
}

oneof!(FileCommand {
    170 Charge { 1 uid, 2 bytes, 3 bytes_max, 4 now_ms },
    171 Create { 1 id, 2 row },
    172 Link(1 found),
    173 Revoke { 1 id, 2 expected },
    174 Remove { 1 id },
});

/// The result of searching messages for file ids.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundLinks {
    /// The channel that owns the log.
    pub channel: ChannelKey,
    /// The generation of the log.
    pub generation: u64,
    /// The ids in the messages.
    pub links: Vec<FileLink>,
    /// The file for which the log was searched, if any.
    pub wanted: Option<Text>,
    /// The start and the exclusive end of the seqs whose ids this command or earlier ones have listed.
    pub scanned: (u64, u64),
}

message!(FoundLinks { 1 channel, 2 generation, 3 links, 4 wanted, 5 scanned });

impl FoundLinks {
    fn ids(&self) -> BTreeSet<&Text> {
        self.links.iter().map(|link| &link.id).chain(&self.wanted).collect()
    }

    fn apply(&self, slot: SlotId, rows: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        let [scanned, files @ ..] = rows else { return Err(CorruptRow) };
        let added: SeqSet = once(self.scanned.0..self.scanned.1).collect();
        let mut scanned = decode::<SeqSet>(scanned)?.unwrap_or_default().union(&added);
        let mut written = Vec::new();
        for (id, row) in self.ids().into_iter().zip(files) {
            let Some(FileRow { created, info: Some(mut info) }) = decode::<FileRow>(row)? else { continue };
            let is_for_log = !info.is_avatar && info.channel == self.channel && info.generation <= self.generation;
            if !is_for_log || info.has_final_message() {
                continue;
            }
            if info.generation < self.generation {
                info.generation = self.generation;
                info.scanned_to = 0;
                info.message = None;
            }
            // Another user could otherwise keep the file alive, or delete it with a recall.
            let own = self.links.iter().filter(|link| link.id == *id && link.from_uid == info.uploader);
            info.message = own.map(|link| link.message).chain(info.message).min_by_key(|message| message.seq);
            info.scanned_to = scanned.first_outside(info.scanned_to.saturating_add(1)) - 1;
            written.push(table::file::put(slot, id, &FileRow { created, info: Some(info) }));
        }
        scanned.keep_newest_runs(SCANNED_RUNS_MAX, u64::MAX);
        written.extend((added.last() > 0).then(|| table::file_scan::put(slot, self.generation, &scanned)));
        Ok(ApplyResult::done(written))
    }
}

impl SlotCommand for FileCommand {
    command_type!();

    fn read_keys(&self, slot: SlotId) -> Vec<Bytes> {
        match self {
            Self::Charge { uid, .. } => vec![keys::upload_quota(slot, uid)],
            Self::Create { id, .. } | Self::Remove { id } => vec![keys::file(slot, id)],
            Self::Link(found) => {
                let files = found.ids().into_iter().map(|id| keys::file(slot, id));
                once(keys::file_scan(slot, found.generation)).chain(files).collect()
            }
            Self::Revoke { id, expected } => once(keys::file(slot, id)).chain(expected.usage_keys(slot)).collect(),
        }
    }

    fn apply(&self, slot: SlotId, _: u64, rows: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        let [stored, others @ ..] = rows else { return Err(CorruptRow) };
        let written = match self {
            Self::Charge { uid, bytes, bytes_max, now_ms } => {
                let current = decode::<UploadQuota>(stored)?.filter(|quota| quota.since_ms.abs_diff(*now_ms) < DAY_MS);
                let mut quota = current.unwrap_or(UploadQuota { since_ms: *now_ms, bytes: 0, files: 0 });
                quota.bytes = quota.bytes.saturating_add(*bytes);
                quota.files = quota.files.saturating_add(1);
                if quota.bytes > *bytes_max || quota.files > FILES_PER_DAY_MAX {
                    return Ok(ApplyResult::new(Outcome::Updated(Err(ErrorCode::FileQuotaExceeded)), Vec::new()));
                }
                Some(table::upload_quota::put(slot, uid, &quota))
            }
            Self::Create { id, row } => stored.is_none().then(|| table::file::put(slot, id, row)),
            Self::Link(found) => return found.apply(slot, rows),
            Self::Revoke { id, expected } => {
                let row = decode::<FileRow>(stored)?.unwrap_or_default();
                if row.info.as_ref() != Some(&**expected) || expected.usage(id, others)? == FileUsage::Linked {
                    return Ok(ApplyResult::new(Outcome::Stale, Vec::new()));
                }
                Some(table::file::put(slot, id, &FileRow { info: None, ..row }))
            }
            Self::Remove { id } => {
                decode::<FileRow>(stored)?.filter(|row| row.info.is_none()).map(|_| (keys::file(slot, id), None))
            }
        };
        Ok(ApplyResult::done(Vec::from_iter(written)))
    }
}
