//! Runs one import stage for all users or all channels on several threads, and defines the order of operations for each
//! subject. A subject is a user or a channel.

use super::model::Channel;
use super::progress::Progress;
use super::records::{ALLOWED, DENIED, MEMBERS};
use super::server_api::{Error, Result, ServerApi};
use super::source::Source;
use super::state::{Part, Stage, State, WorkFilter};
use super::{Args, limits};
use serde::Serialize;
use sha2::{Digest, Sha256};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};
use wukong_api::ids::kind;

/// Processes one user or channel at a time, using its own connections to both servers.
pub struct Worker<'a> {
    pub source: Source,
    pub target: ServerApi,
    pub state: &'a State,
    pub progress: &'a Progress,
    /// The problems found for the current subject, such as differences between the servers.
    problems: Vec<String>,
    /// The number of problems that this worker has found, including those that are not listed.
    pub problem_count: u64,
    /// The time that this worker has spent on data that had changed since the previous pass.
    pub time_on_changes: Duration,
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
    /// The total time that the workers spent on unchanged data.
    time_on_unchanged: Mutex<Duration>,
}

/// Runs `filter.stage` for all users or channels that match `filter`, on `--jobs` threads. Returns an estimate of how
/// long the stage takes if nothing has changed.
pub fn run(args: &Args, state: &State, filter: WorkFilter, progress: &Progress) -> Result<Duration> {
    let shared = SharedState::default();
    let work = || {
        let (source, target) = args.servers(args.retry_timeout);
        let start = Instant::now();
        let mut worker = Worker {
            source,
            target,
            state,
            progress,
            problems: Vec::new(),
            problem_count: 0,
            time_on_changes: Duration::ZERO,
        };
        if let Err(error) = worker.work(filter, &shared) {
            shared.fatal.get_or_init(|| error);
        }
        *shared.time_on_unchanged.lock().unwrap_or_else(PoisonError::into_inner) +=
            start.elapsed().saturating_sub(worker.time_on_changes);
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
    let time = shared.time_on_unchanged.into_inner().unwrap_or_else(PoisonError::into_inner) / args.jobs.into();
    shared.fatal.into_inner().map_or(Ok(time), Err)
}

/// Returns a 63-bit hash of `data`, which fits an SQLite integer.
pub fn fingerprint(data: &impl Serialize) -> u64 {
    let digest = Sha256::digest(serde_json::to_vec(data).unwrap_or_default());
    digest.iter().take(8).fold(0, |hash, byte| hash << 8 | u64::from(*byte)) >> 1
}

impl Worker<'_> {
    /// Records a problem of the current user or channel for the final report.
    pub fn add_problem(&mut self, text: String) {
        self.problem_count += 1;
        match self.problems.len() {
            ..limits::PROBLEMS_MAX => self.problems.push(text),
            limits::PROBLEMS_MAX => self.problems.push("more problems were found but are not listed".to_owned()),
            // Further problems are dropped. The last entry already says that the list is incomplete.
            _ => {}
        }
    }

    /// Returns the value of `result`. If the data cannot be imported, reports it with the text `consequence` and
    /// returns `None`, so that the caller can continue with the rest of the subject.
    pub fn or_report<T>(&mut self, consequence: &str, result: Result<T>) -> Result<Option<T>> {
        match result {
            Err(Error::Unimportable(reason)) => {
                self.add_problem(format!("{consequence}: {reason}"));
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    /// Calls `copy`, unless an earlier pass has verified the part with the same source `data`. `copy` must write and
    /// verify the part. If it reports a problem, every later pass calls it again, and so repeats the report.
    pub fn copy_if_changed(
        &mut self,
        subject: &Channel,
        part: Part<'_>,
        data: &impl Serialize,
        copy: impl FnOnce(&mut Self) -> Result<()>,
    ) -> Result<()> {
        let hash = fingerprint(data);
        let problem_count = self.problem_count;
        let start = Instant::now();
        match self.state.verified(subject, part)? {
            Some(verified) if verified == hash => return Ok(()),
            // If this pass is interrupted and the source changes back, the next pass must not skip the part.
            Some(_) => self.state.invalidate([subject.clone()], part)?,
            None => {}
        }
        copy(self)?;
        self.time_on_changes += start.elapsed();
        if self.problem_count == problem_count { self.state.set_verified(subject, part, hash) } else { Ok(()) }
    }

    /// Runs the stage for one subject after another, until none is left or any worker has a fatal error. A subject that
    /// fails is reported as a problem.
    fn work(&mut self, filter: WorkFilter, shared: &SharedState) -> Result<()> {
        while shared.fatal.get().is_none()
            && let Some(subject) = self.state.next_subject(filter, &shared.cursor)?
        {
            let next = match filter.stage {
                Stage::Discover => self.discover(&subject).map(|()| Stage::Copy),
                _ if filter.users => self.copy_user(&subject).map(|()| Stage::Done),
                _ => self.copy_channel(&subject).map(|()| Stage::Done),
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
    fn discover(&mut self, subject: &Channel) -> Result<()> {
        if !subject.is_valid() {
            return Err(Error::Unimportable(
                "the ID is too long for the target server, is reserved, or contains @, # or &".to_owned(),
            ));
        }
        if subject.is_user() {
            let channels = self.source_positions(&subject.id)?.into_keys();
            return self.state.add_subjects(channels.map(|channel| (channel, 0)));
        }
        let key = subject.key();
        let members = self.source_list(subject, &MEMBERS)?.unwrap_or_default();
        let uids = members.iter().map(String::as_str).chain(kind::participants(&key));
        self.state.add_users(uids)
    }

    /// Copies a channel's messages, flags and lists.
    ///
    /// Flags and the deny list are copied before the allow list and the members, so that an interrupted pass never
    /// gives a user additional rights.
    fn copy_channel(&mut self, channel: &Channel) -> Result<()> {
        let copied = self.copy_messages(channel);
        let last = self.or_report("messages and read positions are missing", copied)?.unwrap_or(0);
        self.copy_flags(channel)?;
        self.copy_list(channel, &DENIED)?;
        self.copy_list(channel, &ALLOWED)?;
        let members = self.copy_list(channel, &MEMBERS)?;
        self.state.set_copied(channel, last, members.iter())
    }

    /// Copies a user's flags, lists, tokens and read positions. As in `copy_channel`, the flags and the deny list are
    /// copied first.
    fn copy_user(&mut self, user: &Channel) -> Result<()> {
        let banned = self.copy_flags(user)?;
        self.copy_list(user, &DENIED)?;
        self.copy_list(user, &ALLOWED)?;
        let copied = self.copy_tokens(user, banned);
        self.or_report("tokens are missing; set them with POST /user/token", copied)?;
        self.copy_positions(user)
    }
}
