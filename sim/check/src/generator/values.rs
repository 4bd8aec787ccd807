//! The pools of values, by the name of the field. A field that is not listed gets small generic values.
//!
//! Most values refer to the subject, and most flags leave a channel usable. Every pool also has rare values that are
//! foreign or invalid.

use super::USERS;
use super::source::Source;
use crate::history::requests::SPAM;
use crate::rng::Rng;
use wukong_api::ids::channel::{SYSTEM_UID, peer};
use wukong_api::ids::{channel_type, kind, slot_of};
use wukong_proto::{Flags, Setting};

const INVALID_NAMES: [&str; 5] = ["", "chat-a#b", "chat-a,b", "chat-x____cmd", "chat-\u{7}"];
const WORDS: [&str; 4] = ["chat-alpha", "chat-beta", "chat-你好", ""];
/// Parts of [`WORDS`], of which some start at a word or at a Chinese character.
const QUERIES: [&str; 8] = ["chat", "CHAT A", "al", "beta", "好", "你好", "hat", ""];
/// The requests in which a key of the person type names one user instead of a chat.
const USER_RECORD_REQUESTS: [&str; 7] =
    ["SetChannel", "ReadChannel", "Disband", "ChangeList", "ReadList", "SetSendBan", "ReadProfile"];

impl Source<'_> {
    fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        *self.rng.pick(items)
    }

    /// Returns `usual`, or with the probability `per_mille` one of `others`. Each seed has some fields in which the
    /// others are much more frequent (swarm testing).
    fn mostly<T: Copy>(&mut self, usual: T, per_mille: u32, others: &[T]) -> T {
        let is_frequent = Rng::fork(self.pools.seed, self.field, 0).chance(200);
        let per_mille = if is_frequent { (5 * per_mille).min(600) } else { per_mille };
        if self.rng.chance(per_mille) { self.pick(others) } else { usual }
    }

    pub fn share_of_true(&self) -> u32 {
        match self.field {
            "confirm" => 0,
            "disband" => 30,
            "ban" | "from_plugin" | "whitelist_only" => 70,
            "send_ban" | "as_backend" | "dry_run" | "is_small" | "only_unread" | "is_announcement" => 130,
            "erase" | "keep_send_ban" | "by_backend" | "add" => 300,
            "check" | "is_pinned" | "allow_stranger" => 750,
            "wait" => 970,
            _ => 500,
        }
    }

    pub fn share_of_some(&self) -> u32 {
        match self.field {
            // A cursor comes from an earlier response.
            "login_index" | "original" => 0,
            "after" if self.request == "ListConversations" => 0,
            // The server sets this field for a request that a device sends on its connection.
            "conn" if self.request == "MarkReadAsUser" => 0,
            "cursor" | "after" => 100,
            "issued_ms" => 200,
            "sweep" | "expected_version" | "mute_until" | "only_channel" => 300,
            "author_rule" | "notify" => 750,
            _ => 500,
        }
    }

    pub fn variant(&mut self, variants: &[&'static str]) -> &'static str {
        let weight = |variant: &&str| match *variant {
            "Create" | "Disband" => 1,
            "Ban" | "RevokeLink" | "Set" | "Account" | "Allowed" | "Sender" | "User" | "Delete" | "Nothing" => 4,
            "Members" => 40,
            "Add" | "Edit" | "All" | "Explicit" | "Range" => 20,
            _ => 10,
        };
        variants[self.rng.weighted(&Vec::from_iter(variants.iter().map(weight)))]
    }

    pub fn length(&mut self) -> usize {
        match self.field {
            "subscribers" if self.request == "Send" => self.mostly(0, 120, &[1, 2, 3]),
            "exclude_types" | "last_seqs" | "client_msg_nos" => self.mostly(0, 200, &[1, 2]),
            "uids" if self.request == "ChangeGroup" => self.pick(&[0, 0, 1, 1, 1, 2, 2, 3]),
            "Set" => self.pick(&[0, 2, 4, 6]),
            _ => self.pick(&[0, 1, 1, 1, 2, 2, 3]),
        }
    }

    /// Returns a number. `is_byte` distinguishes a channel type from a seq in a tuple that has both.
    pub fn number_for(&mut self, is_byte: bool) -> u64 {
        let message = &self.subject.message;
        let any_seq = self.rng.below(message.seq + 4);
        let small = self.rng.below(4);
        match self.field {
            "channel_type" | "kind" | "exclude_types" => self.mostly(self.channel.kind, 10, &[0, 1, 2, 5, 8]).into(),
            "channels" | "last_seqs" if is_byte => self.channel.kind.into(),
            "message_id" if self.request == "Import" => 0,
            "message_id" | "for_message_id" => self.mostly(message.id, 40, &[0, 1]) as u64,
            "ids" => self.any_message().map_or(1, |(id, _)| id as u64),
            "seqs" => self.any_message().map_or(any_seq, |(_, seq)| seq),
            "seq" | "from" | "ReadTo" | "DeleteTo" | "last_seqs" => self.mostly(message.seq, 300, &[0, any_seq]),
            "to" => self.mostly(message.seq + small, 50, &[0, u64::MAX]),
            "start" | "end" => self.pick(&[0, 0, message.seq, message.seq + 1, any_seq, any_seq]),
            "floor" => self.mostly(0, 60, &[any_seq]),
            "limit" | "page_size" | "msg_count" | "Unread" => self.pick(&[0, 1, 1, 2, 3, 5, 50, 200, 201]),
            "page" => self.mostly(0, 100, &[1, 2]),
            "version" | "page_id" | "age_ms" | "bytes" | "up_to" | "ShardAddr" | "occurred_at" | "after_seq" => 0,
            "expected_version" if self.request == "UpdateMessage" => self.mostly(message.version, 150, &[small]),
            "expected_content_epoch" => self.mostly(0, 20, &[1]),
            "window_ms" => self.mostly(u64::MAX, 150, &[0, 2_000]),
            "Flags" => {
                let rare = [Flags(0), Flags(0), Flags::SYNC_ONCE, Flags::NO_PERSIST, Flags(5)];
                self.mostly(Flags::RED_DOT, 220, &rare).0.into()
            }
            "Setting" => self.mostly(0, 120, &[Setting::STREAM.0]).into(),
            "expire" => self.mostly(0, if self.pools.has_expiry { 50 } else { 0 }, &[1, 3]),
            "mute_until" => self.pick(&[0, 0, self.pools.now_ms / 1_000 + 2, 4_000_000_000, u64::MAX]),
            "size" => self.mostly(60, 30, &[0]),
            "daily_quota" => self.mostly(u64::MAX, 150, &[200]),
            "random" => self.rng.u64(),
            "unused_ms" | "upload_ms" => self.pick(&[u64::MAX, 1_000, 100]),
            "issued_ms" => self.pick(&[0, u64::MAX]),
            "not_before_ms" => self.mostly(0, 100, &[u64::MAX]),
            "expires_ms" => self.mostly(u64::MAX, 100, &[0]),
            "seconds" => self.pick(&[0, 1, 3, 3, 3_600, 3_600]),
            "uses" => self.pick(&[0, 1, 2, 2, 100]),
            "count" => self.pick(&[0, 10, 30]),
            "table" => self.rng.below(64),
            "SlotId" => self.mostly(slot_of(&self.subject.channel.id, self.pools.slots).0, 100, &[0, 9_999]).into(),
            "Receiver" => self.pick(&[0, 301]),
            "ConnId" => u64::from(u32::MAX),
            _ => small,
        }
    }

    /// Returns the ID and the seq of a recent message of the subject's channel, or rarely of another one.
    fn any_message(&mut self) -> Option<(i64, u64)> {
        let other = self.rng.pick(&self.pools.channels);
        let messages = self.pools.messages.get(if self.rng.chance(100) { other } else { &self.subject.channel })?;
        let message = messages.iter().rev().nth(self.rng.index(messages.len().min(10)))?;
        Some((message.id, message.seq))
    }

    pub fn text(&mut self) -> String {
        if let Some(position) = self.long_list_position.filter(|_| self.field != "channels") {
            self.long_list_position = Some(position + 1);
            return format!("chat-z{position:04}");
        }
        if self.field != "payload" && self.rng.chance(3) {
            return self.pick(&INVALID_NAMES).to_owned();
        }
        let subject = self.subject;
        let user = subject.user.as_str();
        let sent = &subject.message.send;
        let number = self.number;
        let any_user = self.pick(&USERS);
        match (self.request, self.field) {
            ("Send" | "SendBatch", "from_uid") => self.mostly(user, 200, &[any_user, any_user, any_user, ""]).into(),
            ("AppendEvent", "from_uid") => sent.from_uid.to_string(),
            (_, "from_uid") => self.pick(&["", "", &sent.from_uid, any_user]).into(),
            ("Delete", "login_uid") => self.mostly("", 300, &[user]).into(),
            (_, "login_uid" | "actor" | "viewer") => {
                self.mostly(user, 200, &[any_user, any_user, "", SYSTEM_UID]).into()
            }
            (_, "uid" | "owner" | "Sender" | "User") => self.mostly(user, 150, &[any_user]).into(),
            (_, "reported_uid") => any_user.into(),
            // The change then races the other requests of its burst.
            ("ChangeList", "Add" | "Remove") => self.pick(&[user, any_user]).into(),
            (_, "inviter") => any_user.into(),
            (_, "uids" | "Add" | "Remove" | "Set" | "subscribers" | "mentioned" | "announcers") => any_user.into(),
            ("CheckFile" | "RemoveFile", "id") => self.any_file(|_, _| true).unwrap_or_else(|| "chat-file".into()),
            ("AppendEvent", "channel_id") => sent.channel_id.to_string(),
            ("Send" | "CreateFile", "channel_id") if self.rng.chance(40) => String::new(),
            (_, "channel_id" | "id" | "channels" | "last_seqs") => self.channel_id(),
            ("Send", "client_msg_no") => {
                let unique = format!("chat-{number}");
                self.mostly(&*unique, 60, &["", &sent.client_msg_no]).into()
            }
            (_, "client_msg_no" | "client_msg_nos") => sent.client_msg_no.to_string(),
            ("AppendEvent", "payload") => format!(r#"{{"kind":"text","delta":"{number}"}}"#),
            (_, "payload") => self.payload(),
            (_, "event_id") => format!("chat-{number}"),
            (_, "event_type") => self.pick(&["stream.delta", "stream.delta", "stream.close", "stream.finish"]).into(),
            (_, "visibility") => self.mostly("", 100, &["private"]).into(),
            (_, "request_id") => {
                if self.rng.chance(150) {
                    self.pick(&WORDS).into()
                } else {
                    format!("chat-{number}")
                }
            }
            (_, "event_key") => self.mostly("", 200, &[any_user, any_user, "__finish__"]).into(),
            (_, "after" | "topic") => self.mostly("", 200, &[any_user]).into(),
            (_, "query" | "prefix") => self.pick(&QUERIES).into(),
            (_, "secret") => self.mostly("chat-link", 250, &["chat-other-link", ""]).into(),
            (_, "emoji") => self.pick(&["👍", "👍", "❤️", "😂", ""]).into(),
            (_, "content_type") => self.mostly("image/png", 200, &["text/html", "png"]).into(),
            (_, "name" | "avatar") if self.rng.chance(50) => self.pick(&INVALID_NAMES).into(),
            (_, "avatar") => format!("/{}", self.any_file(|_, _| true).unwrap_or_default()),
            (_, "address" | "device_id" | "token") => format!("chat-{}", self.rng.below(4)),
            _ => self.pick(&WORDS).into(),
        }
    }

    /// Returns the ID of a recent file for whose channel ID and uploader `selects` returns `true`.
    fn any_file(&mut self, selects: impl Fn(&str, &str) -> bool) -> Option<String> {
        let files = self.pools.files.iter().rev().filter(|(_, channel, uploader)| selects(&channel.id, uploader));
        let ids = Vec::from_iter(files.take(4).map(|(id, ..)| id.to_string()));
        ids.get(self.rng.index(ids.len())).cloned()
    }

    /// Returns a channel ID in the form that the request needs: of any channel in a list, and otherwise of the subject.
    fn channel_id(&mut self) -> String {
        let is_item = matches!(self.field, "channels" | "last_seqs");
        self.channel = if is_item { self.rng.pick(&self.pools.channels) } else { &self.subject.channel }.clone();
        let key = self.channel.clone();
        let user = self.subject.user.as_str();
        let is_send = self.request == "Send" || self.field == "last_seqs";
        if self.field == "id" && USER_RECORD_REQUESTS.contains(&self.request) && self.rng.chance(100) {
            self.channel.kind = channel_type::PERSON;
            return self.pick(&USERS).into();
        }
        match kind::pair(&key) {
            Some((a, b)) if key.kind == channel_type::PERSON && USER_RECORD_REQUESTS.contains(&self.request) => {
                self.pick(&[a, a, b, b, &key.id]).into()
            }
            Some(_)
                if key.kind == channel_type::PERSON && (is_send || (self.field != "id" && self.rng.chance(700))) =>
            {
                peer(&key.id, user).unwrap_or_default().into()
            }
            _ if !is_send && self.field == "channel_id" && self.rng.chance(10) => format!("{}____cmd", key.id),
            _ => key.id.to_string(),
        }
    }

    /// Returns a unique payload, which may mention users, link a file or be rejected by the interceptor.
    fn payload(&mut self) -> String {
        let content = self.mostly("你好", if self.request == "Send" { 30 } else { 150 }, &[SPAM]);
        let mut fields = format!(r#""n":{},"content":"{content}""#, self.number);
        if self.request == "Send" {
            let subject = self.subject;
            let is_own = self.rng.chance(900);
            let file =
                self.any_file(|id, uploader| !is_own || (id == &*subject.channel.id && uploader == &*subject.user));
            fields.extend(file.filter(|_| self.rng.chance(400)).map(|id| format!(r#","url":"{id}""#)));
            match self.rng.below(10) {
                0 | 1 => fields += &format!(r#","mention":{{"uids":["{}"]}}"#, self.pick(&USERS)),
                2 => fields += r#","mention":{"all":1}"#,
                _ => {}
            }
        }
        format!("{{{fields}}}")
    }
}
