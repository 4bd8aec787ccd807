//! One step for all people or all channels, several at once; and in which order things are done for one of them.

use super::model::Channel;
use super::progress::Progress;
use super::records::{ALLOWED, DENIED, MEMBERS};
use super::remote::{Error, Remote, Result};
use super::source::Source;
use super::state::{Due, State, Step};
use super::{Args, limits};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, OnceLock};
use wukong_api::ids::kind;

/// Works on one person or channel at a time, with connections of its own.
pub struct Worker<'a> {
    pub source: Source,
    pub target: Remote,
    pub state: &'a State,
    pub progress: &'a Progress,
    /// Of the one at hand.
    problems: Vec<String>,
}

/// What the workers of a step share.
#[derive(Default)]
struct Shared {
    cursor: Mutex<i64>,
    refusals: AtomicUsize,
    fatal: OnceLock<Error>,
}

/// Does a step for all for which it is due.
pub fn run(args: &Args, state: &State, due: Due, progress: &Progress) -> Result<()> {
    let shared = Shared::default();
    let work = || {
        let (source, target) = args.servers(args.patience);
        if let Err(error) = (Worker { source, target, state, progress, problems: Vec::new() }).work(due, &shared) {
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
    pub fn problem(&mut self, text: String) {
        match self.problems.len() {
            ..limits::PROBLEMS_MAX => self.problems.push(text),
            limits::PROBLEMS_MAX => self.problems.push("there are more problems than are named".to_owned()),
            _ => {}
        }
    }

    fn work(&mut self, due: Due, shared: &Shared) -> Result<()> {
        while shared.fatal.get().is_none()
            && let Some(subject) = self.state.next(due, &shared.cursor)?
        {
            let next = match due.step {
                Step::Explore => self.explore(&subject).map(|()| Step::Copy),
                Step::Copy if due.people => self.copy_person(&subject).map(|()| Step::Check),
                Step::Copy => self.copy_channel(&subject).map(|()| Step::Check),
                _ => self.check(&subject).map(|()| Step::Done),
            };
            match &next {
                Ok(_) => shared.refusals.store(0, Ordering::Relaxed),
                Err(Error::Fatal(_)) => return next.map(drop),
                Err(Error::Refused(_)) if shared.refusals.fetch_add(1, Ordering::Relaxed) >= limits::REFUSALS_MAX => {
                    return next.map(drop);
                }
                Err(why) => self.problems.push(format!("given up: {why}")),
            }
            self.state.advance(&subject, next.unwrap_or(Step::Failed), &std::mem::take(&mut self.problems))?;
            self.progress.add(1);
        }
        Ok(())
    }

    /// The listings lack people without a token, and groups that were made by adding members. Each leads to the other.
    fn explore(&self, subject: &Channel) -> Result<()> {
        if !subject.is_valid() {
            return Err(Error::Unfit(
                "its name is too long for this server, reserved, or has @, # or & in it".to_owned(),
            ));
        }
        if subject.is_person() {
            return self.state.add(self.source.positions(&subject.id)?.into_keys().map(|channel| (channel, 0)));
        }
        let (key, members) = (subject.key(), self.old_list(subject, &MEMBERS)?);
        let uids = members.iter().map(String::as_str).chain(kind::participants(&key, false)).chain(kind::visitor(&key));
        self.state.add_people(uids)
    }

    /// What forbids comes before what permits, so nobody gains a right by a run that ends halfway.
    fn copy_channel(&mut self, channel: &Channel) -> Result<()> {
        let (listed, last) = (self.state.last_seq(channel)?, self.copy_messages(channel)?);
        if last < listed {
            self.problem(format!("the old server lists {listed} messages, and gives none behind {last}"));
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
    fn copy_person(&mut self, person: &Channel) -> Result<()> {
        let banned = self.copy_flags(person)?;
        self.copy_list(person, &DENIED)?;
        self.copy_list(person, &ALLOWED)?;
        self.copy_tokens(&person.id, banned)?;
        self.copy_positions(&person.id)
    }

    fn check(&mut self, subject: &Channel) -> Result<()> {
        self.check_record(subject)?;
        if subject.is_person() { self.check_positions(&subject.id) } else { self.check_messages(subject) }
    }
}
