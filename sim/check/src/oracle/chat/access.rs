//! Checks CHAT-ACCESS: a user who was removed from the group, or who is not a member of a closed room, can neither read
//! nor change its messages. No other user is refused as an outsider (semantics 5.11.1, decisions D21).

use super::{Messages, calls, is_member, messages, read_records, uid_of};
use crate::history::chat::{BLOCKED_UID, ChatCall, DENIED_UID, REMOVED_UID};
use crate::history::fault_windows::FaultWindows;
use crate::history::model::Maybe;
use crate::history::model::register::{Change, Op, Register, possible_flag};
use crate::history::{History, Violation};
use crate::oracle::{Logs, violation};
use crate::scenario::chat::{GROUP_TYPE, OPEN_TYPES};
use wukong_api::api::{ApiRequest, ApiResponse, ChangeList, ListChange, SetChannel};
use wukong_api::error::{ErrorCode, Refusal};
use wukong_api::ids::channel_type::{INFO, PERSON};
use wukong_api::limits::CALL_TIMEOUT;
use wukong_api::store::lists::ListKind;
use wukong_proto::Frame;
use wukong_proto::hints::Hint;

const INVARIANT: &str = "CHAT-ACCESS";

/// The changes of lists and flags. Each query returns the values that its condition may have had in `from..=to`.
#[derive(Default)]
pub(super) struct Permissions {
    /// Whether `REMOVED_UID` is missing from the group.
    removed: Register<bool>,
    /// Whether `DENIED_UID` is on the deny list of the room.
    denied: Register<bool>,
    /// Whether the room is banned.
    banned: Register<bool>,
    /// Whether the room lacks the flag `allow_stranger`.
    private: Register<bool>,
    /// Whether `BLOCKED_UID` is on the deny list of the other user of the direct chat.
    blocked: Register<bool>,
    /// The fault windows of all nodes, because any former leader may still hold a call.
    pub windows: FaultWindows,
}

impl Permissions {
    pub fn new(h: &History) -> Self {
        let mut all = Self { windows: FaultWindows::whole_run(h), ..Self::default() };
        let changes = calls(h).filter(|c| matches!(c.request, ApiRequest::ChangeList(_) | ApiRequest::SetChannel(_)));
        for call in changes.filter(|call| call.response != Some(ApiResponse::Refused(Refusal::Busy))) {
            // A call without a definite result may take effect until twice its timeout has passed without a fault.
            let certain = !h.exempts("CHAT-ACCESS: unknown outcome", call.response != Some(ApiResponse::Done));
            let deadline = all.windows.deadline(call.started, 2 * CALL_TIMEOUT.as_nanos() as u64);
            let op = Op { started: call.started, ended: if certain { call.ended } else { deadline }, certain };
            match &call.request {
                ApiRequest::ChangeList(ChangeList { list: ListKind::Denied, change, .. }) => {
                    let register = if call.kind == PERSON { &mut all.blocked } else { &mut all.denied };
                    register.push(Change { op, value: matches!(change, ListChange::Add(_)) });
                }
                ApiRequest::ChangeList(ChangeList { change, .. }) if call.kind == GROUP_TYPE => {
                    all.removed.push(Change { op, value: matches!(change, ListChange::Remove(_)) });
                }
                // An info channel needs no `allow_stranger`, and can be banned only in strict mode.
                ApiRequest::SetChannel(SetChannel { flags, .. }) if OPEN_TYPES.contains(&call.kind) => {
                    all.banned.push(Change { op, value: flags.ban && (call.kind != INFO || h.strict) });
                    all.private.push(Change { op, value: !flags.allow_stranger && call.kind != INFO });
                }
                _ => {}
            }
        }
        all
    }

    pub fn is_member(&self, kind: u8, uid: &str, from: u64, to: u64) -> Maybe {
        if (kind, uid) == (GROUP_TYPE, REMOVED_UID) {
            return possible_flag(&self.removed, from, to).not();
        }
        Maybe::from_bool(is_member(kind, uid))
    }

    pub fn is_denied(&self, uid: &str, from: u64, to: u64) -> Maybe {
        if uid == DENIED_UID { possible_flag(&self.denied, from, to) } else { Maybe::NO }
    }

    pub fn is_blocked(&self, kind: u8, uid: &str, from: u64, to: u64) -> Maybe {
        if (kind, uid) == (PERSON, BLOCKED_UID) { possible_flag(&self.blocked, from, to) } else { Maybe::NO }
    }

    pub fn is_room_banned(&self, from: u64, to: u64) -> Maybe {
        possible_flag(&self.banned, from, to)
    }

    pub fn is_room_private(&self, from: u64, to: u64) -> Maybe {
        possible_flag(&self.private, from, to)
    }

    /// Returns whether `uid` may read the messages without an audience.
    fn may_read(&self, kind: u8, uid: &str, from: u64, to: u64) -> Maybe {
        let is_closed =
            self.is_room_banned(from, to).or(self.is_room_private(from, to)).or(self.is_denied(uid, from, to));
        Maybe::from_bool(OPEN_TYPES.contains(&kind)).and(is_closed.not()).or(self.is_member(kind, uid, from, to))
    }

    /// Returns whether the user of `call` had the access that it needs. `None` if such a call never refuses outsiders.
    fn has_access(&self, h: &History, call: &ChatCall) -> Option<Maybe> {
        let ChatCall { kind, ref uid, started, ended, .. } = *call;
        match &call.request {
            ApiRequest::ReadUpdates(_)
            | ApiRequest::React(_)
            | ApiRequest::ReadReactions(_)
            | ApiRequest::ReadPins(_) => Some(self.may_read(kind, uid, started, ended)),
            ApiRequest::UpdateMessage(update) if update.author_rule.is_some() || (kind == INFO && !h.strict) => {
                Some(self.may_read(kind, uid, started, ended))
            }
            ApiRequest::SetConversationSettings(_) | ApiRequest::UpdateMessage(_) => {
                Some(self.is_member(kind, uid, started, ended))
            }
            // The users of the direct chat are not on each other's allow lists.
            ApiRequest::ReadReceipts(_) if kind == PERSON && h.person_whitelist => Some(Maybe::NO),
            ApiRequest::ReadReceipts(_) => {
                Some(self.is_member(kind, uid, started, ended).and(self.is_blocked(kind, uid, started, ended).not()))
            }
            _ => None,
        }
    }
}

/// Checks all responses and frames. Returns the number of calls that had to be refused.
pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let messages = messages(h);
    let permissions = Permissions::new(h);
    let mut checked = 0;
    for call in calls(h) {
        let Some(access) = permissions.has_access(h, call) else { continue };
        let is_justified = match call.response {
            Some(ApiResponse::Refused(Refusal::Coded(ErrorCode::ChannelNotAccessible))) => access.no,
            Some(ApiResponse::Refused(_)) | None => continue,
            Some(_) => access.yes,
        };
        checked += u64::from(access.is_impossible());
        if !is_justified {
            return violation(INVARIANT, call.ended, format!("unjustified {:?} for {:?}", call.response, call.request));
        }
    }
    for (call, record) in read_records(h) {
        if let Some(message) = messages.get(&record.message_id).filter(|m| m.send.subscribers.is_empty())
            && permissions.may_read(message.send.channel_type, &call.uid, call.started, call.ended).is_impossible()
        {
            return violation(INVARIANT, call.ended, format!("{:?} returned {record:?} to an outsider", call.request));
        }
    }
    check_frames(h, &messages, &permissions)?;
    Ok(checked)
}

/// Checks that a user gets no RECV and no update hint for a message that was sent after the user lost access.
fn check_frames(h: &History, messages: &Messages<'_>, permissions: &Permissions) -> Result<(), Violation> {
    for (at, conn, frame) in &h.chat.frames {
        let id = match frame {
            Frame::Recv(recv) => recv.message_id,
            Frame::Event(event) => match Hint::parse(event) {
                Some((.., Hint::MessageUpdated { message_id, .. } | Hint::StreamEnded { message_id, .. })) => {
                    message_id
                }
                _ => continue,
            },
            _ => continue,
        };
        if let Some(message) = messages.get(&id).filter(|m| m.send.subscribers.is_empty())
            && permissions.may_read(message.send.channel_type, uid_of(h, *conn), message.sent_at, *at).is_impossible()
        {
            return violation(INVARIANT, *at, format!("the outsider {} got {frame:?}", h.show_conn(*conn)));
        }
    }
    Ok(())
}
