//! Changes the flag `send_ban` of a channel record, and counts its versions (http-api 6.11).

use super::write_record;
use crate::keys;
use crate::lists::{ChannelFlags, ChannelRecord};
use crate::rows::CorruptRow;
use crate::rows::codec::{command_type, message};
use crate::tables::attributes::decode;
use crate::tables::command::{ApplyResult, Outcome, ReadRows, SlotCommand};
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_base::error::ErrorCode;
use wukong_base::ids::{ChannelKey, SlotId, channel_type};

/// Replaces the flags of `record`, and advances the version of the send ban if that flag changes.
pub(super) fn replace_flags(record: &mut ChannelRecord, flags: ChannelFlags) {
    let send_ban = if flags.keep_send_ban { record.flags.send_ban } else { flags.send_ban };
    record.send_ban_version = record.send_ban_version.saturating_add(u64::from(send_ban != record.flags.send_ban));
    record.flags = ChannelFlags { send_ban, keep_send_ban: false, ..flags };
}

/// Sets only the flag `send_ban` of a record (type 115). The outcome is [`Outcome::SendBan`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SendBanCommand {
    /// The channel or user. A missing record is created only for a user.
    pub channel: ChannelKey,
    /// The new value of the flag.
    pub send_ban: bool,
    /// The version that the flag must have. `None` accepts any version.
    pub expected_version: Option<u64>,
    /// The time of the proposal in Unix milliseconds.
    pub now_ms: u64,
}

message!(SendBanCommand { 1 channel, 2 send_ban, 3 expected_version, 4 now_ms });

impl SendBanCommand {
    /// Returns the record to change, or the precondition that `stored` violates.
    fn check(&self, stored: Option<ChannelRecord>) -> Result<ChannelRecord, ErrorCode> {
        let record = match stored {
            _ if self.channel.kind == channel_type::PERSON => stored.unwrap_or_default(),
            None => return Err(ErrorCode::ChannelNotFound),
            Some(record) if record.flags.disband => return Err(ErrorCode::ChannelDisbanded),
            Some(record) => record,
        };
        if self.expected_version.is_some_and(|version| version != record.send_ban_version) {
            return Err(ErrorCode::SendBanConflict);
        }
        Ok(record)
    }
}

impl SlotCommand for SendBanCommand {
    command_type!(115);

    fn read_keys(&self, slot: SlotId) -> Vec<Bytes> {
        vec![keys::record(slot, &self.channel)]
    }

    fn apply(&self, slot: SlotId, index: u64, rows: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        Ok(match self.check(decode::<ChannelRecord>(&rows[0])?) {
            Ok(mut record) if record.flags.send_ban != self.send_ban => {
                let flags = ChannelFlags { send_ban: self.send_ban, ..record.flags };
                replace_flags(&mut record, flags);
                let outcome = Outcome::SendBan(Ok(record.send_ban_version));
                ApplyResult { outcome, ..write_record(slot, &self.channel, record, index, self.now_ms, Vec::new()) }
            }
            result => ApplyResult::new(Outcome::SendBan(result.map(|record| record.send_ban_version)), Vec::new()),
        })
    }
}
