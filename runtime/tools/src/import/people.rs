//! Tokens and read positions.

use super::limits;
use super::model::Channel;
use super::remote::Result;
use super::source::Device;
use super::worker::Worker;
use serde_json::{Value, json};
use wukong_api::ids::kind::{self, Rule};

/// How far somebody has read a channel that is copied.
struct Position {
    channel: Channel,
    read: u64,
    last: u64,
}

impl Worker<'_> {
    /// No server takes a token for somebody who is `banned` (http-api 8.1).
    pub fn copy_tokens(&mut self, uid: &str, banned: bool) -> Result<()> {
        for Device { token, device_flag, device_level, .. } in self.source.devices(uid)? {
            if banned || token.trim().is_empty() {
                // An earlier run may have copied one.
                self.target.order("/user/device_quit", &json!({"uid": uid, "device_flag": device_flag}))?;
            } else if token.contains("***") {
                // Whoever guessed the mask could log in.
                self.problem(format!(
                    "the old server masks the token of device {device_flag}: set it with /user/token"
                ));
            } else {
                let body =
                    json!({"uid": uid, "token": token, "device_flag": device_flag, "device_level": device_level});
                self.target.order("/user/token", &body)?;
            }
        }
        Ok(())
    }

    /// The old server keeps conversations of some former members. To set their position would show them the group again.
    fn positions(&self, uid: &str) -> Result<Vec<Position>> {
        let mut positions = Vec::new();
        for (channel, read) in self.source.positions(uid)? {
            let Some((last, is_member)) = self.state.copied(&channel, uid)? else { continue };
            let (key, rules) = (channel.key(), kind::of(channel.kind));
            let is_party = kind::participants(&key, false).chain(kind::visitor(&key)).any(|party| party == uid);
            if last > 0 && rules.listed && (is_member || is_party || rules.rule == Rule::Everyone) {
                positions.push(Position { channel, read: read.min(last), last });
            }
        }
        Ok(positions)
    }

    pub fn copy_positions(&self, uid: &str) -> Result<()> {
        self.positions(uid)?.into_iter().try_for_each(|Position { channel, read, last }| {
            self.target.order("/conversations/setUnread", &channel.with(json!({"uid": uid, "unread": last - read})))
        })
    }

    pub fn check_positions(&mut self, uid: &str) -> Result<()> {
        for positions in self.positions(uid)?.chunks(limits::POSITIONS) {
            let channels: Vec<Value> = positions.iter().map(|p| p.channel.with(json!({}))).collect();
            let body = json!({"uid": uid, "channels": channels, "msg_count": 1});
            let shown: Value = self.target.post("/conversation/syncByChannels", &body)?;
            for (at, Position { channel, read, .. }) in positions.iter().enumerate() {
                let new = shown[at]["readed_to_msg_seq"].as_u64().unwrap_or(0);
                // One's own messages count as read (http-api 7.1).
                let own = new > *read && channel.read(&self.source.0, new, 1)?.iter().any(|m| m.from_uid == uid);
                if new != *read && !own {
                    self.problem(format!("has read {channel} up to {new}, and up to {read} at the old server"));
                }
            }
        }
        Ok(())
    }
}
