//! Copies the device tokens and read positions of users from the source server to the target server, and compares the
//! read positions. A read position is the seq up to which a user has read a channel.

use super::limits;
use super::model::Channel;
use super::server_api::Result;
use super::source::Device;
use super::worker::Worker;
use serde_json::{Value, json};
use wukong_api::ids::kind::{self, SendPermission};

/// A user's read position in a copied channel.
struct ReadPosition {
    channel: Channel,
    read_seq: u64,
    last_seq: u64,
}

impl Worker<'_> {
    /// Copies a user's device tokens. If the user is `banned`, removes them instead, because neither server accepts a
    /// token for a banned user (http-api 8.1).
    pub fn copy_tokens(&mut self, uid: &str, banned: bool) -> Result<()> {
        for Device { token, device_flag, device_level, .. } in self.source.devices(uid)? {
            if banned || token.trim().is_empty() {
                // Remove any token that an earlier run copied.
                self.target.post_ok("/user/device_quit", &json!({"uid": uid, "device_flag": device_flag}))?;
            } else if token.contains("***") {
                // The source returned a masked value instead of the real token. Do not import it, because an attacker
                // could guess it and log in.
                self.add_problem(format!(
                    "the source server masks the token for device flag {device_flag}; set it with POST /user/token"
                ));
            } else {
                let body =
                    json!({"uid": uid, "token": token, "device_flag": device_flag, "device_level": device_level});
                self.target.post_ok("/user/token", &body)?;
            }
        }
        Ok(())
    }

    /// Returns the user's read positions to import.
    ///
    /// Channels that the user has left are excluded. The source keeps the conversations of some former members, and
    /// importing such a position would make the group appear in the user's conversation list again.
    fn positions(&self, uid: &str) -> Result<Vec<ReadPosition>> {
        let mut positions = Vec::new();
        for (channel, read_seq) in self.source.positions(uid)? {
            let Some((last_seq, is_member)) = self.state.copied_channel(&channel, uid)? else { continue };
            let (key, rules) = (channel.key(), kind::rules(channel.kind));
            let is_participant =
                kind::participants(&key, false).chain(kind::visitor(&key)).any(|participant| participant == uid);
            if last_seq > 0
                && rules.in_conversations
                && (is_member || is_participant || rules.permission == SendPermission::Everyone)
            {
                positions.push(ReadPosition { channel, read_seq: read_seq.min(last_seq), last_seq });
            }
        }
        Ok(positions)
    }

    /// Sets the user's read positions on the target, by setting the unread count of each conversation.
    pub fn copy_positions(&self, uid: &str) -> Result<()> {
        self.positions(uid)?.into_iter().try_for_each(|ReadPosition { channel, read_seq, last_seq }| {
            self.target.post_ok(
                "/conversations/setUnread",
                &channel.request_body(json!({"uid": uid, "unread": last_seq - read_seq})),
            )
        })
    }

    /// Compares the user's read positions on both servers, and reports each difference as a problem.
    pub fn check_positions(&mut self, uid: &str) -> Result<()> {
        for positions in self.positions(uid)?.chunks(limits::POSITIONS_PER_CALL) {
            let channels: Vec<Value> = positions.iter().map(|p| p.channel.request_body(json!({}))).collect();
            let body = json!({"uid": uid, "channels": channels, "msg_count": 1});
            let conversations: Value = self.target.post("/conversation/syncByChannels", &body)?;
            for (index, ReadPosition { channel, read_seq, .. }) in positions.iter().enumerate() {
                let target_read_seq = conversations[index]["readed_to_msg_seq"].as_u64().unwrap_or(0);
                // A user's own messages count as read (http-api 7.1). The target's position may therefore be higher
                // than the source's, but only if the user sent the message at that position.
                let is_own_message = target_read_seq > *read_seq
                    && channel.read_messages(&self.source.0, target_read_seq, 1)?.iter().any(|m| m.from_uid == uid);
                if target_read_seq != *read_seq && !is_own_message {
                    self.add_problem(format!(
                        "the read position in {channel} is {target_read_seq} on the target server but {read_seq} on \
                         the source"
                    ));
                }
            }
        }
        Ok(())
    }
}
