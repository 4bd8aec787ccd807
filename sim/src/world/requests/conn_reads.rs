//! Sends some `MarkReadAsUser` requests on the connections of devices. The model checks them like any other call.

use crate::state_machine::SimStateMachine;
use crate::world::World;
use crate::world::client::DeviceState;
use crate::world::client::json::READ_ID_PREFIX;
use wukong_check::history::ConnIx;
use wukong_core::api::{ApiRequest, ApiResponse, MarkRead};
use wukong_core::error::{ErrorCode, Refusal};
use wukong_proto::mark_read::MarkReadParams;
use wukong_proto::{ReasonCode, encode_event};

/// Length in bytes of the longest channel ID that a device sends. A much longer one would not fit in a frame.
const CHANNEL_ID_MAX: usize = 2_000;

impl<M: SimStateMachine> World<M> {
    /// Returns a connection that can send `request` and the fields of its frame, or `None` for an API call.
    pub(super) fn choose_conn_for(&mut self, request: &ApiRequest) -> Option<(ConnIx, MarkReadParams)> {
        let ApiRequest::MarkReadAsUser(request) = request else { return None };
        let MarkRead { uid, channel_id, channel_type, seq } = request.read.clone();
        let devices = self.requests.devices.iter().map(|own| &self.devices[own.device as usize]);
        let conns = Vec::from_iter(devices.filter_map(|device| match device.state {
            DeviceState::Active(conn) if self.history.users[device.user as usize] == uid => Some(conn),
            _ => None,
        }));
        let is_chosen = !conns.is_empty() && channel_id.len() <= CHANNEL_ID_MAX && self.rng.clients.chance(800);
        let params = MarkReadParams { channel_id, channel_type, message_seq: seq };
        is_chosen.then(|| (*self.rng.clients.pick(&conns), params))
    }

    /// Sends the request of the call `index`.
    pub(super) fn send_mark_read(&mut self, conn: ConnIx, index: usize, params: &MarkReadParams) {
        self.requests.conn_calls.insert(index, conn);
        let event = params.to_event(index.to_string().into());
        if self.conns[conn as usize].json {
            let params = String::from_utf8_lossy(&event.data);
            let document = format!(r#"{{"method":"markRead","id":"{READ_ID_PREFIX}{index}","params":{params}}}"#);
            self.client_buffer(conn).extend_from_slice(document.as_bytes());
        } else {
            encode_event(&event, self.client_buffer(conn)).expect("the fields of the EVENT are short");
        }
        self.flush_to_server(conn);
    }

    /// Ends the call whose result the server has written.
    pub(super) fn on_mark_read_result(&mut self, conn: ConnIx, id: &str, reason: ReasonCode) {
        let Some(index) = id.parse().ok().filter(|index| self.requests.conn_calls.get(index) == Some(&conn)) else {
            if self.conns[conn as usize].client_open {
                self.report_violation("MODEL", format!("{} got a result for no request", self.history.show_conn(conn)));
            }
            return;
        };
        let response = match reason {
            ReasonCode::SUCCESS => {
                self.coverage.hit("marked as read on a connection");
                ApiResponse::Done
            }
            ReasonCode::UNKNOWN => ApiResponse::Refused(Refusal::invalid("invalid")),
            ReasonCode::CHANNEL_NOT_EXIST => ApiResponse::Refused(ErrorCode::ChannelNotAccessible.into()),
            // The login has ended, or the cluster is not upgraded yet.
            ReasonCode::AUTH_FAIL | ReasonCode::NOT_SUPPORT_HEADER => ApiResponse::Refused(Refusal::Busy),
            reason => ApiResponse::Refused(Refusal::Reason(reason)),
        };
        self.end_request(index, Some(response));
    }

    /// Ends the calls of a connection that its client has closed.
    pub(in crate::world) fn mark_conn_requests_lost(&mut self, conn: ConnIx) {
        let calls = self.requests.conn_calls.iter().filter(|(_, sender)| **sender == conn);
        for index in Vec::from_iter(calls.map(|(index, _)| *index)) {
            self.end_request(index, None);
        }
    }
}
