//! The methods of [`UserApi`] for reports (`docs/guide/reports.md`).

use wukong_types::input::MessageIdParam;
use wukong_types::op;
use wukong_types::reports::{ReportMessageRequest, ReportUserRequest};

use super::{ApiError, UserApi};
use crate::message::Channel;

impl UserApi {
    /// Reports a message to the moderators. `reason` may be empty. A repeated call changes nothing.
    pub async fn report_message(&self, channel: &Channel, message_id: i64, reason: &str) -> Result<(), ApiError> {
        let id = MessageIdParam::new(message_id);
        let body = ReportMessageRequest { channel: channel.into(), id, reason: reason.into() };
        self.call_ok::<op::ReportMessage>(&body).await
    }

    /// Reports a user to the moderators. `reason` may be empty. A repeated call changes nothing.
    pub async fn report_user(&self, uid: &str, reason: &str) -> Result<(), ApiError> {
        self.call_ok::<op::ReportUser>(&ReportUserRequest { reported_uid: uid.into(), reason: reason.into() }).await
    }
}
