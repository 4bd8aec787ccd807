//! Copies the device tokens and conversations of users from the source server to the target server.
//!
//! A conversation has two seqs: the *read position*, up to which the user has read the channel, and the seq up to which
//! the user has deleted the conversation.

use super::limits;
use super::model::Channel;
use super::server_api::{Error, Result};
use super::source::Device;
use super::state::Part;
use super::worker::{Worker, fingerprint};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Instant;
use wukong_api::ids::kind::{self, ChannelClass};

/// A user's conversation in a copied channel.
struct Conversation {
    channel: Channel,
    read_seq: u64,
    /// The seq up to which the user has deleted the conversation, or 0.
    deleted_to: u64,
    /// The last seq of the channel on the target.
    last_seq: u64,
}

impl Conversation {
    fn fingerprint(&self) -> u64 {
        fingerprint(&(self.read_seq, self.deleted_to))
    }
}

impl Worker<'_> {
    /// Copies a user's device tokens. If the user is `banned`, removes them instead, because neither server accepts a
    /// token for a banned user (http-api 8.1).
    pub fn copy_tokens(&mut self, user: &Channel, banned: bool) -> Result<()> {
        let uid = &user.id;
        let devices = self.source.devices(&user.id)?;
        if banned && devices.iter().any(|device| !device.token.trim().is_empty()) {
            self.state.add_omission("tokens of banned users", &user.to_string())?;
        }
        self.copy_if_changed(user, Part::Tokens, &(banned, &devices), |worker| {
            for Device { token, device_flag, device_level, .. } in &devices {
                if banned || token.trim().is_empty() {
                    // Remove any token that an earlier pass copied.
                    worker.target.post_ok("/user/device_quit", &json!({"uid": uid, "device_flag": device_flag}))?;
                } else if token.contains("***") {
                    // The source returned a masked value instead of the real token. Do not import it, because an
                    // attacker could guess it and log in.
                    worker.add_problem(format!(
                        "the source server masks the token for device flag {device_flag}; set it with POST /user/token"
                    ));
                } else {
                    let body =
                        json!({"uid": uid, "token": token, "device_flag": device_flag, "device_level": device_level});
                    worker.target.post_ok("/user/token", &body)?;
                }
            }
            Ok(())
        })
    }

    /// Returns the user's read positions on the source. If they cannot be read, reports that and returns an empty
    /// map.
    pub fn source_positions(&mut self, uid: &str) -> Result<BTreeMap<Channel, u64>> {
        let positions = self.source.positions(uid);
        Ok(self.or_report("read positions are missing", positions)?.unwrap_or_default())
    }

    /// Returns the user's conversations to import.
    ///
    /// Channels that the user has left are excluded. The source keeps the conversations of some former members, and
    /// importing such a position would make the group appear in the user's conversation list again.
    fn conversations(&mut self, user: &Channel) -> Result<Vec<Conversation>> {
        let uid = user.id.as_str();
        let mut conversations = Vec::new();
        for (channel, read_seq) in self.source_positions(uid)? {
            // A channel that was not copied has its own entry in the report.
            let Some((last_seq @ 1.., is_member)) = self.state.copied_channel(&channel, uid)? else { continue };
            let is_public = matches!(kind::class(channel.kind), ChannelClass::CustomerService | ChannelClass::Info);
            if is_member || is_public || kind::names(&channel.key(), uid) {
                let deleted_to = self.state.verified(user, Part::DeletedTo(&channel))?.unwrap_or(0);
                conversations.push(Conversation { channel, read_seq: read_seq.min(last_seq), deleted_to, last_seq });
            } else {
                let category = "read positions of users who are not members";
                self.state.add_omission(category, &format!("{user} in {channel}"))?;
            }
        }
        Ok(conversations)
    }

    /// Returns the current `deleted_to` of each conversation, or `None` if the source's sync does not cover it.
    fn read_deletions(&self, uid: &str, conversations: &[Conversation]) -> Result<Vec<Option<u64>>> {
        let channels: Vec<_> = conversations.iter().map(|c| &c.channel).collect();
        let pairs = conversations.iter().zip(self.source.deletions(uid, &channels)?);
        Ok(pairs.map(|(c, bounds)| bounds.map(|(low, high)| c.deleted_to.clamp(low, high).min(c.last_seq))).collect())
    }

    /// Like [`Self::read_deletions`], but accepts a new deletion only if the source reports it twice.
    ///
    /// The source's sync also omits a conversation while its channel has no leader. That looks like a deletion, and the
    /// target cannot undo a deletion.
    fn confirmed_deletions(&self, uid: &str, conversations: &[Conversation]) -> Result<Vec<Option<u64>>> {
        let mut first = self.read_deletions(uid, conversations)?;
        let mut has_new_deletion = false;
        for (conversation, deleted_to) in conversations.iter().zip(&mut first) {
            if *deleted_to > Some(conversation.deleted_to) {
                // While the channel has no leader, this request fails and is retried, or returns nothing.
                if conversation.channel.read_messages(&self.source.0, conversation.last_seq, 1)?.is_empty() {
                    *deleted_to = None;
                }
                has_new_deletion = true;
            }
        }
        if !has_new_deletion {
            return Ok(first);
        }
        Ok(first.into_iter().zip(self.read_deletions(uid, conversations)?).map(|(a, b)| a.min(b)).collect())
    }

    /// Updates `deleted_to` of each conversation from the source.
    fn find_deletions(&self, user: &Channel, conversations: &mut [Conversation]) -> Result<()> {
        let deletions = match self.confirmed_deletions(&user.id, conversations) {
            Err(Error::Unimportable(_)) => {
                // The text is the same for all users, so the report has it once.
                self.state.add_problem(
                    "the source server failed /conversation/sync for some users, so conversations that they had \
                     deleted appear again; a v2 cluster answers this route only if it has no manager token",
                )?;
                return self.state.add_omission("deleted conversations of users whose sync failed", &user.to_string());
            }
            deletions => deletions?,
        };
        for (conversation, deleted_to) in conversations.iter_mut().zip(deletions) {
            let Some(deleted_to) = deleted_to else {
                let category = "deletions of conversations that the source's /conversation/sync does not cover";
                self.state.add_omission(category, &format!("{user} in {}", conversation.channel))?;
                continue;
            };
            if deleted_to != conversation.deleted_to {
                conversation.deleted_to = deleted_to;
                self.state.set_verified(user, Part::DeletedTo(&conversation.channel), deleted_to)?;
            }
        }
        Ok(())
    }

    /// Copies and verifies the user's conversations that have changed since the previous pass.
    pub fn copy_positions(&mut self, user: &Channel) -> Result<()> {
        let mut conversations = self.conversations(user)?;
        let mut changed = Vec::new();
        if !conversations.is_empty() {
            self.find_deletions(user, &mut conversations)?;
        }
        for conversation in conversations {
            if self.state.verified(user, Part::Position(&conversation.channel))? != Some(conversation.fingerprint()) {
                changed.push(conversation);
            }
        }
        let start = Instant::now();
        for conversations in changed.chunks(limits::POSITIONS_PER_CALL) {
            for Conversation { channel, read_seq, deleted_to, .. } in conversations {
                self.state.invalidate([user.clone()], Part::Position(channel))?;
                let fields = json!({"uid": user.id, "readed_to_msg_seq": read_seq, "deleted_to_msg_seq": deleted_to});
                let body = channel.request_body(fields);
                self.target.post_ok("/conversations/setUnread", &body)?;
                if *deleted_to > 0 {
                    self.target.post_ok("/conversations/delete", &body)?;
                }
            }
            self.verify_positions(user, conversations)?;
        }
        self.time_on_changes += start.elapsed();
        Ok(())
    }

    /// Reads `conversations` back from the target, and reports each difference as a problem.
    fn verify_positions(&mut self, user: &Channel, conversations: &[Conversation]) -> Result<()> {
        let channels: Vec<Value> = conversations.iter().map(|c| c.channel.request_body(json!({}))).collect();
        let body = json!({"uid": user.id, "channels": channels, "msg_count": 1});
        let copies: Value = self.target.post("/conversation/syncByChannels", &body)?;
        // The response omits unavailable channels, which shifts the later entries.
        let missing = conversations.len().saturating_sub(copies.as_array().map_or(0, Vec::len));
        if missing > 0 {
            self.add_problem(format!("{missing} channels are unavailable on the target server; run the import again"));
            return Ok(());
        }
        for (index, conversation) in conversations.iter().enumerate() {
            let channel = &conversation.channel;
            let read_seq = conversation.read_seq.max(conversation.deleted_to);
            let target_read_seq = copies[index]["readed_to_msg_seq"].as_u64().unwrap_or(0);
            // A user's own messages count as read (http-api 7.1). The target's position may therefore be higher than
            // the source's, but only if the user sent the message at that position.
            let is_own_message = target_read_seq > read_seq
                && channel.read_messages(&self.source.0, target_read_seq, 1)?.iter().any(|m| m.from_uid == user.id);
            if target_read_seq == read_seq || is_own_message {
                self.state.set_verified(user, Part::Position(channel), conversation.fingerprint())?;
            } else {
                self.add_problem(format!(
                    "the read position in {channel} is {target_read_seq} on the target server but {read_seq} on the \
                     source"
                ));
            }
        }
        Ok(())
    }
}
