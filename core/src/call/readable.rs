//! Lists the channels whose messages a user may search (semantics 6.3.2, docs/guide/search.md). For each channel, the
//! result also gives the seq up to which messages are hidden from the user.
//!
//! The list is built from the user's [`Membership`] rows. A user has at most one such row per channel.

use super::conversations::{conversation_floor, grants_access};
use super::limits;
use super::user_scan::{next_page_key, user_page_query};
use super::{
    CORRUPT, CallEnv, CallState, Execute, StateBox, StepResult, into_pages, into_rows, resolve_channel, respond, wait,
};
use crate::api::{ChannelLocator, Floor, ReadConversationFloor, ReadableChannels};
use crate::error::Refusal;
use crate::ids::{ChannelKey, channel, kind};
use crate::store::keys::{self, table};
use crate::store::rows::{Membership, RowFormat};
use crate::store::{Family, Query, QueryResult};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::Text;

/// The state of the call while the user's membership rows are being loaded.
#[derive(Clone, Debug)]
struct ReadableChannelsCall {
    uid: Text,
    /// The single channel to check, or `None` to list all channels.
    only_channel: Option<ChannelKey>,
    /// The readable channels found so far, each with its [`conversation_floor`].
    channels: Vec<(ChannelKey, u64)>,
}

impl Execute for ReadableChannels {
    /// Starts the call by loading the user's membership row for `only_channel`, or the first page of all these rows.
    fn start(self, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        let Self { uid, only_channel } = self;
        let slot = env.slot_of(&uid);
        let query = match &only_channel {
            None => user_page_query(env, table::MEMBERSHIP, &uid, None)?,
            Some(_) if !env.slots.leads(slot) => return Err(Refusal::Busy),
            Some(channel) => Query::Get { family: Family::Meta, key: keys::membership(slot, &uid, channel) },
        };
        env.load(call, [query]);
        wait(ReadableChannelsCall { uid, only_channel, channels: Vec::new() })
    }
}

impl ReadableChannelsCall {
    /// Adds the channel to the result if the membership row allows the user to search it.
    fn add(&mut self, key: ChannelKey, row: &Bytes) -> Result<(), Refusal> {
        let membership = Membership::decode(row).map_err(|_| CORRUPT)?;
        let is_system_chat = kind::pair(&key).is_some_and(|(a, b)| [a, b].contains(&channel::SYSTEM_UID));
        if grants_access(&self.uid, &key, &membership) && kind::in_conversations(key.kind) && !is_system_chat {
            self.channels.push((key, conversation_floor(&membership)));
        }
        Ok(())
    }
}

impl CallState for ReadableChannelsCall {
    fn on_rows(mut self: Box<Self>, env: &mut CallEnv<'_>, call: u64, results: Option<Vec<QueryResult>>) -> StepResult {
        if let Some(channel) = self.only_channel.take() {
            if let Some(row) = into_rows(results)?.pop().flatten() {
                self.add(channel, &row)?;
            }
            return respond(self.channels);
        }
        let (rows, more) = into_pages(results)?.pop().ok_or(CORRUPT)?;
        for (key, row) in &rows {
            self.add(keys::parse_membership(key, &self.uid).ok_or(CORRUPT)?, row)?;
        }
        if self.channels.len() > limits::READABLE_CHANNELS_MAX {
            self.channels.truncate(limits::READABLE_CHANNELS_MAX);
            return respond(self.channels);
        }
        let Some(after_key) = next_page_key(&rows, more)? else {
            return respond(self.channels);
        };
        let query = user_page_query(env, table::MEMBERSHIP, &self.uid, Some(&after_key))?;
        env.load(call, [query]);
        self.wait()
    }
}

impl Execute for ReadConversationFloor {
    fn start(self, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        let ChannelLocator { login_uid: uid, channel_id, channel_type } = &self.locator;
        let (channel, slot) = (resolve_channel(uid, channel_id, *channel_type)?, env.led_slot(env.slot_of(uid))?);
        env.load(call, [Query::Get { family: Family::Meta, key: keys::membership(slot, uid, &channel) }]);
        wait(self)
    }
}

impl CallState for ReadConversationFloor {
    fn on_rows(self: Box<Self>, env: &mut CallEnv<'_>, _: u64, results: Option<Vec<QueryResult>>) -> StepResult {
        env.led_slot(env.slot_of(&self.locator.login_uid))?;
        let membership = into_rows(results)?.pop().flatten().map(|row| Membership::decode(&row)).transpose();
        respond(Floor(membership.map_err(|_| CORRUPT)?.as_ref().map_or(0, conversation_floor)))
    }
}
