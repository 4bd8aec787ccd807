//! One step for all people or all channels, several at once; and in which order things are done for one of them.

use super::model::Channel;
use super::progress::Progress;
use super::records::{ALLOWED, DENIED, MEMBERS};
use super::server_api::{Error, Result, ServerApi};
use super::source::Source;
use super::state::{Stage, State, WorkFilter};
use super::{Args, limits};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, OnceLock};
use wukong_api::ids::kind;

/// Works on one person or channel at a time, with connections of its own.
pub struct Worker<'a> {
    pub source: Source,
    pub target: ServerApi,
    pub state: &'a State,
    pub progress: &'a Progress,
    /// Of the one at hand.
    problems: Vec<String>,
}

/// What the workers of a step share.
#[derive(Default)]
struct SharedState {
    cursor: Mutex<i64>,
    consecutive_refusals: AtomicUsize,
    fatal: OnceLock<Error>,
}

/// Does a step for all for which it is due.
pub fn run(args: &Args, state: &State, filter: WorkFilter, progress: &Progress) -> Result<()> {
    let shared = SharedState::default();
    let work = || {
        let (source, target) = args.servers(args.retry_timeout);
        if let Err(error) = (Worker { source, target, state, progress, problems: Vec::new() }).work(filter, &shared) {
            shared.fatal.get_or_init(|| error);
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..args.jobs {
            if let Err(e) = std::thread::Builder::new().spawn_scoped(scope, work) {
                shared.fatal.get_or_init(|| Error::Fatal(format!("no more threads ({e}): choose fewer --jobs")));
            }
        }
    });
    shared.fatal.into_inner().map_or(Ok(()), Err)
}

impl Worker<'_> {
    /// Notes something for the report at the end.
    pub fn add_problem(&mut self, text: String) {
        match self.problems.len() {
            ..limits::PROBLEMS_MAX => self.problems.push(text),
            limits::PROBLEMS_MAX => self.problems.push("there are more problems than are named".to_owned()),
            _ => {}
        }
    }

    fn work(&mut self, filter: WorkFilter, shared: &SharedState) -> Result<()> {
        while shared.fatal.get().is_none()
            && let Some(subject) = self.state.next_subject(filter, &shared.cursor)?
        {
            let next = match filter.stage {
                Stage::Discover => self.discover(&subject).map(|()| Stage::Copy),
                Stage::Copy if filter.users => self.copy_user(&subject).map(|()| Stage::Check),
                Stage::Copy => self.copy_channel(&subject).map(|()| Stage::Check),
                _ => self.check(&subject).map(|()| Stage::Done),
            };
            match &next {
                Ok(_) => shared.consecutive_refusals.store(0, Ordering::Relaxed),
                Err(Error::Fatal(_)) => return next.map(drop),
                Err(Error::Refused(_))
                    if shared.consecutive_refusals.fetch_add(1, Ordering::Relaxed)
                        >= limits::CONSECUTIVE_REFUSALS_MAX =>
                {
                    return next.map(drop);
                }
                Err(error) => self.problems.push(format!("given up: {error}")),
            }
            self.state.advance(&subject, next.unwrap_or(Stage::Failed), &std::mem::take(&mut self.problems))?;
            self.progress.add(1);
        }
        Ok(())
    }

    /// The listings lack people without a token, and groups that were made by adding members. Each leads to the other.
    fn discover(&self, subject: &Channel) -> Result<()> {
        if !subject.is_valid() {
            return Err(Error::Unimportable(
                "its name is too long for this server, reserved, or has @, # or & in it".to_owned(),
            ));
        }
        if subject.is_user() {
            return self
                .state
                .add_subjects(self.source.positions(&subject.id)?.into_keys().map(|channel| (channel, 0)));
        }
        let (key, members) = (subject.key(), self.source_list(subject, &MEMBERS)?);
        let uids = members.iter().map(String::as_str).chain(kind::participants(&key, false)).chain(kind::visitor(&key));
        self.state.add_users(uids)
    }

    /// What forbids comes before what permits, so nobody gains a right by a run that ends halfway.
    fn copy_channel(&mut self, channel: &Channel) -> Result<()> {
        let (listed, last) = (self.state.last_seq(channel)?, self.copy_messages(channel)?);
        if last < listed {
            self.add_problem(format!("the old server lists {listed} messages, and gives none behind {last}"));
        }
        self.copy_flags(channel)?;
        let denied = self.copy_list(channel, &DENIED)?;
        self.copy_list(channel, &ALLOWED)?;
        let members = self.copy_list(channel, &MEMBERS)?;
        // Being added gave them the conversation, which the deny list ends (http-api 6.7).
        self.change_list(channel, &DENIED, "add", members.intersection(&denied))?;
        self.state.set_copied(channel, last, members.difference(&denied))
    }

    /// In the same order.
    fn copy_user(&mut self, user: &Channel) -> Result<()> {
        let banned = self.copy_flags(user)?;
        self.copy_list(user, &DENIED)?;
        self.copy_list(user, &ALLOWED)?;
        self.copy_tokens(&user.id, banned)?;
        self.copy_positions(&user.id)
    }

    fn check(&mut self, subject: &Channel) -> Result<()> {
        self.check_record(subject)?;
        if subject.is_user() { self.check_positions(&subject.id) } else { self.check_messages(subject) }
    }
}
