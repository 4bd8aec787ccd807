//! API calls that search the [directory](crate::tables::users::directory) and make users known (http-api 6.14).
//!
//! A search reads one page of terms in each slot, and then the profiles of the first users. Its cost therefore does not
//! depend on the number of users.

use super::terms::{matches, normalize, terms_of, to_term};
use crate::api::{
    DirectoryMatches, Profile, ReadCandidates, RecordLogin, ScanDirectory, SearchDirectory, SetUserProfile, TermPage,
};
use crate::call::rows::{RawGet, Scan};
use crate::call::step::Step;
use crate::call::{CallEnv, Execute, StepResult, respond};
use crate::error::{ErrorCode, LoginError, Refusal};
use crate::ids::channel::person_key;
use crate::ids::{SlotId, kind};
use crate::map::{BTreeMap, BTreeSet};
use crate::store::{QueryResult, keys};
use crate::tables::users::directory::{DirectoryCommand, parse_term_key};
use crate::tables::{Command, table};
use crate::user::known;
use alloc::boxed::Box;
use alloc::vec::Vec;
use wukong_proto::{ReasonCode, Text};

/// Passes to `next` whether `uid` is a known user. Without the directory, every uid is. This shard leads its slot.
pub(crate) fn is_known(env: &mut CallEnv<'_>, uid: Text, next: impl Step<bool>) -> StepResult {
    if !known::has_directory(env.ctx) || env.ctx.is_system_uid(&uid) {
        return next(env, true);
    }
    let slot = env.led_slot_of(&uid)?;
    env.load(known::queries(slot, &uid)).while_leading(slot).then(move |env, results| {
        next(env, known::decide(&results).ok_or_else(|| Refusal::Store(QueryResult::fault(Some(&results))))?)
    })
}

/// Ends a call that authenticates `uid` with `error`. `is_first` is `true` if the user has no directory entry.
pub(super) fn finish_login(env: &mut CallEnv<'_>, uid: &Text, error: Option<LoginError>, is_first: bool) -> StepResult {
    if error.is_some() || !is_first {
        return respond(error);
    }
    env.propose(env.slot_of(uid), known::login_command(uid))?.then_respond(error)
}

impl Execute for RecordLogin {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let slot = env.led_slot_of(&self.uid)?;
        let entry = Vec::from_iter(known::login_key(env.ctx, slot, &self.uid).map(RawGet));
        env.load((table::record::get(slot, &person_key(&self.uid)), entry)).then(move |env, (record, entry)| {
            let error = record.is_some_and(|record| record.flags.ban).then_some(LoginError::Banned);
            finish_login(env, &self.uid, error, entry == [None])
        })
    }
}

/// Returns the command for `request`. From feature level 2 it updates the index even if the directory is disabled, so
/// that the index is current whenever the directory is enabled.
pub(crate) fn profile_command(env: &CallEnv<'_>, request: SetUserProfile) -> Command {
    if env.ctx.feature_level() < 2 {
        return Command::Profile(Box::new(request));
    }
    let SetUserProfile { uid, patch, .. } = request;
    let terms = terms_of(&uid, patch.name.as_deref().unwrap_or_default());
    Command::Directory(DirectoryCommand::SetProfile { uid, patch, terms })
}

impl Execute for SearchDirectory {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        if !env.ctx.config.directory {
            return Err(ErrorCode::DirectoryDisabled.into());
        }
        if self.viewer.uid().is_some_and(|uid| kind::is_visitor(uid)) {
            return Err(Refusal::Reason(ReasonCode::NOT_ALLOW_SEND));
        }
        let query = Text::from(normalize(&self.query));
        if query.is_empty() {
            return respond(DirectoryMatches::default());
        }
        let prefix = to_term(&query);
        let scans =
            (0..env.ctx.config.slots).map(SlotId).map(|slot| (slot, ScanDirectory { slot, prefix: prefix.clone() }));
        env.call_at_leaders(scans.collect(), move |env, pages: Vec<TermPage>| Search::new(query, pages).check_next(env))
    }
}

/// A search that has read the index.
#[derive(Clone, Debug)]
struct Search {
    /// The normalized query.
    query: Text,
    /// The users whose profiles are not read yet, in the order of the result.
    candidates: Vec<Text>,
    result: DirectoryMatches,
}

impl Search {
    fn new(query: Text, pages: Vec<TermPage>) -> Self {
        let has_more_terms = pages.iter().any(|page| page.more);
        let mut terms = Vec::from_iter(pages.into_iter().flat_map(|page| page.terms));
        terms.sort_unstable();
        let mut seen = BTreeSet::new();
        let mut uids = terms.into_iter().map(|(_, uid)| uid).filter(|uid| seen.insert(uid.clone()));
        let candidates = uids.by_ref().take(SearchDirectory::CANDIDATES_MAX).collect();
        let more = has_more_terms || uids.next().is_some();
        Self { query, candidates, result: DirectoryMatches { users: Vec::new(), more } }
    }

    /// Reads the profiles of the next candidates, or responds if no more are needed.
    fn check_next(mut self, env: &mut CallEnv<'_>) -> StepResult {
        let found = self.result.users.len();
        if found >= SearchDirectory::USERS_MAX || self.candidates.is_empty() {
            self.result.more |= found > SearchDirectory::USERS_MAX || !self.candidates.is_empty();
            self.result.users.truncate(SearchDirectory::USERS_MAX);
            return respond(self.result);
        }
        let uids = Vec::from_iter(self.candidates.drain(..self.candidates.len().min(SearchDirectory::USERS_MAX)));
        let mut by_slot: BTreeMap<SlotId, Vec<Text>> = BTreeMap::new();
        for uid in &uids {
            by_slot.entry(env.slot_of(uid)).or_default().push(uid.clone());
        }
        let reads = by_slot.into_iter().map(|(slot, uids)| (slot, ReadCandidates { slot, uids }));
        env.call_at_leaders(reads.collect(), move |env, pages: Vec<Vec<(Text, Profile)>>| {
            let mut profiles = BTreeMap::from_iter(pages.into_iter().flatten());
            // A term is only the start of a long query, and the name may have changed since the scan.
            let users = uids.iter().filter_map(|uid| profiles.remove_entry(uid));
            self.result.users.extend(users.filter(|(_, profile)| matches(&profile.name, &self.query)));
            self.check_next(env)
        })
    }
}

impl Execute for ScanDirectory {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let slot = env.led_slot(self.slot)?;
        let range = keys::prefix_range(keys::directory_term(slot, self.prefix.as_bytes()));
        env.load(Scan::new(range, Self::TERMS_MAX))
            .while_leading(slot)
            .then(|_, page| respond(TermPage { terms: page.keys(parse_term_key)?, more: page.next.is_some() }))
    }
}

impl Execute for ReadCandidates {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let slot = env.led_slot(self.slot)?;
        if self.uids.is_empty() {
            return respond(Vec::<(Text, Profile)>::new());
        }
        let rows = |uid: &Text| (table::user_profile::get(slot, uid), table::record::get(slot, &person_key(uid)));
        env.load(Vec::from_iter(self.uids.iter().map(rows))).while_leading(slot).then(move |_, rows| {
            let users = self.uids.into_iter().zip(rows).filter_map(|(uid, (profile, record))| {
                let is_banned = record.is_some_and(|record| record.flags.ban);
                Some((uid, profile.filter(|_| !is_banned)?))
            });
            respond(Vec::from_iter(users))
        })
    }
}
