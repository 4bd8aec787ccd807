//! The rows of attachments (docs/guide/files.md). The bytes of a file are an object in a bucket.
//!
//! A file is *linked* to the first message of its uploader in its channel that contains its id. An avatar is linked
//! while its profile contains the id. Only linked files are served. [`FileInfo::usage`] reads the rows of the message
//! or profile, so recalls, deletions and profile changes take effect without knowing about files.
//!
//! An object is deleted only after its file is *revoked*, which is final.

mod commands;

pub use commands::{FileCommand, FoundLinks};

use super::attributes::{decode, log_of_message};
use super::command::ReadRows;
use super::members::profiles::Profile;
use super::owners::{Names, SeqClamp};
use crate::rows::CorruptRow;
use crate::rows::codec::{message, row};
use crate::updates::UpdateRow;
use crate::{Record, keys};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use alloc::{format, vec};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{ChannelKey, SlotId, channel_type};
use wukong_proto::Text;

/// The start of every id. Payloads are searched for ids and not for URLs, because some JSON encoders escape slashes.
const ID_PREFIX: &str = "wkf";
/// The length of an id: the prefix, the slot and 128 random bits.
const ID_BYTES: usize = ID_PREFIX.len() + 4 + 32;
/// Maximum number of files that one payload links.
const FILES_PER_MESSAGE_MAX: usize = 100;

/// Returns the id of a file whose row is in `slot`.
#[must_use]
pub fn file_id(slot: SlotId, random: u128) -> Text {
    format!("{ID_PREFIX}{:04x}{random:032x}", slot.0).into()
}

/// Returns the slot that `id` names, which may not exist. Returns `None` if `id` is malformed.
#[must_use]
pub fn slot_of_file(id: &str) -> Option<SlotId> {
    let digits = id.strip_prefix(ID_PREFIX)?;
    if id.len() != ID_BYTES || !digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return None;
    }
    u16::from_str_radix(&digits[..4], 16).ok().map(SlotId)
}

/// A time on both clocks, as in a [`Record`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileTime {
    /// The wall time in Unix milliseconds.
    pub timestamp_ms: u64,
    /// The steady time minus the wall time.
    pub drift_ms: i64,
}

message!(FileTime { 1 timestamp_ms, 2 drift_ms });

impl FileTime {
    /// Returns an empty message of this time that lives for `expire` seconds, so that the rules for ages apply.
    #[must_use]
    pub fn to_record(self, expire: u32) -> Record {
        Record { timestamp_ms: self.timestamp_ms, drift_ms: self.drift_ms, expire, ..Record::default() }
    }
}

/// A message that contains the id of a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileMessage {
    /// The seq of the message.
    pub seq: u64,
    /// The time of the message.
    pub sent: FileTime,
    /// The lifetime of the message in seconds. 0 means unlimited.
    pub expire: u32,
}

message!(FileMessage { 1 seq, 2 sent, 3 expire });

/// One occurrence of a file id in a log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileLink {
    /// The id, which may belong to no file.
    pub id: Text,
    /// The sender of the message.
    pub from_uid: Text,
    /// The message.
    pub message: FileMessage,
}

message!(FileLink { 1 id, 2 from_uid, 3 message });

impl FileLink {
    /// Returns the ids of `slot` in `payload`, which is any version of the content of `record`.
    #[must_use]
    pub fn find(slot: SlotId, record: &Record, payload: &[u8]) -> Vec<Self> {
        let windows = payload.windows(ID_BYTES).filter(|window| window.starts_with(ID_PREFIX.as_bytes()));
        let ids = windows.filter_map(|window| str::from_utf8(window).ok()).filter(|id| slot_of_file(id) == Some(slot));
        let sent = FileTime { timestamp_ms: record.timestamp_ms, drift_ms: record.drift_ms };
        let message = FileMessage { seq: record.seq, sent, expire: record.expire };
        let mut seen = BTreeSet::new();
        let ids = ids.filter(|id| seen.insert(*id)).take(FILES_PER_MESSAGE_MAX);
        ids.map(|id| Self { id: id.into(), from_uid: record.from_uid.clone(), message }).collect()
    }
}

/// A file that is not revoked.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileInfo {
    /// The channel in stored form. For the avatar of a user, the id is the uid and the type is 1.
    pub channel: ChannelKey,
    /// The user who has uploaded the file.
    pub uploader: Text,
    /// Whether the file is for the profile of `channel`, and not for a message.
    pub is_avatar: bool,
    /// The media type that the uploader has declared.
    pub content_type: Text,
    /// The name under which the file is downloaded. May be empty.
    pub name: Text,
    /// The generation of the log to which the following fields refer, or 0 if the channel had no log.
    pub generation: u64,
    /// The seq up to which the log has been searched for the file.
    pub scanned_to: u64,
    /// The earliest known message with the file. If it is above `scanned_to`, an earlier one may still be found.
    pub message: Option<FileMessage>,
}

message!(FileInfo {
    1 channel, 2 uploader, 3 is_avatar, 4 content_type, 5 name, 6 generation, 7 scanned_to, 8 message
});

/// Whether a message or a profile needs a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileUsage {
    /// The file is not linked, but may still be.
    Unlinked,
    /// The file is linked.
    Linked,
    /// The file's message is recalled or deleted.
    Released,
}

impl FileInfo {
    fn has_final_message(&self) -> bool {
        self.message.is_some_and(|message| message.seq <= self.scanned_to)
    }

    /// Returns the keys of the rows that [`Self::usage`] needs. There is at least one.
    #[must_use]
    pub fn usage_keys(&self, slot: SlotId) -> Vec<Bytes> {
        let Self { ref channel, generation, .. } = *self;
        match (self.is_avatar, self.message) {
            (true, _) if channel.kind == channel_type::PERSON => vec![keys::user_profile(slot, &channel.id)],
            (true, _) => vec![keys::group_profile(slot, channel)],
            (false, None) => vec![keys::generation_row(slot, channel)],
            (false, Some(message)) => vec![
                keys::generation_row(slot, channel),
                keys::deletions(slot, generation),
                keys::message_update(slot, generation, message.seq),
            ],
        }
    }

    /// Returns the usage of the file `id`.
    ///
    /// # Errors
    /// Fails if one of `rows` is corrupt.
    pub fn usage(&self, id: &str, rows: &ReadRows) -> Result<FileUsage, CorruptRow> {
        Ok(match (rows, self.message) {
            ([profile], _) if self.is_avatar => {
                let is_shown = decode::<Profile>(profile)?.is_some_and(|profile| profile.avatar.contains(id));
                if is_shown { FileUsage::Linked } else { FileUsage::Unlinked }
            }
            ([generation_row, ..], Some(message)) if !self.has_final_message() => {
                let has_log = log_of_message((self.generation, message.seq), generation_row, &None)?.is_some();
                if has_log { FileUsage::Unlinked } else { FileUsage::Released }
            }
            ([generation_row, deletions, update], Some(message)) => {
                let is_deleted = log_of_message((self.generation, message.seq), generation_row, deletions)?.is_none();
                let is_recalled = decode::<UpdateRow>(update)?.is_some_and(|row| row.revision.is_recalled);
                if is_deleted || is_recalled { FileUsage::Released } else { FileUsage::Linked }
            }
            _ => FileUsage::Unlinked,
        })
    }
}

/// A file for which an upload URL was signed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileRow {
    /// The time of the signature.
    pub created: FileTime,
    /// `None` if the file is revoked. The row then remains until the object is deleted.
    pub info: Option<FileInfo>,
}

row!(FileRow { 1 created, 2 info });

pub(super) fn add_names(row: FileRow, names: &mut Names) {
    (names.user, names.channel) = row.info.map(|info| (info.uploader, info.channel)).unzip();
}

/// Unlinks a file whose message is lost.
pub(super) fn clamp_file<'a, 'b>(row: &mut FileRow, clamp: &'a mut SeqClamp<'b>) -> &'a mut SeqClamp<'b> {
    if let Some(info) = &mut row.info {
        let mut seq = info.message.map_or(0, |message| message.seq);
        clamp.seq(&mut info.scanned_to).seq(&mut seq);
        info.message = info.message.filter(|message| message.seq == seq);
    }
    clamp
}

/// The uploads of one user in a period of 24 hours.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UploadQuota {
    /// The steady time of the period's first upload, in Unix milliseconds.
    pub since_ms: u64,
    /// The total size of the files.
    pub bytes: u64,
    /// The number of files.
    pub files: u64,
}

row!(UploadQuota { 1 since_ms, 2 bytes, 3 files });
