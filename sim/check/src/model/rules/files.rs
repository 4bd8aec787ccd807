//! Attachments and avatars (docs/guide/files.md).

use super::{Reply, Result, Rule, ensure, expect, limit, require};
use crate::model::execution::Model;
use crate::model::state::{Channel, File, Log, Usage};
use wukong_api::api::{CheckFile, CreateFile, FileState, RemoveFile};
use wukong_api::error::ErrorCode;
use wukong_api::ids::channel::person_key;
use wukong_api::ids::slot_of;
use wukong_api::store::access::Action;
use wukong_api::tables::files::{file_id, slot_of_file};
use wukong_proto::{Actor, ReasonCode};

impl Rule for CreateFile {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        limit(self.name.len(), 255)?;
        let uploader = self.locator.actor.login_uid();
        let channel = if self.locator.channel_id.is_empty() {
            require(!m.user(uploader).flags.send_ban, ReasonCode::SEND_BAN)?;
            person_key(uploader)
        } else {
            let key = self.locator.resolve()?;
            let permission = m.authorize_author(&self.locator.actor, &key, Action::Edit);
            require(permission != Err(ReasonCode::SUBSCRIBER_NOT_EXIST), ErrorCode::ChannelNotAccessible)?;
            permission.map(|()| key)?
        };
        m.modify(uploader, |usage: &mut Usage| {
            usage.uploaded_bytes = usage.uploaded_bytes.saturating_add(self.size);
            let is_within_quota = usage.uploaded_bytes <= self.daily_quota || m.may_be_another_day();
            require(is_within_quota, ErrorCode::FileQuotaExceeded)
        })?;
        let id = file_id(slot_of(&channel.id, m.h.slots), self.random);
        let Self { is_avatar, content_type, name, .. } = self.clone();
        let file = File { exists: true, channel, uploader: uploader.clone(), is_avatar, content_type, name };
        m.update(&id, move |row: &mut File| row.clone_from(&file));
        reply.expect("the ID", |created| created.0.clone(), id)
    }
}

/// Returns whether a profile or a message shows the file, and whether a message with the file has been removed.
fn usage(m: &Model<'_>, id: &str, file: &File) -> (bool, bool) {
    if file.is_avatar {
        return (m.get::<Channel>(&file.channel).profile.avatar.contains(id), false);
    }
    let view = m.read(&Actor::Backend, &file.channel, 0);
    let mut is_shown = false;
    let mut was_removed = false;
    for record in m.get::<Log>(&file.channel).iter().map(|stored| &stored.record) {
        let has_id = record.payload.windows(id.len()).take(1_000).any(|part| part == id.as_bytes());
        if has_id && record.from_uid == file.uploader {
            let exists = view.by_seq(record.seq).is_some_and(|message| !message.update.is_recalled);
            is_shown |= exists && !(was_removed && m.either());
            was_removed |= !exists;
        }
    }
    (is_shown, was_removed)
}

impl Rule for CheckFile {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        require(slot_of_file(&self.id).is_some_and(|slot| slot.0 < m.h.slots), ErrorCode::FileNotFound)?;
        let file = m.get::<File>(&self.id);
        let (is_shown, was_removed) = if file.exists { usage(m, &self.id, &file) } else { (false, true) };
        let may_revoke = self.sweep.is_some_and(|timeouts| was_removed || timeouts.unused_ms < u64::MAX);
        match reply.0 {
            Some(FileState::Scanning) => Ok(()),
            Some(state) if is_shown => {
                let File { content_type, name, .. } = File::clone(&file);
                expect("the state", state, &FileState::Available { content_type, name })
            }
            Some(FileState::Available { .. }) => ensure(false, format_args!("that the file is not available")),
            Some(FileState::Unlinked) => ensure(file.exists, format_args!("that the file is gone")),
            _ if may_revoke && !is_shown => {
                // A sweep only hides the file of an expired message.
                if !was_removed || m.either() {
                    m.update(&self.id, |file: &mut File| *file = File::default());
                }
                Ok(())
            }
            state => ensure(was_removed && state == Some(&FileState::Gone), format_args!("that the file is kept")),
        }
    }
}

/// Only the row of a revoked file is removed, which no user can notice.
impl Rule for RemoveFile {
    fn apply(&self, m: &Model<'_>, _: Reply<'_, Self>) -> Result {
        Ok(require(slot_of_file(&self.id).is_some_and(|slot| slot.0 < m.h.slots), ErrorCode::FileNotFound)?)
    }
}
