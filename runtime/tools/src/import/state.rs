//! The state file: who and what there is, and which steps are done for each. It only saves work. Every step can be repeated, and how far
//! the messages of a channel have come is asked of the new server.

use super::model::Channel;
use super::server_api::{Error, Result};
use rusqlite::{Connection, OptionalExtension, params};
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The lock keeps a second import out, and ends with the process.
const SCHEMA: &str = "
    PRAGMA locking_mode = EXCLUSIVE; PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL;
    BEGIN EXCLUSIVE;
    CREATE TABLE IF NOT EXISTS listed (servers TEXT);
    CREATE TABLE IF NOT EXISTS subjects (id TEXT, kind INT, person INT, step INT, messages INT, UNIQUE (id, kind));
    CREATE INDEX IF NOT EXISTS due ON subjects (step, person);
    CREATE TABLE IF NOT EXISTS members (id TEXT, kind INT, uid TEXT, PRIMARY KEY (id, kind, uid)) WITHOUT ROWID;
    CREATE TABLE IF NOT EXISTS problems (text TEXT PRIMARY KEY) WITHOUT ROWID;
    COMMIT;";

/// What is to be done next for a person or a channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    Discover,
    Copy,
    Check,
    Done,
    /// Nothing more, in this run.
    Failed,
}

/// The people, or the channels, for which a step is due.
#[derive(Clone, Copy, Debug)]
pub struct WorkFilter {
    pub stage: Stage,
    pub users: bool,
}

impl From<rusqlite::Error> for Error {
    fn from(error: rusqlite::Error) -> Self {
        Self::Fatal(format!("the state file (--state) cannot be used, or another import has it open: {error}"))
    }
}

/// See the module.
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

    /// The servers of a run that has read the listings and has not ended.
    pub fn listed_servers(&self) -> Result<Option<String>> {
        Ok(self.db().query_row("SELECT servers FROM listed", [], |row| row.get(0)).optional()?)
    }

    pub fn set_listed_servers(&self, servers: &str) -> Result<()> {
        self.write(|db| db.execute("INSERT INTO listed VALUES (?)", [servers]).map(drop))
    }

    /// The next run begins anew.
    pub fn clear(&self) -> Result<()> {
        let sql = "DELETE FROM listed; DELETE FROM subjects; DELETE FROM members; DELETE FROM problems";
        self.write(|db| db.execute_batch(sql))
    }

    /// These exist, with at least so many messages.
    pub fn add_subjects(&self, subjects: impl IntoIterator<Item = (Channel, u64)>) -> Result<()> {
        self.write(|db| {
            let mut insert = db.prepare(
                "INSERT INTO subjects VALUES (?1, ?2, ?3, 0, ?4) ON CONFLICT DO UPDATE SET messages = ?4 WHERE messages < ?4",
            )?;
            let mut subjects = subjects.into_iter().filter(|(subject, _)| subject.should_import());
            subjects.try_for_each(|(s, messages)| insert.execute(params![s.id, s.kind, s.is_user(), messages]).map(drop))
        })
    }

    /// These people exist. A uid with `@` would pass for the chat of two others.
    pub fn add_users<'a>(&self, uids: impl Iterator<Item = &'a str>) -> Result<()> {
        let (users, invalid): (Vec<_>, Vec<_>) = uids.map(Channel::user).partition(Channel::is_user);
        for Channel { id, .. } in invalid {
            self.add_problem(&format!("person {id:?}: given up: a uid must not have @ in it"))?;
        }
        self.add_subjects(users.into_iter().map(|user| (user, 0)))
    }

    /// A problem that belongs to no step.
    pub fn add_problem(&self, problem: &str) -> Result<()> {
        self.write(|db| db.execute("INSERT OR IGNORE INTO problems VALUES (?)", [problem]).map(drop))
    }

    /// The last seq of a channel: by the listings, until it is copied.
    pub fn last_seq(&self, channel: &Channel) -> Result<u64> {
        let sql = "SELECT messages FROM subjects WHERE id = ? AND kind = ?";
        Ok(self.db().query_row(sql, params![channel.id, channel.kind], |row| row.get(0))?)
    }

    /// How many they are, and their messages.
    pub fn count(&self, filter: WorkFilter) -> Result<(u64, u64)> {
        let sql = "SELECT count(*), ifnull(sum(messages), 0) FROM subjects WHERE step = ? AND person = ?";
        Ok(self.db().query_row(sql, params![filter.stage as u8, filter.users], |row| row.try_into())?)
    }

    /// The first of them behind the cursor, which moves there.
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

    /// A step has ended.
    pub fn advance(&self, subject: &Channel, to: Stage, problems: &[String]) -> Result<()> {
        self.write(|db| {
            let sql = "UPDATE subjects SET step = ? WHERE id = ? AND kind = ?";
            db.execute(sql, params![to as u8, subject.id, subject.kind])?;
            let sql = "INSERT OR IGNORE INTO problems VALUES (?)";
            problems.iter().try_for_each(|problem| db.execute(sql, [format!("{subject}: {problem}")]).map(drop))
        })
    }

    /// A channel is copied up to the seq `last`, and these are its members who are not denied.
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

    /// Of a channel that is copied: its last seq, and whether this is one of those members.
    pub fn copied_channel(&self, channel: &Channel, uid: &str) -> Result<Option<(u64, bool)>> {
        let sql = "SELECT messages, EXISTS (SELECT 1 FROM members WHERE id = ?1 AND kind = ?2 AND uid = ?3)
                   FROM subjects WHERE id = ?1 AND kind = ?2 AND NOT person AND step IN (?4, ?5)";
        let values = params![channel.id, channel.kind, uid, Stage::Check as u8, Stage::Done as u8];
        Ok(self.db().query_row(sql, values, |row| row.try_into()).optional()?)
    }

    /// Hands over each problem, and returns how many there are.
    pub fn for_each_problem(&self, mut visit: impl FnMut(String)) -> Result<u64> {
        let (db, mut count) = (self.db(), 0);
        for text in db.prepare("SELECT text FROM problems")?.query_map([], |row| row.get(0))? {
            visit(text?);
            count += 1;
        }
        Ok(count)
    }
}
