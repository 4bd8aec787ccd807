//! The devices that are notified, and the mentions that are listed (docs/guide/notifications.md).
//!
//! These rules reject unexpected notifications. `model/notifications.rs` finds the missing ones.

use super::messages::Message;
use super::{Failure, INVALID, Reply, Result, Rule, ensure, expect, require};
use crate::model::execution::Model;
use crate::model::state::{Channel, Conversation, Credentials, Settings, Targets};
use std::collections::BTreeSet;
use wukong_api::api::account::{LoginToken, RegisterTargetAsUser};
use wukong_api::api::notifications::{
    DeviceNotification, DueNotification, ListMentions, NotificationTarget, PrepareNotification, PrepareNotifications,
    ReadGroupMentions, ReadNotifiedMembers, RegisterTarget, UnregisterTarget,
};
use wukong_api::api::{ApiRequest, Role};
use wukong_api::ids::{ChannelKey, kind};
use wukong_api::store::Record;
use wukong_api::store::access::Action;
use wukong_proto::mentions::Mentions;
use wukong_proto::{Actor, ReasonCode, Text};

impl Model<'_> {
    /// Removes a user's registrations for whose device type `selects` returns `true`. `None` means any type.
    pub(super) fn end_registrations(&self, uid: &Text, selects: impl Fn(Option<u8>) -> bool + 'static) {
        self.update(uid, move |targets: &mut Targets| targets.retain(|(target, _)| !selects(target.device_flag)));
    }

    /// Returns whether `target` gets the notifications of `uid`.
    pub fn is_registered(&self, uid: &Text, target: &NotificationTarget) -> bool {
        self.get::<Targets>(uid).iter().any(|(registered, _)| registered == target)
    }

    /// Returns whether a message may have mentioned `uid`. Only the backend, owner and admins can mention all.
    fn may_mention(&self, uid: &Text, key: &ChannelKey, message: &Message) -> bool {
        let Mentions { all, uids } = Mentions::parse(&message.payload);
        let has_role = |m: &Model<'_>| m.get::<Channel>(key).role_of(&message.from_uid) != Role::Member;
        let mentions_all = all && (message.by_backend || self.could_since(message.stored.at, has_role));
        !kind::is_two_party(key.kind) && (uids.contains(uid) || mentions_all)
    }

    /// Returns whether `uid` has blocked the sender of `message`. Blocks do not apply to the backend.
    fn has_blocked(&self, uid: &Text, message: &Message) -> bool {
        let sender = &message.from_uid;
        !message.by_backend && self.derive(|m| m.user(uid).denied.contains(sender) && !m.is_system_account(sender))
    }

    /// Returns whether `record` is a command to the group `key` from a sender whom `uid` has blocked.
    pub fn is_blocked_command(&self, uid: &Text, key: &ChannelKey, record: &Record) -> bool {
        let sender = &record.from_uid;
        record.flags.sync_once()
            && !kind::is_two_party(key.kind)
            && !record.by_backend
            && self.user(uid).denied.contains(sender)
            && !self.is_system_account(sender)
    }

    /// Returns the unread messages of a user that can cause a notification.
    fn noteworthy(&self, uid: &Text, key: &ChannelKey) -> Vec<Message> {
        let reader = Actor::from_login_uid(uid.clone());
        let view = self.view(&reader, key, self.authorize(&reader, key, Action::Receive), 0);
        let position = self.get::<Conversation>((uid, key)).position(&view);
        view.messages.into_iter().filter(|m| m.seq > position && m.counts() && m.from_uid != *uid).collect()
    }
}

/// Returns the registration that `request` makes, if any.
pub fn registration_of(request: &ApiRequest) -> Option<&RegisterTarget> {
    match request {
        ApiRequest::RegisterTarget(register) => Some(register),
        ApiRequest::RegisterTargetAsUser(as_user) => Some(&as_user.register),
        _ => None,
    }
}

/// A registration with a revoked JWT ends at once, like one that overlaps a logout.
fn register(m: &Model<'_>, request: &RegisterTarget, token: Option<LoginToken>) -> Result {
    require(!m.user(&request.uid).flags.ban, ReasonCode::BAN)?;
    let is_revoked = token.and_then(LoginToken::jwt).is_some_and(|jwt| m.get::<Credentials>(&request.uid).revokes(jwt));
    let all = m.h.requests.calls.iter().filter_map(|call| registration_of(&call.request));
    let same_address = all.filter(|other| other.target.address == request.target.address);
    for uid in BTreeSet::from_iter(same_address.map(|other| &other.uid)) {
        let is_own = *uid == request.uid;
        let new = request.target.clone();
        m.update(uid, move |targets: &mut Targets| {
            targets.retain(|(old, _)| old.address != new.address && !(is_own && old.device_id == new.device_id));
            targets.extend((is_own && !is_revoked).then(|| (new.clone(), token)));
            targets.sort_by(|(a, _), (b, _)| a.address.cmp(&b.address));
        });
    }
    Ok(())
}

impl Rule for RegisterTarget {
    fn apply(&self, m: &Model<'_>, _: Reply<'_, Self>) -> Result {
        register(m, self, None)
    }
}

impl Rule for RegisterTargetAsUser {
    fn apply(&self, m: &Model<'_>, _: Reply<'_, Self>) -> Result {
        register(m, &self.register, Some(self.token))
    }
}

impl Rule for UnregisterTarget {
    fn apply(&self, m: &Model<'_>, _: Reply<'_, Self>) -> Result {
        let device_id = self.device_id.clone();
        m.update(&self.uid, move |targets: &mut Targets| targets.retain(|(target, _)| target.device_id != device_id));
        Ok(())
    }
}

/// Checks that a device may be notified of a message in the conversation of `entry`.
fn check_device(m: &Model<'_>, entry: &DueNotification, device: &DeviceNotification) -> Result {
    let DueNotification { uid, channel: key, .. } = entry;
    let DeviceNotification { registration, message: record, is_mention } = device;
    ensure(m.is_registered(uid, &registration.target), format_args!("that the device is gone"))?;
    let unread = m.noteworthy(uid, key);
    let message = unread.iter().find(|message| message.seq == record.seq);
    let message = message.ok_or_else(|| Failure::Mismatch("that the message is read or hidden".to_owned()))?;
    if message.content().len() <= 64 * 1_024 {
        message.expect_same(record)?;
    }
    ensure(!is_mention || m.may_mention(uid, key, message), format_args!("no mention"))?;
    ensure(!m.get::<Settings>((uid, key)).is_muted(m, *is_mention), format_args!("that the chat is muted"))?;
    ensure(!m.has_blocked(uid, message), format_args!("that the sender is blocked"))
}

impl Rule for PrepareNotification {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        m.for_each(&reply.get()?.devices, |device| check_device(m, &self.entry, device))
    }
}

impl Rule for PrepareNotifications {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        expect("the number of results", reply.get()?.len(), self.entries.len())?;
        let mut devices = Vec::new();
        for (entry, prepared) in self.entries.iter().zip(reply.get()?) {
            devices.extend(prepared.iter().flat_map(|prepared| &prepared.devices).map(|device| (entry, device)));
        }
        m.for_each(&devices, |(entry, device)| check_device(m, entry, device))
    }
}

impl Rule for ListMentions {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        let listed = reply.get()?;
        let uid = &self.uid;
        let mut channels = m.conversation_channels();
        channels.extend(listed.iter().map(|(key, _)| key.clone()));
        m.for_each(&Vec::from_iter(channels), |key| {
            let seq = listed.iter().find(|(other, _)| other == key).map(|(_, seq)| *seq);
            let unread = m.noteworthy(uid, key);
            let counts = |message: &Message| m.may_mention(uid, key, message) && !m.has_blocked(uid, message);
            let is_mention = |seq| unread.iter().any(|message| message.seq == seq && counts(message));
            ensure(seq.is_none_or(is_mention), format_args!("no unread mention at seq {seq:?} of {}", key.id))?;
            if !m.call().is_quiet || kind::is_two_party(key.kind) || kind::is_short_lived(key.kind) {
                return Ok(());
            }
            // The server searches the 50 messages before a mention that is gone.
            let newest_seq = m.h.requests.stored.get(key).and_then(|log| log.keys().next_back()).copied().unwrap_or(0);
            let is_certain = |message: &&Message| {
                let was_outsider = |m: &Model<'_>| m.authorize_user(uid, key, Action::Receive).is_err();
                let Mentions { all, uids } = Mentions::parse(&message.payload);
                (uids.contains(uid) || (all && message.by_backend))
                    && message.update.edits.is_empty()
                    && message.seq + 50 >= newest_seq
                    && !m.could_since(message.stored.at, was_outsider)
                    && !m.could(|m| m.has_blocked(uid, message))
            };
            let newest = unread.iter().rfind(is_certain).map(|message| message.seq);
            ensure(seq >= newest, format_args!("a mention at seq {newest:?} of {}", key.id))
        })
    }
}

impl Rule for ReadGroupMentions {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        require(self.slot.0 < m.h.slots, INVALID)?;
        reply.get()?.iter().try_for_each(|(key, seq)| {
            let is_requested = self.channels.iter().any(|(other, read_to)| other == key && seq > read_to);
            let mut copies = m.h.requests.stored.get(key).and_then(|log| log.get(seq)).into_iter().flatten();
            let is_for_all =
                copies.any(|stored| stored.record.audience().is_empty() && Mentions::parse(&stored.record.payload).all);
            ensure(is_requested && is_for_all, format_args!("no mention of all at seq {seq} of {}", key.id))
        })
    }
}

impl Rule for ReadNotifiedMembers {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        let response = reply.get()?;
        let channel = m.get::<Channel>(&self.channel);
        let may_announce = |uid: &&Text| uid.is_empty() || channel.role_of(uid) != Role::Member;
        expect(
            "the announcers",
            &response.announcers,
            &self.announcers.iter().filter(may_announce).cloned().collect(),
        )?;
        expect("is_large", response.is_large, channel.members.len() > 500)?;
        let is_needed =
            |uid: &&Text| !response.is_large || !response.announcers.is_empty() || self.mentioned.contains(*uid);
        let members = m.get::<Channel>(&self.channel);
        expect("the members", Vec::from_iter(&response.uids), members.members.keys().filter(is_needed).collect())
    }
}
