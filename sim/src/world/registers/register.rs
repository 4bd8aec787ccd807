//! The kinds of registers: the requests that write and read each kind, and the value that a read must return.
//!
//! The writes of a register are numbered from 1. *Version* `v` is the register's state after write `v`, and version 0
//! is the state before the first write.

use crate::register_kind::Kind;
use crate::world::quorums::CommittedMessage;
use bytes::Bytes;
use std::ops::RangeInclusive;
use wukong_check::scenario::registers::CHANNEL_TYPE;
use wukong_core::api::hooks::ListChannels;
use wukong_core::api::retention::{
    Deletion, EraseRows, FindUserLists, ReadAppliedIndex, ReadLogStates, ReadRules, RowSubject, Selection, SetRule,
};
use wukong_core::api::{
    ApiRequest, ApiResponse, Authorize, ChangeList, ChannelLocator, CursorMove, EventRequest, EventSync, FindMessages,
    Import, LastMessage, ListChange, MessageSync, MoveCursor, ReadChannel, ReadConversationFloor, ReadList,
    ReadableChannels, SendRequest, SetChannel, SetSendBan, SetToken, SyncByChannels,
};
use wukong_core::error::Refusal;
use wukong_core::ids::{ChannelKey, SlotId, channel, slot_of};
use wukong_core::store::Record;
use wukong_core::store::access::Action;
use wukong_core::store::keys::table;
use wukong_core::store::lists::{ChannelFlags, ListKind};
use wukong_core::store::retention::RetentionRule;
use wukong_proto::{Actor, Flags, ReasonCode, Setting, Text};

/// The sender of all stored messages of the registers.
pub const WRITER: &str = "registrar";
/// The timestamp of the imported messages, in Unix milliseconds. It precedes every simulated clock.
const IMPORTED_AT_MS: u64 = 1_000_000_000_000;

/// The keys and the known versions of one register.
#[derive(Clone, Debug)]
pub struct Register {
    /// The kind of data.
    pub kind: Kind,
    /// The channel whose log or record holds the data. For the flags and lists of `user`, the ID is the uid.
    pub channel: ChannelKey,
    /// The user of the register: a member, a recipient or the owner of a token.
    user: Text,
    /// The user whose SENDs show whether a permission is in effect.
    sender: Text,
    /// The slot of `channel`.
    pub slot: SlotId,
    /// The highest version that is known to be in effect. A read that starts now must not return an older one.
    pub confirmed: u64,
    /// The highest version whose write has started.
    pub started: u64,
    /// The newest acknowledged message, if the channel has one and never deletes it.
    pub last_message: Option<CommittedMessage>,
}

impl Register {
    /// Creates register number `number`, whose keys no other register uses.
    pub fn new(kind: Kind, number: usize, slots: u16) -> Self {
        let user = Text::from(format!("register{number}user"));
        let channel = match kind {
            Kind::DenyList | Kind::SendBan | Kind::Token => channel::person_key(&user),
            _ => ChannelKey { id: Text::from(format!("register{number}")), kind: CHANNEL_TYPE },
        };
        let slot = slot_of(&channel.id, slots);
        // A SEND needs the sender's slot and the channel's slot. Put both into a slot other than that of the deny list,
        // so that a node can serve the SEND while it gets no invalidation.
        let avoids_list = |sender: &Text| {
            let own_slot = slot_of(sender, slots);
            own_slot != slot && own_slot == slot_of(channel::compose(sender, &user), slots)
        };
        let sender_uid = |attempt: u32| Text::from(format!("register{number}sender{attempt}"));
        let sender = match kind {
            Kind::DenyList => (0..100).map(sender_uid).find(avoids_list).unwrap_or_else(|| sender_uid(0)),
            _ => user.clone(),
        };
        Self { kind, channel, user, sender, slot, confirmed: 0, started: 0, last_message: None }
    }

    /// Returns the request that produces `version`, or `None` if the kind has no writes. The `client_msg_no` of each
    /// message is the seq that the message must get.
    pub fn write(&self, version: u64) -> Option<ApiRequest> {
        let channel = self.channel.clone();
        let uid = self.user.clone();
        let is_odd = version % 2 == 1;
        let ChannelKey { id: channel_id, kind: channel_type } = self.channel.clone();
        let toggle = |list| {
            let uids = vec![self.sender.clone()];
            let change = if is_odd { ListChange::Add(uids) } else { ListChange::Remove(uids) };
            ApiRequest::from(ChangeList { channel: self.channel.clone(), list, change })
        };
        let flags = ChannelFlags::default();
        Some(match (self.kind, version) {
            (Kind::Messages, _) | (Kind::Events | Kind::StreamText, 1) => self.send(version),
            (Kind::Imports, _) => Import { channel, messages: vec![imported_record(version)] }.into(),
            (Kind::Deletions, _) if is_odd => self.send(version.div_ceil(2)),
            (Kind::Deletions, _) => {
                Deletion::new(channel, Selection::Range { from: version / 2, to: version / 2 }).into()
            }
            (Kind::Events, _) => self.event(version, "note", "{}"),
            (Kind::StreamText, _) => self.event(version, "stream.delta", r##"{"kind":"text","delta":"#"}"##),
            (Kind::Member, _) | (Kind::ReadCursor | Kind::DeleteCursor, 1) => toggle(ListKind::Members),
            (Kind::DenyList, _) => toggle(ListKind::Denied),
            (Kind::ChannelBan, _) => SetChannel { channel, flags: ChannelFlags { ban: is_odd, ..flags } }.into(),
            (Kind::SendBan, _) if !version.is_multiple_of(3) => {
                SetSendBan { channel, send_ban: is_odd, expected_version: None }.into()
            }
            (Kind::SendBan, _) => SetChannel { channel, flags: ChannelFlags { send_ban: is_odd, ..flags } }.into(),
            (Kind::Token, _) if is_odd => {
                SetToken { uid, token: "token".into(), device_flag: 0, device_level: 0 }.into()
            }
            (Kind::Token, _) => self.erase(table::DEVICE, RowSubject::User(uid), false),
            (Kind::ReadCursor | Kind::DeleteCursor, 2) => ReadableChannels { uid, only_channel: None }.into(),
            (Kind::ReadCursor | Kind::DeleteCursor, _) if is_odd => self.send(version / 2),
            (Kind::ReadCursor, _) => MoveCursor { uid, channel_id, channel_type, to: CursorMove::Clear }.into(),
            (Kind::DeleteCursor, _) => MoveCursor { uid, channel_id, channel_type, to: CursorMove::Delete }.into(),
            (Kind::Rule, _) => {
                SetRule { scope: channel, rule: Some(RetentionRule { count: version, ..<_>::default() }) }.into()
            }
            (Kind::AppliedIndex, _) => return None,
        })
    }

    fn erase(&self, table: u8, subject: RowSubject, dry_run: bool) -> ApiRequest {
        EraseRows { slot: self.slot, table, subject, after: None, dry_run }.into()
    }

    fn event(&self, version: u64, event_type: &str, payload: &'static str) -> ApiRequest {
        let ChannelKey { id: channel_id, kind: channel_type } = self.channel.clone();
        let client_msg_no = "1".into();
        let event_id = Text::from(version.to_string());
        let event_type = event_type.into();
        let payload = payload.into();
        EventRequest { channel_id, channel_type, client_msg_no, event_id, event_type, payload, ..<_>::default() }.into()
    }

    fn send(&self, seq: u64) -> ApiRequest {
        let setting =
            if matches!(self.kind, Kind::Events | Kind::StreamText) { Setting::STREAM } else { Setting::default() };
        let client_msg_no = Text::from(seq.to_string());
        SendRequest { from_uid: WRITER.into(), client_msg_no, setting, ..message_to(&self.channel) }.into()
    }

    /// Returns a SEND whose result shows a permission. It is not stored, so it needs no quorum.
    fn permission_test(&self) -> ApiRequest {
        let to = match self.kind {
            Kind::SendBan => ChannelKey { kind: CHANNEL_TYPE, ..self.channel.clone() },
            _ => self.channel.clone(),
        };
        let from_uid = self.sender.clone();
        let check = self.kind != Kind::ChannelBan;
        SendRequest { from_uid, flags: Flags::NO_PERSIST, check, ..message_to(&to) }.into()
    }

    /// Returns the requests that read the register. A request that is listed twice is used twice as often.
    pub fn reads(&self) -> Vec<ApiRequest> {
        let channel = self.channel.clone();
        let uid = self.user.clone();
        let slot = self.slot;
        let ChannelKey { id: channel_id, kind: channel_type } = self.channel.clone();
        // A scan that starts after this key starts with the register's channel.
        let after = Some(ChannelKey { kind: channel_type - 1, ..self.channel.clone() });
        let read_list = |list| ReadList { channel: self.channel.clone(), list, after: Text::EMPTY, limit: 10 }.into();
        let test = self.permission_test();
        match self.kind {
            Kind::Messages | Kind::Imports => self.log_reads(after),
            Kind::Deletions => {
                let sync = MessageSync { start: 1, pull_up: true, ..self.newest_message() };
                vec![sync.clone().into(), sync.into(), ReadLogStates { slot, channels: vec![channel] }.into()]
            }
            Kind::StreamText => vec![self.newest_message().into()],
            Kind::Events => {
                let sync =
                    EventSync { channel_id, channel_type, client_msg_no: "1".into(), ..EventSync::new(Actor::Backend) };
                vec![sync.clone().into(), sync.into(), self.erase(table::EVENTS, RowSubject::Channel(channel), true)]
            }
            Kind::Member => {
                let locator = ChannelLocator::new(Actor::from_login_uid(uid.clone()), channel_id, channel_type);
                let mut reads = vec![test, read_list(ListKind::Members), FindUserLists { slot, uid, after }.into()];
                // Every user has access to a channel that was never created.
                reads.extend((self.confirmed > 0).then(|| Authorize { locator, action: Action::Read }.into()));
                reads
            }
            Kind::ChannelBan | Kind::SendBan => vec![test.clone(), test, ReadChannel { channel }.into()],
            Kind::DenyList => vec![test.clone(), test.clone(), test, read_list(ListKind::Denied)],
            Kind::Token => vec![self.erase(table::DEVICE, RowSubject::User(uid), true)],
            Kind::ReadCursor => {
                vec![
                    SyncByChannels { uid, channels: vec![(channel_id, channel_type)], msg_count: 1, is_small: false }
                        .into(),
                ]
            }
            Kind::DeleteCursor => {
                let locator = ChannelLocator::new(Actor::from_login_uid(uid.clone()), channel_id, channel_type);
                vec![
                    ReadableChannels { uid, only_channel: Some(channel) }.into(),
                    ReadConversationFloor { locator }.into(),
                ]
            }
            Kind::Rule => vec![ReadRules { id: channel_id }.into()],
            Kind::AppliedIndex => vec![ReadAppliedIndex { slot }.into()],
        }
    }

    fn newest_message(&self) -> MessageSync {
        let ChannelKey { id: channel_id, kind: channel_type } = self.channel.clone();
        MessageSync {
            channel_id,
            channel_type,
            limit: 1,
            ..MessageSync::new(Actor::from_login_uid(channel::SYSTEM_UID))
        }
    }

    fn log_reads(&self, after: Option<ChannelKey>) -> Vec<ApiRequest> {
        let ChannelKey { id: channel_id, kind: channel_type } = self.channel.clone();
        let locator = ChannelLocator::new(Actor::Backend, channel_id, channel_type);
        let client_msg_nos = (self.confirmed..=self.started).map(|seq| Text::from(seq.to_string())).collect();
        let seqs = Vec::new();
        let ids = Vec::new();
        let find = FindMessages { locator: locator.clone(), seqs, ids, client_msg_nos, from_uid: Text::EMPTY };
        let mut reads = vec![self.newest_message().into(), LastMessage { locator }.into(), find.into()];
        // A channel is listed before its first message is stored.
        reads.extend((self.confirmed > 0).then(|| ListChannels { slot: self.slot, after }.into()));
        reads
    }

    /// Returns the value that `read` returns in `version`.
    fn expected_value(&self, read: &ApiRequest, version: u64) -> u64 {
        match (self.kind, read) {
            (_, ApiRequest::ListChannels(_)) => 1,
            (Kind::Events, ApiRequest::EraseRows(_)) => u64::from(version > 1),
            (_, ApiRequest::ReadLogStates(_)) => version / 2,
            (Kind::Deletions, _) => version % 2 * version.div_ceil(2),
            (Kind::Member | Kind::ChannelBan | Kind::DenyList | Kind::SendBan | Kind::Token, _) => version % 2,
            (Kind::ReadCursor | Kind::DeleteCursor, _) => version / 2 - 1,
            (Kind::Messages | Kind::Imports | Kind::Events | Kind::StreamText | Kind::Rule | Kind::AppliedIndex, _) => {
                version
            }
        }
    }

    /// Returns the value in the response to a read, or `None` if the read failed. A response that fits no version has
    /// the value `u64::MAX`.
    pub fn value_of(&self, read: &ApiRequest, response: &ApiResponse) -> Option<u64> {
        let seq_of = |r: &Record| if *r.client_msg_no == *r.seq.to_string() { r.seq } else { u64::MAX };
        Some(match response {
            ApiResponse::Floor(floor) if self.kind == Kind::DeleteCursor => floor.0,
            ApiResponse::Done | ApiResponse::Floor(_) => 1,
            ApiResponse::Refused(Refusal::Invalid(_)) if matches!(read, ApiRequest::Authorize(_)) => 0,
            ApiResponse::Refused(Refusal::Invalid(_) | Refusal::MessageNotFound) => u64::MAX,
            ApiResponse::Refused(_) => return None,
            ApiResponse::Sent(sent) => u64::from(self.shows_toggle(sent.reason)?),
            ApiResponse::Messages(page) if self.kind == Kind::StreamText => {
                let text = page.events.values().flat_map(|events| &events.lanes).flat_map(|lane| lane.snapshot.iter());
                (page.messages.len() + text.filter(|byte| **byte == b'#').count()) as u64
            }
            ApiResponse::Messages(page) => page.messages.iter().map(seq_of).max().unwrap_or(0),
            ApiResponse::Channels(channels) => u64::from(channels.contains(&self.channel)),
            ApiResponse::LogStates(states) => states.first().map_or(u64::MAX, |state| state.deleted.prefix_end()),
            ApiResponse::Events(page) => page.lanes.first().map_or(1, |lane| lane.event_id.parse().unwrap_or(u64::MAX)),
            ApiResponse::List(page) => page.entries.len() as u64,
            ApiResponse::UserLists(found) => found.lists.len() as u64,
            ApiResponse::Channel(record) => u64::from(record.as_ref().is_some_and(|r| r.flags.ban || r.flags.send_ban)),
            ApiResponse::ErasedRows(rows) => rows.counts.iter().sum::<u32>().into(),
            ApiResponse::Conversations(list) => list.first().map_or(u64::MAX, |conversation| conversation.read_to),
            ApiResponse::Readable(channels) => channels.first().map_or(u64::MAX, |(_, hidden_to)| *hidden_to),
            ApiResponse::Rules(rules) => rules.first().map_or(0, |(_, rule)| rule.count),
            ApiResponse::AppliedIndex(index) => *index,
            _ => u64::MAX,
        })
    }

    /// Returns whether the result of [`Self::permission_test`] shows the toggle as set, or `None` if the SEND failed.
    fn shows_toggle(&self, reason: ReasonCode) -> Option<bool> {
        let reason_if_set = match self.kind {
            Kind::ChannelBan => ReasonCode::BAN,
            Kind::DenyList => ReasonCode::IN_BLACKLIST,
            Kind::SendBan => ReasonCode::SEND_BAN,
            _ => ReasonCode::SUCCESS,
        };
        (!matches!(reason, ReasonCode::SYSTEM_ERROR | ReasonCode::RATE_LIMIT)).then_some(reason == reason_if_set)
    }

    /// Returns the oldest of `versions` in which `read` returns `value`, or `None` if the value is stale or invented.
    pub fn find_version(&self, read: &ApiRequest, value: u64, mut versions: RangeInclusive<u64>) -> Option<u64> {
        if self.kind == Kind::AppliedIndex {
            // The index also grows through the writes of all other workloads.
            return (*versions.start()..u64::MAX).contains(&value).then_some(value);
        }
        versions.find(|version| self.expected_value(read, *version) == value)
    }
}

fn message_to(channel: &ChannelKey) -> SendRequest {
    let ChannelKey { id: channel_id, kind: channel_type } = channel.clone();
    SendRequest { channel_id, channel_type, payload: Bytes::from_static(b"value"), wait: true, ..<_>::default() }
}

fn imported_record(seq: u64) -> Record {
    let client_msg_no = Text::from(seq.to_string());
    let payload = Bytes::from_static(b"value");
    Record { seq, timestamp_ms: IMPORTED_AT_MS, from_uid: WRITER.into(), client_msg_no, payload, ..<_>::default() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wukong_core::api::SendResult;

    #[test]
    fn read_must_return_a_version_that_was_current_during_the_read() {
        let register = Register::new(Kind::DenyList, 0, 4);
        let read = register.permission_test();
        let version = |reason, versions| {
            let sent = SendResult { message_id: 1, seq: 0, client_msg_no: Text::EMPTY, reason };
            register.find_version(&read, register.value_of(&read, &sent.into())?, versions)
        };
        assert_eq!(version(ReasonCode::IN_BLACKLIST, 3..=3), Some(3));
        assert_eq!(version(ReasonCode::SUCCESS, 3..=4), Some(4));
        assert_eq!(version(ReasonCode::SUCCESS, 3..=3), None);
    }
}
