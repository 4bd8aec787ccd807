//! Marks a conversation as read at the request of a connection (wire-protocol 8.9).
//!
//! The owner makes the API call that the client API would make, and writes the result when that call has ended.

use super::{ConnState, Conns, limits};
use crate::api::{ApiResponse, MarkRead, MarkReadAsUser, Validate};
use crate::ctx::Ctx;
use crate::error::{ErrorCode, Refusal};
use crate::ids::{CallId, ConnId, ConnRef};
use crate::map::BTreeMap;
use crate::router::Router;
use crate::shard_msg::ShardRequest;
use alloc::boxed::Box;
use alloc::string::ToString;
use wukong_proto::jsonrpc::ID_MAX;
use wukong_proto::mark_read::{MarkReadParams, result_event};
use wukong_proto::{Event, ReasonCode, Text};

/// The recipient of a result.
#[derive(Clone, Debug)]
struct Requester {
    conn: ConnId,
    uid: Text,
    /// The ID of the EVENT, or of the JSON-RPC request if `is_json_request`.
    id: Text,
    is_json_request: bool,
}

/// The requests of a shard's connections that have no result yet. They remain after their connection has closed.
#[derive(Clone, Debug, Default)]
pub(super) struct PendingMarkReads {
    by_call: BTreeMap<CallId, Requester>,
    last_number: u64,
}

impl PendingMarkReads {
    pub fn len(&self) -> usize {
        self.by_call.len()
    }

    fn has_capacity(&self, ctx: &Ctx, uid: &Text) -> bool {
        let shard_max =
            (limits::NODE_MARK_READS_MAX / usize::from(ctx.config.shards)).max(limits::SHARD_MARK_READS_MIN);
        self.len() < shard_max && self.by_call.values().filter(|r| r.uid == *uid).count() < limits::USER_MARK_READS_MAX
    }
}

/// The reason code and the message of a failed request.
struct Failure(ReasonCode, Text);

impl Failure {
    const fn new(reason: ReasonCode, message: &'static str) -> Self {
        Self(reason, Text::from_static(message))
    }
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Invalid(message) => Self(ReasonCode::UNKNOWN, message),
            Refusal::Coded(code @ ErrorCode::ChannelNotAccessible) => {
                Self(ReasonCode::CHANNEL_NOT_EXIST, code.to_string().into())
            }
            Refusal::Reason(ReasonCode::RATE_LIMIT) => {
                Self::new(ReasonCode::RATE_LIMIT, "too many requests; try again in a second")
            }
            _ => {
                Self::new(ReasonCode::SYSTEM_ERROR, "the server is unavailable, and the outcome is unknown; try again")
            }
        }
    }
}

/// Returns each user's limit of requests per second, or `None` if connections cannot mark messages as read.
pub(super) fn offered_rate(ctx: &Ctx) -> Option<u32> {
    ctx.config.mark_reads_per_second.filter(|_| ctx.feature_level() >= 2)
}

impl Conns {
    /// Starts the request in `event`. `request_id` is empty unless it is a JSON-RPC request.
    pub(super) fn on_mark_read(&mut self, ctx: &mut Router, id: ConnId, event: &Event, request_id: &Text) {
        let Some(conn) = self.map.get(&id) else { return };
        let is_json_request = !request_id.is_empty();
        let echo = if is_json_request { request_id } else { &event.id };
        let echo = if echo.len() <= ID_MAX { echo.detached() } else { Text::EMPTY };
        let requester = Requester { conn: id, uid: conn.uid.clone(), id: echo, is_json_request };
        match self.check_mark_read(ctx, &requester, event) {
            Ok(request) => {
                self.mark_reads.last_number += 1;
                let call = CallId::for_conn_request(self.mark_reads.last_number);
                let request =
                    ShardRequest::Call { reply_to: ctx.local_address(call), request: Box::new(request.into()) };
                ctx.send_to_leader(ctx.leader_for_key(&requester.uid), request);
                self.mark_reads.by_call.insert(call, requester);
            }
            Err(failure) => self.finish_mark_read(ctx, requester, Some(failure)),
        }
        // The user's own limit applies only at the user authority, so this one protects the way there.
        self.on_ping(ctx, id);
    }

    fn check_mark_read(&self, ctx: &Ctx, requester: &Requester, event: &Event) -> Result<MarkReadAsUser, Failure> {
        let Requester { conn, uid, .. } = requester;
        let message = "this needs clientApi.addr, tokens and feature level 2; use POST /conversations/read";
        let requests_per_second = offered_rate(ctx).ok_or(Failure::new(ReasonCode::NOT_SUPPORT_HEADER, message))?;
        let is_active = self.map.get(conn).is_some_and(|conn| conn.state == ConnState::Active);
        if !is_active || self.anonymous.contains(*conn) || *uid == ctx.config.manager_uid {
            return Err(Failure::new(ReasonCode::AUTH_FAIL, "this needs a current login with a user's own token"));
        }
        let params = MarkReadParams::parse(&event.data).filter(|_| event.id.len() <= ID_MAX).ok_or(Refusal::invalid(
            "expected an id of at most 255 bytes, a string channel_id, and the integers channel_type and message_seq",
        ))?;
        let MarkReadParams { channel_id, channel_type, message_seq } = params;
        let read = MarkRead { uid: uid.clone(), channel_id: channel_id.detached(), channel_type, seq: message_seq };
        let request = MarkReadAsUser { read, requests_per_second, conn: Some(ConnRef { shard: ctx.me(), id: *conn }) };
        request.check()?;
        if self.mark_reads.has_capacity(ctx, uid) {
            Ok(request)
        } else {
            Err(Refusal::Reason(ReasonCode::RATE_LIMIT).into())
        }
    }

    /// Handles the response to a call whose ID is from [`CallId::for_conn_request`].
    pub fn on_call_response(&mut self, ctx: &mut Router, call: CallId, response: ApiResponse) {
        let Some(requester) = self.mark_reads.by_call.remove(&call) else { return };
        let failure = match response {
            ApiResponse::Done => None,
            ApiResponse::Refused(refusal) => Some(refusal.into()),
            _ => Some(Refusal::Timeout.into()),
        };
        self.finish_mark_read(ctx, requester, failure);
    }

    fn finish_mark_read(&mut self, ctx: &mut Router, requester: Requester, failure: Option<Failure>) {
        let Requester { conn, id, is_json_request, .. } = requester;
        if failure.is_some() {
            // Successful requests are free, because a sender could otherwise use up the message rate of a reader.
            self.charge_frame(ctx, conn, 0);
        } else {
            ctx.counters.conn.reads_marked += 1;
        }
        match failure {
            None if is_json_request => self.put_pong(ctx, conn, &id),
            Some(Failure(reason, message)) if is_json_request => {
                self.put_error(ctx, conn, &id, reason.0.into(), &message);
            }
            _ => {
                let Failure(reason, message) = failure.unwrap_or(Failure::new(ReasonCode::SUCCESS, ""));
                let result = Event { timestamp: ctx.now.wall.0 as i64, ..result_event(id, reason, &message) };
                self.put_event(ctx, conn, &result);
            }
        }
    }
}
