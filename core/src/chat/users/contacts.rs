//! Decides whether one user is a [contact](crate::tables::users::contacts) of another.

use crate::call::step::Step;
use crate::call::{CallEnv, StepResult};
use crate::chat::conversations::unread::{count_read, read_position};
use crate::ids::{ChannelKey, channel, channel_type};
use crate::store::access::Action;
use crate::store::rows::Membership;
use crate::tables::table;
use crate::tables::users::logouts::hash;
use wukong_proto::Text;

/// Passes to `next` whether `other` is a contact of `uid`. This shard leads the slot of `uid`.
pub(crate) fn is_contact(env: &mut CallEnv<'_>, uid: Text, other: &Text, next: impl Step<bool>) -> StepResult {
    let slot = env.led_slot_of(&uid)?;
    let chat = ChannelKey { id: channel::compose(&uid, other), kind: channel_type::PERSON };
    let rows = (table::contact::get(slot, &uid, hash(other)), table::membership::get(slot, &uid, &chat));
    env.load(rows).while_leading(slot).then(move |env, (contact, membership)| {
        let has_accepted = contact.is_some_and(|row| row.has_accepted);
        // The first message of a chat creates the membership rows.
        if has_accepted || membership.is_none() {
            return next(env, has_accepted);
        }
        // Without a stored read position, only the user's own messages count as read.
        let unread = Membership::default();
        let job = env.user_job(Action::Receive, 0, chat, &uid, count_read(env, &unread, 1));
        env.read(job).then(move |env, read| next(env, read_position(&uid, &unread, &read) > 0))
    })
}
