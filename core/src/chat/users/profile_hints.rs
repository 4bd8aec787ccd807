//! Notifies a user's devices and chat partners that the user has a new name or avatar.
//!
//! Each hint makes its recipients read the profile, so the changes of one user cause at most one hint per [`INTERVAL`].

use crate::call::authorize::require_lookup_ok;
use crate::call::rows::Scan;
use crate::call::{CallEnv, CallTimer, StepResult, respond, wait};
use crate::channel::hint_users;
use crate::chat::notifications::blocks::DenyList;
use crate::ctx::TimerState;
use crate::ids::{ChannelKey, channel, channel_type};
use crate::map::{BTreeMap, BTreeSet};
use crate::store::keys;
use crate::tables::table;
use crate::time::Instant;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::time::Duration;
use wukong_proto::Text;
use wukong_proto::hints::Hint;

/// Minimum time between two hints about one user.
const INTERVAL: Duration = Duration::from_secs(5);
/// Maximum number of users within their [`INTERVAL`] after a hint. The changes of further users cause no hint.
const PAUSED_MAX: usize = 4_096;
/// Maximum number of a user's conversations in which the partners are looked up.
const CONVERSATIONS_MAX: u32 = 1_000;
/// Number of partners that one call checks. Each check can take a round trip, so a call for all of them could time out.
const CHECKS_PER_CALL: usize = 50;

/// The users whose change has caused a hint less than [`INTERVAL`] ago.
#[derive(Clone, Debug, Default)]
pub struct ProfileHints {
    /// Whether each user's profile has changed again since that hint.
    paused: BTreeMap<Text, bool>,
    /// The end of each pause, earliest first.
    ends: VecDeque<(Instant, Text)>,
    timer: TimerState,
}

impl ProfileHints {
    /// Announces a change of the profile of `uid`, now or at the end of the user's pause.
    pub(crate) fn send(env: &mut CallEnv<'_>, uid: &Text) {
        let hints = &mut env.chat.profile_hints;
        if let Some(has_changed) = hints.paused.get_mut(uid) {
            *has_changed = true;
        } else if hints.paused.len() < PAUSED_MAX {
            let uid = uid.detached();
            let end = env.ctx.now.mono + INTERVAL;
            hints.paused.insert(uid.clone(), false);
            hints.ends.push_back((end, uid.clone()));
            env.ctx.arm_by(CallTimer::ProfileHints, &mut hints.timer, end);
            env.spawn(move |env, ()| hint_partners(env, uid));
        }
    }

    /// Ends the pauses that are due.
    pub(crate) fn on_timer(env: &mut CallEnv<'_>) {
        env.chat.profile_hints.timer.mark_fired();
        loop {
            let hints = &mut env.chat.profile_hints;
            let Some((end, uid)) = hints.ends.front().cloned() else { return };
            if end > env.ctx.now.mono {
                return env.ctx.arm_by(CallTimer::ProfileHints, &mut hints.timer, end);
            }
            hints.ends.pop_front();
            if hints.paused.remove(&uid) == Some(true) {
                Self::send(env, &uid);
            }
        }
    }
}

/// Sends the hint to the user and to the partners. A block in either direction excludes a partner.
fn hint_partners(env: &mut CallEnv<'_>, uid: Text) -> StepResult {
    let slot = env.led_slot_of(&uid)?;
    let scan = Scan::new(keys::user_rows_range(slot, table::MEMBERSHIP, &uid), CONVERSATIONS_MAX);
    env.load((scan, table::record::get(slot, &channel::person_key(&uid)))).then(move |env, (page, record)| {
        let conversations = page.keys(table::membership::parse)?;
        let chats = conversations.iter().filter(|(_, key)| key.kind == channel_type::PERSON);
        let peers = chats.filter_map(|(_, key)| channel::peer(&key.id, &uid));
        let partners = BTreeSet::from_iter(peers.filter(|peer| *peer != uid.as_str()).map(Text::from));
        let deny_list = DenyList::of(record.as_ref());
        deny_list.find(env, &uid.clone(), partners.clone(), move |env, blocked: BTreeSet<Text>| {
            send_hint(env, &uid, &uid);
            hint_unless_blocked(env, uid, partners.difference(&blocked).cloned().collect())
        })
    })
}

/// Checks the deny lists of `partners` one at a time, because the result of a check does not name its list.
fn hint_unless_blocked(env: &mut CallEnv<'_>, uid: Text, mut partners: Vec<Text>) -> StepResult {
    let Some(partner) = partners.pop() else { return respond(()) };
    env.check_contact(&partner, &uid, false);
    wait::CONTACT.then(move |env, (_, found)| {
        if require_lookup_ok(&found).is_ok() && !found.denied {
            send_hint(env, &uid, &partner);
        }
        if !partners.len().is_multiple_of(CHECKS_PER_CALL) {
            return hint_unless_blocked(env, uid, partners);
        }
        env.spawn(move |env, ()| hint_unless_blocked(env, uid, partners));
        respond(())
    })
}

fn send_hint(env: &mut CallEnv<'_>, uid: &Text, recipient: &Text) {
    // Every recipient knows the user's chat with itself by the user's uid.
    let chat = ChannelKey { id: channel::compose(uid, uid), kind: channel_type::PERSON };
    hint_users(env.ctx, &chat, core::slice::from_ref(recipient), &Hint::ChannelUpdated);
}
