//! The directory, known users and the privacy settings (docs/guide/directory.md).

use super::{INVALID, Reply, Result, Rule, ensure, expect, limit, require};
use crate::generator::{MISTYPED_UID, USERS};
use crate::history::requests::{CallOutcome, RequestCall};
use crate::model::execution::Model;
use crate::model::state::{Channel, HasLoggedIn, Log};
use std::collections::BTreeSet;
use wukong_api::api::{
    ApiRequest, ChangePrivacy, OnlineVisibility, Privacy, PrivacyPatch, Profile, ProfileView, ReadCandidates,
    RecordLogin, RequestSpec, ScanDirectory, SearchDirectory,
};
use wukong_api::error::{ErrorCode, LoginError};
use wukong_api::ids::channel::compose;
use wukong_api::ids::{ChannelKey, channel_type, kind};
use wukong_proto::{Actor, ReasonCode, Text};

impl Model<'_> {
    /// Returns the privacy settings of a user.
    pub(super) fn privacy(&self, uid: &Text) -> Privacy {
        *self.get::<Privacy>(uid)
    }

    /// Returns whether a user may name `uid`. The model omits some of the rows that make a user known, such as the
    /// logins of devices. So only [`MISTYPED_UID`] is certainly unknown.
    pub(super) fn is_known(&self, uid: &Text) -> bool {
        let has_rows = |m: &Model<'_>| {
            let user = m.user(uid);
            m.is_system_account(uid) || m.get::<HasLoggedIn>(uid).0 || user.exists || user.profile != Profile::default()
        };
        !self.h.directory
            || self.derive(has_rows)
            || ((*uid != *MISTYPED_UID || self.may_know_mistyped_uid()) && self.either())
    }

    /// Returns whether the rules may not have applied to an earlier call that has named [`MISTYPED_UID`].
    fn may_know_mistyped_uid(&self) -> bool {
        let is_exempt = |call: &RequestCall| match &call.request {
            ApiRequest::ChangeSystemUids(change) => change.add,
            ApiRequest::CreateGroup(create) => create.uids.contains(&MISTYPED_UID.into()),
            ApiRequest::ChangeGroup(change) => change.uids.contains(&MISTYPED_UID.into()),
            _ => false,
        };
        let earlier = self.h.requests.calls.iter().take_while(|call| call.started <= self.context.window.1);
        let mut others = earlier.filter(|call| !std::ptr::eq(*call, self.call()));
        self.h.requests.has_upgrade
            || others.any(|call| is_exempt(call) && !matches!(call.outcome(), CallOutcome::Rejected(_)))
    }

    /// Rejects a user's direct message to a banned account or to an unknown uid.
    pub(super) fn check_recipient(&self, sender: &Text, key: &ChannelKey) -> Result<(), ReasonCode> {
        let recipient = kind::counterpart(key, sender).filter(|_| key.kind == channel_type::PERSON);
        let Some(recipient) = recipient.map(Text::from) else { return Ok(()) };
        let reason = self.derive(|m| {
            if m.h.strict && m.user(&recipient).flags.ban {
                return Some(ReasonCode::BAN);
            }
            (!m.is_known(&recipient)).then_some(ReasonCode::CHANNEL_NOT_EXIST)
        });
        reason.filter(|_| !self.is_system_account(sender) && !self.is_system_account(&recipient)).map_or(Ok(()), Err)
    }

    /// Checks the result of a login whose credential has this `error`, and makes the user known.
    pub(super) fn log_in<R: RequestSpec<Response = Option<LoginError>>>(
        &self,
        uid: &Text,
        error: Option<LoginError>,
        reply: &Reply<'_, R>,
    ) -> Result {
        let error = error.or(self.user(uid).flags.ban.then_some(LoginError::Banned));
        expect("the error", *reply.get()?, error)?;
        let (from, to) = self.context.window;
        // A login records nothing while disk space is low, or at feature level 1.
        let may_skip = self.h.requests.has_upgrade || self.oracle.faults.may_affect(from, to);
        if error.is_none() && self.h.directory && !kind::is_visitor(uid) && !may_skip {
            self.update(uid, |row: &mut HasLoggedIn| row.0 = true);
        }
        Ok(())
    }

    /// Returns whether `uid` has written to `other` directly. A deleted message counts too.
    pub(super) fn has_written_to(&self, uid: &Text, other: &Text) -> bool {
        let key = ChannelKey { id: compose(uid, other), kind: channel_type::PERSON };
        self.get::<Log>(&key).iter().any(|stored| stored.record.from_uid == *uid)
    }

    fn shows_status(&self, uid: &Text, viewer: &Text) -> bool {
        !kind::is_visitor(viewer)
            && self.reach(viewer, uid, false).is_ok()
            && match self.privacy(uid).online {
                OnlineVisibility::Contacts => self.is_contact(uid, viewer),
                OnlineVisibility::All => true,
                OnlineVisibility::Hidden => false,
            }
    }

    /// Checks the `view` that `viewer` has got of the user `uid`.
    pub(super) fn expect_user_profile(&self, viewer: &Actor, uid: &Text, view: &ProfileView) -> Result {
        let other = viewer.uid().filter(|viewer| *viewer != uid && !self.is_system_account(uid));
        let user = self.user(uid);
        let is_hidden = other.is_some() && user.flags.ban;
        let shows_status = !is_hidden && other.is_none_or(|viewer| self.derive(|m| m.shows_status(uid, viewer)));
        expect("is_reachable", view.is_reachable, shows_status)?;
        expect("the profile", &view.profile, &if is_hidden { Profile::default() } else { user.profile.clone() })
    }
}

impl Rule for RecordLogin {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        m.log_in(&self.uid, None, &reply)
    }
}

impl Rule for ChangePrivacy {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        let patch = self.patch;
        let apply = move |old: Privacy| Privacy {
            is_unlisted: patch.is_unlisted.unwrap_or(old.is_unlisted),
            requires_invitations: patch.requires_invitations.unwrap_or(old.requires_invitations),
            online: patch.online.unwrap_or(old.online),
            hides_receipts: patch.hides_receipts.unwrap_or(old.hides_receipts),
        };
        m.update(&self.uid, move |privacy: &mut Privacy| *privacy = apply(*privacy));
        // The server reads the settings after the change, so another change that overlaps it can be visible.
        let own = m.call();
        let overlaps = |call: &RequestCall| {
            let is_same_user = matches!(&call.request, ApiRequest::ChangePrivacy(other) if other.uid == self.uid);
            let may_be_running = own.started <= call.ended || call.has_failed();
            is_same_user && !std::ptr::eq(call, own) && call.started <= own.ended && may_be_running
        };
        if patch != PrivacyPatch::default() && m.h.requests.calls.iter().any(overlaps) {
            return Ok(());
        }
        reply.expect("the settings", |privacy| *privacy, apply(m.privacy(&self.uid)))
    }
}

/// Returns whether `query` starts at a word or at a Chinese character of `name`. Generated texts have no accents.
fn matches(name: &str, query: &str) -> bool {
    let words = |text: &str| {
        let lowercase = text.to_lowercase();
        Vec::from_iter(lowercase.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty())).join(" ")
    };
    let name = words(name);
    let query = words(query);
    let is_start = |at: usize, c: char| !c.is_ascii() || !name[..at].ends_with(|c: char| c.is_ascii_alphanumeric());
    !query.is_empty() && name.char_indices().any(|(at, c)| is_start(at, c) && name[at..].starts_with(&query))
}

impl Rule for SearchDirectory {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        limit(self.query.len(), 128)?;
        require(m.h.directory, ErrorCode::DirectoryDisabled)?;
        require(!kind::is_visitor(self.viewer.login_uid()), ReasonCode::NOT_ALLOW_SEND)?;
        let result = reply.get()?;
        let found = BTreeSet::from_iter(result.users.iter().map(|(uid, _)| uid.clone()));
        expect("the number of distinct users", found.len(), result.users.len())?;
        let is_match = |user: &Channel| !user.flags.ban && matches(&user.profile.name, &self.query);
        for uid in &(&found | &BTreeSet::from(USERS.map(Text::from))) {
            let is_listed = |m: &Model<'_>| !kind::is_visitor(uid) && !m.privacy(uid).is_unlisted;
            if let Some((_, profile)) = result.users.iter().find(|(other, _)| other == uid) {
                let has_profile = |m: &Model<'_>| is_match(&m.user(uid)) && m.user(uid).profile == *profile;
                ensure(m.could(is_listed) && m.could(has_profile), format_args!("that {uid} is not found"))?;
            } else {
                // After an upgrade, the index is filled in the background.
                let may_be_missing = result.more || m.h.requests.has_upgrade;
                let is_hidden = |m: &Model<'_>| !is_listed(m) || !is_match(&m.user(uid));
                ensure(may_be_missing || m.could(is_hidden), format_args!("that {uid} is found"))?;
            }
        }
        Ok(())
    }
}

/// The rule of [`SearchDirectory`] checks the results of its steps.
impl Rule for ScanDirectory {
    fn apply(&self, m: &Model<'_>, _: Reply<'_, Self>) -> Result {
        Ok(require(self.slot.0 < m.h.slots, INVALID)?)
    }
}

impl Rule for ReadCandidates {
    fn apply(&self, m: &Model<'_>, _: Reply<'_, Self>) -> Result {
        limit(self.uids.len(), 100)?;
        Ok(require(self.slot.0 < m.h.slots, INVALID)?)
    }
}
