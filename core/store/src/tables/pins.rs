//! The pinned messages of a channel (http-api 4.17).
//!
//! A pin is only a reference, and every read looks up its message. So a recall, a deletion, an expiry or an erasure
//! needs no write here. The row names no user.

use super::attributes::{SetAttribute, decode, log_of_message};
use super::command::{ApplyResult, Outcome, ReadRows};
use crate::keys::{self, table};
use crate::lists::ChannelRecord;
use crate::roles::Role;
use crate::rows::CorruptRow;
use crate::rows::codec::{message, row};
use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_base::error::ErrorCode;
use wukong_base::ids::{ChannelKey, SlotId, kind};
use wukong_proto::Actor;

/// Maximum number of pins of one channel. All replicas must agree on it, so a change needs a new command type.
pub const PINS_MAX: usize = 50;

/// The pin of one message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MessagePin {
    /// The id of the message. Unlike a seq, it is not used again after a salvage.
    pub message_id: i64,
    /// The time at which the message was pinned, in Unix milliseconds.
    pub pinned_at_ms: u64,
}

message!(MessagePin { 1 message_id, 2 pinned_at_ms });

/// The pins of one channel.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PinList {
    /// The pins, oldest first. Some of their messages may no longer exist.
    pub pins: Vec<MessagePin>,
}

row!(PinList { 1 pins });

/// Pins or unpins a message (type 180).
///
/// The role, the limit and the message are checked when the command is applied, so concurrent changes win or lose in
/// log order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetPin {
    /// The channel, in stored form.
    pub channel: ChannelKey,
    /// The party that makes the change. The backend needs no role.
    pub actor: Actor,
    /// The pin. Its time is ignored unless the command adds it.
    pub pin: MessagePin,
    /// `true` adds the pin, and `false` removes it.
    pub is_pinned: bool,
    /// The ids of the messages whose pins are removed if the list is full.
    pub replaced_ids: Vec<i64>,
    /// The generation of the log that has the message.
    pub generation: u64,
    /// The seq of the message.
    pub seq: u64,
}

message!(SetPin { 1 channel, 2 actor, 3 pin, 4 is_pinned, 5 replaced_ids, 6 generation, 7 seq });

impl SetPin {
    fn is_allowed(&self, record: &ChannelRecord) -> bool {
        let Actor::User(uid) = &self.actor else { return true };
        if kind::is_two_party(self.channel.kind) {
            return kind::names(&self.channel, uid);
        }
        record.role_of(uid) != Role::Member
    }
}

impl SetAttribute for Box<SetPin> {
    type Table = table::pins::Rows;
    const TYPE: u16 = 180;
    const LEVEL: u16 = 2;

    fn key(&self, slot: SlotId) -> Bytes {
        keys::pins(slot, &self.channel)
    }

    fn other_keys(&self, slot: SlotId) -> Vec<Bytes> {
        let generation_row = keys::generation_row(slot, &self.channel);
        vec![keys::record(slot, &self.channel), generation_row, keys::deletions(slot, self.generation)]
    }

    fn change(&self, _: (SlotId, u64), row: &mut PinList, others: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        let [record, generation_row, deletions] = others else { return Err(CorruptRow) };
        let reject = |code| Ok(ApplyResult::new(Outcome::Rejected(code), Vec::new()));
        if !self.is_allowed(&decode(record)?.unwrap_or_default()) {
            return reject(ErrorCode::RoleRequired);
        }
        // A pin that follows an erasure would create a row whose key can name the erased user.
        if log_of_message((self.generation, self.seq), generation_row, deletions)?.is_none() {
            return reject(ErrorCode::MessageNotFound);
        }
        let is_listed = row.pins.iter().any(|pin| pin.message_id == self.pin.message_id);
        if !self.is_pinned {
            row.pins.retain(|pin| pin.message_id != self.pin.message_id);
        } else if !is_listed {
            if row.pins.len() >= PINS_MAX {
                row.pins.retain(|pin| !self.replaced_ids.contains(&pin.message_id));
            }
            if row.pins.len() >= PINS_MAX {
                return reject(ErrorCode::TooManyPins);
            }
            row.pins.push(self.pin);
        }
        Ok(ApplyResult::done(Vec::new()))
    }
}
