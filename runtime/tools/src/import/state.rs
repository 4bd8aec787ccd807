//! The import's state file, an SQLite database with two kinds of tables.
//!
//! The tables of the current pass list all users and channels ("subjects"), and the problems found so far. The table
//! `verified` outlives the pass. It records which [`Part`]s of each subject are known to be equal on both servers, so
//! that later passes can skip them without a request to the target server.
//!
//! The only purpose of the file is to avoid repeating work, so losing it is harmless. Every write is idempotent.

use super::model::Channel;
use super::server_api::{Error, Result};
use rusqlite::{Connection, OptionalExtension, params};
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// SQL that takes an exclusive lock on the database and starts a new pass. The lock prevents a second import from using
/// the file until this process exits.
///
/// In `subjects`, `is_user` is 0 for a channel, and `stage` is the next `Stage`. `listed_seq` is the channel's last seq
/// in the source's listings, and `copied_seq` is its last seq on the target.
const SCHEMA: &str = "
    PRAGMA locking_mode = EXCLUSIVE; PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL;
    BEGIN EXCLUSIVE;
    CREATE TABLE IF NOT EXISTS servers (description TEXT);
    CREATE TABLE IF NOT EXISTS verified (id TEXT, kind INT, part TEXT, value INT, PRIMARY KEY (id, kind, part))
        WITHOUT ROWID;
    DROP TABLE IF EXISTS subjects; DROP TABLE IF EXISTS members;
    DROP TABLE IF EXISTS problems; DROP TABLE IF EXISTS omissions;
    CREATE TABLE subjects (id TEXT, kind INT, is_user INT, stage INT, listed_seq INT, copied_seq INT,
        UNIQUE (id, kind));
    CREATE INDEX due ON subjects (stage, is_user);
    CREATE TABLE members (id TEXT, kind INT, uid TEXT, PRIMARY KEY (id, kind, uid)) WITHOUT ROWID;
    CREATE TABLE problems (text TEXT PRIMARY KEY) WITHOUT ROWID;
    CREATE TABLE omissions (category TEXT, item TEXT, PRIMARY KEY (category, item)) WITHOUT ROWID;
    COMMIT;";

/// The next stage for a user or channel. The state file stores the discriminant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    Discover,
    Copy,
    Done,
    /// A stage failed. The user or channel is skipped for the rest of this pass.
    Failed,
}

/// Selects the users or the channels whose next stage is `stage`.
#[derive(Clone, Copy, Debug)]
pub struct WorkFilter {
    pub stage: Stage,
    /// `true` selects users, and `false` selects channels.
    pub users: bool,
}

/// A part of a user or channel that is copied and verified on its own. Unless noted otherwise, the state file stores a
/// hash of the part's data.
#[derive(Clone, Copy, Debug)]
pub enum Part<'a> {
    /// The record and its flags.
    Flags,
    /// The member, deny or allow list with this name.
    List(&'static str),
    /// The device tokens of a user.
    Tokens,
    /// A user's read position in this channel.
    Position(&'a Channel),
    /// The seq up to which a user has deleted the conversation in this channel.
    DeletedTo(&'a Channel),
    /// The seq up to which the messages of a channel are verified.
    VerifiedSeq,
    /// The seq up to which a channel has no unfinished stream and no problem. Later passes read only the messages after
    /// this seq from the source.
    StableSeq,
    /// The streamed content of the message with this seq.
    Stream(u64),
}

impl Part<'_> {
    fn key(self) -> String {
        match self {
            Self::Flags => "flags".to_owned(),
            Self::List(name) => name.to_owned(),
            Self::Tokens => "tokens".to_owned(),
            Self::Position(channel) => format!("position {} {}", channel.kind, channel.id),
            Self::DeletedTo(channel) => format!("deleted {} {}", channel.kind, channel.id),
            Self::VerifiedSeq => "verified".to_owned(),
            Self::StableSeq => "stable".to_owned(),
            Self::Stream(seq) => format!("stream {seq}"),
        }
    }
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
    /// Opens the file and starts a new pass.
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

    /// Returns the description of the two servers that the file belongs to, or `None` before the first pass.
    pub fn servers(&self) -> Result<Option<String>> {
        Ok(self.db().query_row("SELECT description FROM servers", [], |row| row.get(0)).optional()?)
    }

    /// Assigns a new file to the two servers that `description` names.
    pub fn set_servers(&self, description: &str) -> Result<()> {
        self.write(|db| db.execute("INSERT INTO servers VALUES (?)", [description]).map(drop))
    }

    /// Returns the value that was stored when a part was last verified, or `None` if the part is not verified.
    pub fn verified(&self, subject: &Channel, part: Part<'_>) -> Result<Option<u64>> {
        let db = self.db();
        let mut select = db.prepare_cached("SELECT value FROM verified WHERE id = ? AND kind = ? AND part = ?")?;
        Ok(select.query_row(params![subject.id, subject.kind, part.key()], |row| row.get(0)).optional()?)
    }

    /// Records that a part is equal on both servers. `value` must be below 2^63.
    pub fn set_verified(&self, subject: &Channel, part: Part<'_>, value: u64) -> Result<()> {
        let values = params![subject.id, subject.kind, part.key(), value];
        self.write(|db| db.prepare_cached("REPLACE INTO verified VALUES (?, ?, ?, ?)")?.execute(values).map(drop))
    }

    /// Marks a part of each subject as not verified. Call this before a write that can change the part on the target.
    pub fn invalidate(&self, subjects: impl IntoIterator<Item = Channel>, part: Part<'_>) -> Result<()> {
        self.write(|db| {
            let mut delete = db.prepare_cached("DELETE FROM verified WHERE id = ? AND kind = ? AND part = ?")?;
            subjects.into_iter().try_for_each(|s| delete.execute(params![s.id, s.kind, part.key()]).map(drop))
        })
    }

    /// Marks all parts as not verified. Deletions of conversations are kept, because the source stops revealing them
    /// after more messages have arrived.
    pub fn invalidate_all(&self) -> Result<()> {
        self.write(|db| db.execute_batch("DELETE FROM verified WHERE part NOT LIKE 'deleted %'"))
    }

    /// Adds the subjects of earlier passes to this pass. Discovery would miss, for example, an unlisted group whose
    /// members were all removed since, and the members would stay on the target.
    pub fn add_verified_subjects(&self) -> Result<()> {
        let sql = "INSERT OR IGNORE INTO subjects
                   SELECT DISTINCT id, kind, kind = 1 AND instr(id, '@') = 0, 0, 0, 0 FROM verified";
        self.write(|db| db.execute_batch(sql))
    }

    /// Records users or channels, each with its last seq in the source's listings, or 0.
    pub fn add_subjects(&self, subjects: impl IntoIterator<Item = (Channel, u64)>) -> Result<()> {
        self.write(|db| {
            let mut insert = db.prepare_cached(
                "INSERT INTO subjects VALUES (?1, ?2, ?3, 0, ?4, 0)
                 ON CONFLICT DO UPDATE SET listed_seq = ?4 WHERE listed_seq < ?4",
            )?;
            subjects.into_iter().try_for_each(|(s, listed_seq)| match s.omission_category() {
                Some(category) => insert_omission(db, category, &s.to_string()),
                None => insert.execute(params![s.id, s.kind, s.is_user(), listed_seq]).map(drop),
            })
        })
    }

    /// Records users. A uid that contains `@` is skipped and reported as a problem, because it would be mistaken for
    /// the ID of a person channel (`uid1@uid2`).
    pub fn add_users<'a>(&self, uids: impl Iterator<Item = &'a str>) -> Result<()> {
        let (users, invalid): (Vec<_>, Vec<_>) = uids.map(Channel::user).partition(Channel::is_user);
        for Channel { id, .. } in invalid {
            self.add_problem(&format!("user {id:?}: skipped: a uid must not contain @"))?;
        }
        self.add_subjects(users.into_iter().filter(Channel::is_chat_user).map(|user| (user, 0)))
    }

    /// Records a problem for the final report. Problems that a worker finds for a subject are recorded by
    /// [`Self::advance`] instead.
    pub fn add_problem(&self, problem: &str) -> Result<()> {
        self.write(|db| db.execute("INSERT OR IGNORE INTO problems VALUES (?)", [problem]).map(drop))
    }

    /// Records an item that the import omits by design. The final report counts the items of each `category`.
    pub fn add_omission(&self, category: &str, item: &str) -> Result<()> {
        self.write(|db| insert_omission(db, category, item))
    }

    /// Returns each category of omitted items, with the number of items and one example.
    pub fn omissions(&self) -> Result<Vec<(String, u64, String)>> {
        let db = self.db();
        let mut select = db.prepare("SELECT category, count(*), min(item) FROM omissions GROUP BY category")?;
        Ok(select.query_map([], |row| row.try_into())?.collect::<rusqlite::Result<_>>()?)
    }

    /// Returns the highest seq of a channel that this pass has seen on the source, or 0 if the channel is unknown.
    pub fn last_seq(&self, channel: &Channel) -> Result<u64> {
        let sql = "SELECT ifnull(max(max(listed_seq, copied_seq)), 0) FROM subjects WHERE id = ? AND kind = ?";
        Ok(self.db().query_row(sql, params![channel.id, channel.kind], |row| row.get(0))?)
    }

    /// Returns the number of subjects that match `filter`, and their total number of messages.
    pub fn count(&self, filter: WorkFilter) -> Result<(u64, u64)> {
        let sql = "SELECT count(*), ifnull(sum(max(listed_seq, copied_seq)), 0) FROM subjects
                   WHERE stage = ? AND is_user = ?";
        Ok(self.db().query_row(sql, params![filter.stage as u8, filter.users], |row| row.try_into())?)
    }

    /// Returns the first subject after `cursor` that matches `filter`, and moves the cursor to it.
    pub fn next_subject(&self, filter: WorkFilter, cursor: &Mutex<i64>) -> Result<Option<Channel>> {
        let mut cursor = cursor.lock().unwrap_or_else(PoisonError::into_inner);
        let sql =
            "SELECT rowid, id, kind FROM subjects WHERE stage = ? AND is_user = ? AND rowid > ? ORDER BY rowid LIMIT 1";
        let row = self.db().query_row(sql, params![filter.stage as u8, filter.users, *cursor], |row| row.try_into());
        Ok(row.optional()?.map(|(rowid, id, kind)| {
            *cursor = rowid;
            Channel { id, kind }
        }))
    }

    /// Moves a subject to the stage `to`, and records the problems of the stage that has ended.
    pub fn advance(&self, subject: &Channel, to: Stage, problems: &[String]) -> Result<()> {
        self.write(|db| {
            let sql = "UPDATE subjects SET stage = ? WHERE id = ? AND kind = ?";
            db.execute(sql, params![to as u8, subject.id, subject.kind])?;
            let sql = "INSERT OR IGNORE INTO problems VALUES (?)";
            problems.iter().try_for_each(|problem| db.execute(sql, [format!("{subject}: {problem}")]).map(drop))
        })
    }

    /// Records that a channel is copied up to seq `last`. `members` are the channel's members.
    pub fn set_copied<'a>(
        &self,
        channel: &Channel,
        last: u64,
        mut members: impl Iterator<Item = &'a String>,
    ) -> Result<()> {
        let Channel { id, kind } = channel;
        self.write(|db| {
            db.execute("UPDATE subjects SET copied_seq = ? WHERE id = ? AND kind = ?", params![last, id, kind])?;
            let mut insert = db.prepare_cached("INSERT INTO members VALUES (?, ?, ?)")?;
            members.try_for_each(|uid| insert.execute(params![id, kind, uid]).map(drop))
        })
    }

    /// Returns the last seq of a copied channel, and whether `uid` is one of the members recorded by
    /// [`Self::set_copied`]. Returns `None` if the channel is not copied.
    pub fn copied_channel(&self, channel: &Channel, uid: &str) -> Result<Option<(u64, bool)>> {
        let sql = "SELECT copied_seq, EXISTS (SELECT 1 FROM members WHERE id = ?1 AND kind = ?2 AND uid = ?3)
                   FROM subjects WHERE id = ?1 AND kind = ?2 AND NOT is_user AND stage = ?4";
        let values = params![channel.id, channel.kind, uid, Stage::Done as u8];
        Ok(self.db().prepare_cached(sql)?.query_row(values, |row| row.try_into()).optional()?)
    }

    /// Calls `visit` for each recorded problem and returns the number of problems.
    pub fn for_each_problem(&self, mut visit: impl FnMut(String)) -> Result<u64> {
        let db = self.db();
        let mut count = 0;
        for text in db.prepare("SELECT text FROM problems")?.query_map([], |row| row.get(0))? {
            visit(text?);
            count += 1;
        }
        Ok(count)
    }
}

fn insert_omission(db: &Connection, category: &str, item: &str) -> rusqlite::Result<()> {
    db.prepare_cached("INSERT OR IGNORE INTO omissions VALUES (?, ?)")?.execute([category, item]).map(drop)
}
