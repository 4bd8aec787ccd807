//! Where a user may search: the channels of their conversations, each above its floor (semantics 6.3.2, docs/search.md).

use super::conversations::floor;
use super::several::{last_key, page};
use super::{DAMAGED, Machines, Next, Step, Task, pages, points};
use crate::api::ApiAnswer;
use crate::error::Refusal;
use crate::ids::{ChannelKey, channel, kind};
use crate::limits;
use crate::store::keys::{self, table};
use crate::store::rows::{Format, Membership};
use crate::store::{Family, Found, Query};
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::Text;

/// A user's rows are being read.
#[derive(Clone, Debug)]
pub(super) struct Readable {
    uid: Text,
    only: Option<ChannelKey>,
    channels: Vec<(ChannelKey, u64)>,
}

pub(super) fn channels(m: &mut Machines<'_>, call: u64, uid: Text, only: Option<ChannelKey>) -> Step {
    channel::check_uid(&uid).map_err(Refusal::invalid)?;
    let slot = m.slot_of(&uid);
    let rows = match &only {
        None => page(m, table::MEMBERSHIP, &uid, None)?,
        Some(channel) if channel.id.len() > limits::CHANNEL_ID_MAX => return Err(super::not_served()),
        Some(_) if !m.slots.leads(slot) => return Err(Refusal::Busy),
        Some(channel) => Query::Get { family: Family::Meta, key: keys::membership(slot, &uid, channel) },
    };
    m.load(call, [rows]);
    Ok(Next::Wait(Task::Readable(Readable { uid, only, channels: Vec::new() })))
}

impl Readable {
    pub fn on_rows(mut self, m: &mut Machines<'_>, call: u64, found: Option<Vec<Found>>) -> Step {
        if let Some(channel) = self.only.take() {
            if let Some(row) = points(found)?.pop().flatten() {
                self.add(channel, &row)?;
            }
            return Ok(Next::Answer(ApiAnswer::Readable(self.channels)));
        }
        let (rows, more) = pages(found)?.pop().ok_or(DAMAGED)?;
        for (key, row) in &rows {
            self.add(keys::parse_membership(key, &self.uid).ok_or(DAMAGED)?, row)?;
        }
        if self.channels.len() > limits::READABLE_MAX {
            return Err(Refusal::invalid("this user has more than 100,000 conversations: name one channel"));
        }
        let Some(behind) = last_key(m, &rows, more)? else {
            return Ok(Next::Answer(ApiAnswer::Readable(self.channels)));
        };
        let rows = page(m, table::MEMBERSHIP, &self.uid, Some(&behind))?;
        m.load(call, [rows]);
        Ok(Next::Wait(Task::Readable(self)))
    }

    fn add(&mut self, key: ChannelKey, row: &Bytes) -> Result<(), Refusal> {
        let membership = Membership::decode(row).map_err(|_| DAMAGED)?;
        let names = |uid: &str| kind::pair(&key).is_some_and(|(a, b)| a == uid || b == uid);
        // Moving a cursor makes a row for anybody (semantics 6.3). Only a list gives it a version.
        let takes_part = membership.version > 0 || names(&self.uid) || kind::visitor(&key) == Some(&*self.uid);
        if membership.live && takes_part && kind::of(key.kind).listed && !names(channel::SYSTEM_UID) {
            self.channels.push((key, floor(&membership)));
        }
        Ok(())
    }
}
