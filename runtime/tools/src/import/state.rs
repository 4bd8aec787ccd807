//! The import's state file: an SQLite database of all users and channels ("subjects") and the next stage for each. It
//! also holds the problems found so far, which are differences between the servers or data that cannot be imported.
//!
//! The only purpose of the file is to avoid repeating work, so losing it is harmless. Every stage is idempotent, and
//! the import asks the target server how many messages of a channel are already copied.

use super::model::Channel;
use super::server_api::{Error, Result};
use rusqlite::{Connection, OptionalExtension, params};
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// SQL that takes an exclusive lock on the database and creates the tables. The lock prevents a second import from
/// using the file until this process exits.
///
/// In `subjects`, `person` is 1 for a user and 0 for a channel, `step` is the next `Stage`, and `messages` is the
/// channel's last known seq.
const SCHEMA: &str = "
    PRAGMA locking_mode = EXCLUSIVE; PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL;
    BEGIN EXCLUSIVE;
    CREATE TABLE IF NOT EXISTS listed (servers TEXT);
    CREATE TABLE IF NOT EXISTS subjects (id TEXT, kind INT, person INT, step INT, messages INT, UNIQUE (id, kind));
    CREATE INDEX IF NOT EXISTS due ON subjects (step, person);
    CREATE TABLE IF NOT EXISTS members (id TEXT, kind INT, uid TEXT, PRIMARY KEY (id, kind, uid)) WITHOUT ROWID;
    CREATE TABLE IF NOT EXISTS problems (text TEXT PRIMARY KEY) WITHOUT ROWID;
    COMMIT;";

/// The next stage for a user or channel. The state file stores the discriminant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    Discover,
    Copy,
    Check,
    Done,
    /// A stage failed. The user or channel is skipped for the rest of this run.
    Failed,
}

/// Selects the users or the channels whose next stage is `stage`.
#[derive(Clone, Copy, Debug)]
pub struct WorkFilter {
    pub stage: Stage,
    /// `true` selects users, and `false` selects channels.
    pub users: bool,
}

impl From<rusqlite::Error> for Error {
    fn from(error: rusqlite::Error) -> Self {
        Self::Fatal(format!(
            "failed to access the state file (--state); check whether another import has it open: {error}"
        ))
    }
}

/// The open state file, shared by all workers.
pub struct State(Mutex<Connection>);

impl State {
    pub fn open(path: &Path) -> Result<Self> {
        let db = Connection::open(path)?;
        db.busy_timeout(Duration::ZERO)?;
        db.execute_batch(SCHEMA)?;
        Ok(Self(Mutex::new(db)))
    }

    fn db(&self) -> MutexGuard<'_, Connection> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self, changes: impl FnOnce(&Connection) -> rusqlite::Result<()>) -> Result<()> {
        let mut db = self.db();
        let transaction = db.transaction()?;
        changes(&transaction)?;
        Ok(transaction.commit()?)
    }

    /// Returns the `--from` and `--to` arguments of an unfinished run that has read all of the source server's listings
    /// of users and channels. Returns `None` if there is no such run.
    pub fn listed_servers(&self) -> Result<Option<String>> {
        Ok(self.db().query_row("SELECT servers FROM listed", [], |row| row.get(0)).optional()?)
    }

    /// Records that the listings have been read completely. `servers` holds the `--from` and `--to` arguments.
    pub fn set_listed_servers(&self, servers: &str) -> Result<()> {
        self.write(|db| db.execute("INSERT INTO listed VALUES (?)", [servers]).map(drop))
    }

    /// Deletes all state, so that the next run starts from the beginning.
    pub fn clear(&self) -> Result<()> {
        let sql = "DELETE FROM listed; DELETE FROM subjects; DELETE FROM members; DELETE FROM problems";
        self.write(|db| db.execute_batch(sql))
    }

    /// Records users or channels, each with a lower bound on its number of messages. Skips those that should not be
    /// imported.
    pub fn add_subjects(&self, subjects: impl IntoIterator<Item = (Channel, u64)>) -> Result<()> {
        self.write(|db| {
            let mut insert = db.prepare(
                "INSERT INTO subjects VALUES (?1, ?2, ?3, 0, ?4) ON CONFLICT DO UPDATE SET messages = ?4 WHERE \
                 messages < ?4",
            )?;
            let mut subjects = subjects.into_iter().filter(|(subject, _)| subject.should_import());
            subjects
                .try_for_each(|(s, messages)| insert.execute(params![s.id, s.kind, s.is_user(), messages]).map(drop))
        })
    }

    /// Records users. A uid that contains `@` is skipped and reported as a problem, because it would be mistaken for
    /// the ID of a person channel (`uid1@uid2`).
    pub fn add_users<'a>(&self, uids: impl Iterator<Item = &'a str>) -> Result<()> {
        let (users, invalid): (Vec<_>, Vec<_>) = uids.map(Channel::user).partition(Channel::is_user);
        for Channel { id, .. } in invalid {
            self.add_problem(&format!("user {id:?}: skipped: a uid must not contain @"))?;
        }
        self.add_subjects(users.into_iter().map(|user| (user, 0)))
    }

    /// Records a problem for the final report. Problems that a worker finds for a subject are recorded by
    /// [`Self::advance`] instead.
    pub fn add_problem(&self, problem: &str) -> Result<()> {
        self.write(|db| db.execute("INSERT OR IGNORE INTO problems VALUES (?)", [problem]).map(drop))
    }

    /// Returns the last seq of a channel. Until the channel is copied, this is the value from the source's listings, or
    /// 0 if the channel was not listed.
    pub fn last_seq(&self, channel: &Channel) -> Result<u64> {
        let sql = "SELECT messages FROM subjects WHERE id = ? AND kind = ?";
        Ok(self.db().query_row(sql, params![channel.id, channel.kind], |row| row.get(0))?)
    }

    /// Returns the number of subjects that match `filter`, and their total number of messages.
    pub fn count(&self, filter: WorkFilter) -> Result<(u64, u64)> {
        let sql = "SELECT count(*), ifnull(sum(messages), 0) FROM subjects WHERE step = ? AND person = ?";
        Ok(self.db().query_row(sql, params![filter.stage as u8, filter.users], |row| row.try_into())?)
    }

    /// Returns the first subject after `cursor` that matches `filter`, and moves the cursor to it.
    pub fn next_subject(&self, filter: WorkFilter, cursor: &Mutex<i64>) -> Result<Option<Channel>> {
        let mut cursor = cursor.lock().unwrap_or_else(PoisonError::into_inner);
        let sql =
            "SELECT rowid, id, kind FROM subjects WHERE step = ? AND person = ? AND rowid > ? ORDER BY rowid LIMIT 1";
        let row = self.db().query_row(sql, params![filter.stage as u8, filter.users, *cursor], |row| row.try_into());
        Ok(row.optional()?.map(|(rowid, id, kind)| {
            *cursor = rowid;
            Channel { id, kind }
        }))
    }

    /// Moves a subject to the stage `to`, and records the problems of the stage that has ended.
    pub fn advance(&self, subject: &Channel, to: Stage, problems: &[String]) -> Result<()> {
        self.write(|db| {
            let sql = "UPDATE subjects SET step = ? WHERE id = ? AND kind = ?";
            db.execute(sql, params![to as u8, subject.id, subject.kind])?;
            let sql = "INSERT OR IGNORE INTO problems VALUES (?)";
            problems.iter().try_for_each(|problem| db.execute(sql, [format!("{subject}: {problem}")]).map(drop))
        })
    }

    /// Records that a channel is copied up to seq `last`. `members` are the channel's members, excluding those on its
    /// deny list.
    pub fn set_copied<'a>(
        &self,
        channel: &Channel,
        last: u64,
        mut members: impl Iterator<Item = &'a String>,
    ) -> Result<()> {
        let Channel { id, kind } = channel;
        self.write(|db| {
            db.execute("UPDATE subjects SET messages = ? WHERE id = ? AND kind = ?", params![last, id, kind])?;
            db.execute("DELETE FROM members WHERE id = ? AND kind = ?", params![id, kind])?;
            let mut insert = db.prepare("INSERT INTO members VALUES (?, ?, ?)")?;
            members.try_for_each(|uid| insert.execute(params![id, kind, uid]).map(drop))
        })
    }

    /// Returns the last seq of a copied channel, and whether `uid` is one of the members recorded by
    /// [`Self::set_copied`]. Returns `None` if the channel is not copied.
    pub fn copied_channel(&self, channel: &Channel, uid: &str) -> Result<Option<(u64, bool)>> {
        let sql = "SELECT messages, EXISTS (SELECT 1 FROM members WHERE id = ?1 AND kind = ?2 AND uid = ?3)
                   FROM subjects WHERE id = ?1 AND kind = ?2 AND NOT person AND step IN (?4, ?5)";
        let values = params![channel.id, channel.kind, uid, Stage::Check as u8, Stage::Done as u8];
        Ok(self.db().query_row(sql, values, |row| row.try_into()).optional()?)
    }

    /// Calls `visit` for each recorded problem and returns the number of problems.
    pub fn for_each_problem(&self, mut visit: impl FnMut(String)) -> Result<u64> {
        let (db, mut count) = (self.db(), 0);
        for text in db.prepare("SELECT text FROM problems")?.query_map([], |row| row.get(0))? {
            visit(text?);
            count += 1;
        }
        Ok(count)
    }
}
