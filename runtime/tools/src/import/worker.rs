//! Runs one import stage for all users or all channels on several threads, and defines the order of operations for each
//! subject. A subject is a user or a channel.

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

/// Processes one user or channel at a time, using its own connections to both servers.
pub struct Worker<'a> {
    pub source: Source,
    pub target: ServerApi,
    pub state: &'a State,
    pub progress: &'a Progress,
    /// The problems found for the current subject, such as differences between the servers.
    problems: Vec<String>,
}

/// The state that all workers of a stage share.
#[derive(Default)]
struct SharedState {
    /// The row ID, in the state file, of the last subject that a worker took.
    cursor: Mutex<i64>,
    /// The number of subjects that failed with `Error::Refused` since the last success.
    consecutive_refusals: AtomicUsize,
    /// The first error that stops the import.
    fatal: OnceLock<Error>,
}

/// Runs `filter.stage` for all users or channels that match `filter`, on `--jobs` threads.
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
                shared
                    .fatal
                    .get_or_init(|| Error::Fatal(format!("failed to start a worker thread: {e}; reduce --jobs")));
            }
        }
    });
    shared.fatal.into_inner().map_or(Ok(()), Err)
}

impl Worker<'_> {
    /// Records a problem of the current user or channel for the final report.
    pub fn add_problem(&mut self, text: String) {
        match self.problems.len() {
            ..limits::PROBLEMS_MAX => self.problems.push(text),
            limits::PROBLEMS_MAX => self.problems.push("more problems were found but are not listed".to_owned()),
            // Further problems are dropped. The last entry already says that the list is incomplete.
            _ => {}
        }
    }

    /// Runs the stage for one subject after another, until none is left or any worker has a fatal error. A subject that
    /// fails is skipped and reported as a problem.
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
                Err(error) => self.problems.push(format!("skipped: {error}")),
            }
            self.state.advance(&subject, next.unwrap_or(Stage::Failed), &std::mem::take(&mut self.problems))?;
            self.progress.add(1);
        }
        Ok(())
    }

    /// Adds further subjects to the state file: the channels of `subject` if it is a user, or its users if it is a
    /// channel.
    ///
    /// The source server's listings (its paginated lists of users and channels) omit users without a token, and groups
    /// that were created only by adding members. This step finds such users through their channels, and such groups
    /// through their users' conversations.
    fn discover(&self, subject: &Channel) -> Result<()> {
        if !subject.is_valid() {
            return Err(Error::Unimportable(
                "the ID is too long for the target server, is reserved, or contains @, # or &".to_owned(),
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

    /// Copies a channel's messages, flags and lists.
    ///
    /// Flags and the deny list are copied before the allow list and the members, so that an interrupted run never gives
    /// a user additional rights.
    fn copy_channel(&mut self, channel: &Channel) -> Result<()> {
        let (listed, last) = (self.state.last_seq(channel)?, self.copy_messages(channel)?);
        if last < listed {
            self.add_problem(format!(
                "the source server lists the last seq as {listed}, but returns no messages after seq {last}"
            ));
        }
        self.copy_flags(channel)?;
        let denied = self.copy_list(channel, &DENIED)?;
        self.copy_list(channel, &ALLOWED)?;
        let members = self.copy_list(channel, &MEMBERS)?;
        // Adding a member creates a conversation for that member, but denied members must not have one. Adding them to
        // the deny list again removes their conversations (http-api 6.7).
        self.change_list(channel, &DENIED, "add", members.intersection(&denied))?;
        self.state.set_copied(channel, last, members.difference(&denied))
    }

    /// Copies a user's flags, lists, tokens and read positions. As in `copy_channel`, the flags and the deny list are
    /// copied first.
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
