//! Tests that blocks give the same results as single entries, and that their cost is bounded.

use super::*;
use crate::deletions::read_entries;
use crate::limits::{BLOCK_BYTES_MAX, BLOCK_ENTRIES_MAX, DELETE_BATCH_ROWS, TAIL_BYTES_MAX, TAIL_ENTRIES_MAX};
use crate::{Error, Index};
use std::collections::{BTreeMap, BTreeSet};
use wukong_api::ids::NodeId;
use wukong_api::rng::RngStream;
use wukong_maintenance::retention::Subject;
use wukong_storage::DataDir;

const CHANNELS: [&str; 2] = ["a", "b"];
const SENDERS: [&str; 5] = ["ann", "ann", "ann", "ann", "cat"];
const SYLLABLES: [&str; 14] = ["ka", "mi", "to", "ren", "lu", "s", "7", "北", "京", "大", "学", "会", " ", " "];
/// The first of the characters that [`Message::marker`] uses.
const FIRST_MARKER: u32 = 0x20000;

fn open_index(path: &std::path::Path) -> Index {
    Index::new(&DataDir::open(path, NodeId(1), None).unwrap())
}

fn log_of(db: &Connection, channel: &str) -> Log {
    Log::of_channel(db, &group(channel)).unwrap().remove(0)
}

fn seqs(range: Range<u64>) -> SeqSet {
    std::iter::once(range).collect()
}

fn edited(mut document: Document, version: u64, is_recalled: bool) -> Document {
    let revision = Revision { version, is_recalled, updated_at_ms: 0 };
    let payload = document.record.payload.clone();
    UpdateRow { message_id: document.record.message_id, revision, payload, ..UpdateRow::default() }
        .apply_to(&mut document.record);
    document
}

/// Returns the seq at which each block with postings starts.
fn block_starts(db: &Connection) -> Vec<u64> {
    let mut select = db.prepare("SELECT rowid FROM postings ORDER BY rowid").unwrap();
    select.query_map([], |row| row.get(0)).unwrap().map(|rowid| logs::seq_of(rowid.unwrap())).collect()
}

/// Returns the number of rows and of tokens that `change` has inserted into the postings.
fn postings_written(db: &Connection, change: impl FnOnce()) -> (usize, usize) {
    // FTS5 stores the number of tokens of a row as a varint, and the number of the segment that got the row.
    let last: i64 =
        db.query_row("SELECT coalesce(max(origin), 0) FROM postings_docsize", [], |row| row.get(0)).unwrap();
    change();
    let mut select = db.prepare("SELECT sz FROM postings_docsize WHERE origin > ?").unwrap();
    let decode = |varint: Vec<u8>| varint.iter().fold(0, |n, byte| n << 7 | usize::from(byte & 0x7F));
    let sizes = Vec::from_iter(select.query_map([last], |row| row.get(0)).unwrap().map(|size| decode(size.unwrap())));
    (sizes.len(), sizes.iter().sum())
}

#[test]
fn single_messages_share_commits_rows_and_tokens_of_the_postings() {
    let db = open();
    fill(&db, "g", 1..=POSTINGS_ENTRIES_MIN, "hello world");
    let add_one = |seq| postings_written(&db, || fill(&db, "g", seq..=seq, "hello world"));
    let writes = Vec::from_iter((1_025..=2_048).map(add_one).filter(|(rows, _)| *rows > 0));
    // A block of 8 messages has the 21 distinct grams of the text, one sender and one type.
    assert_eq!(writes, [(32, 32 * (21 + 2)); 4]);
}

#[test]
fn edit_or_removal_indexes_only_its_block_again() {
    let db = open();
    fill(&db, "g", 1..=POSTINGS_ENTRIES_MIN, "a");
    let edit = |seq, text: &str| postings_written(&db, || _ = add(&db, [edited(document("g", seq, text), 1, false)])).0;
    assert_eq!(edit(20, "b"), 1);
    // A large message gets its own block, so that no change of another message indexes it again.
    assert_eq!(edit(4, &"c".repeat(BLOCK_BYTES_MAX)), 3);
    assert_eq!(block_starts(&db)[..4], [1, 4, 5, 9]);
    assert_eq!([edit(3, "d"), edit(5, "e")], [1, 1]);
    let remove = || _ = logs::remove(&db, &[(log_of(&db, "g"), seqs(8..18))]).unwrap();
    assert_eq!(postings_written(&db, remove).0, 2);
    assert_eq!(block_starts(&db)[..5], [1, 4, 5, 18, 25]);
}

#[test]
fn tail_of_large_messages_gets_postings_early() {
    let db = open();
    fill(&db, "g", 1..=POSTINGS_ENTRIES_MIN, "");
    let text = "a ".repeat(TAIL_BYTES_MAX / 4);
    let rows = [1_025, 1_026].map(|seq| postings_written(&db, || fill(&db, "g", seq..=seq, &text)).0);
    // The last block of small messages and the first large message get postings.
    assert_eq!(rows, [0, 2]);
}

#[test]
fn removal_and_erasure_continue_in_the_middle_of_a_block() {
    let db = open();
    let last = DELETE_BATCH_ROWS as u64 + 20;
    fill(&db, "g", 1..=last, "");
    let remove = |range| logs::remove(&db, &[(log_of(&db, "g"), seqs(range))]).unwrap();
    assert_eq!(remove(1..4), 3);
    let read_page = |from| read_entries(&Subject::User("ann".into()), &db, from).unwrap();
    let first = read_page(0);
    let second = read_page(first.next.unwrap());
    assert_eq!([&first.seqs[0].1[..], &second.seqs[0].1].concat(), Vec::from_iter(4..=last));
    assert_eq!([remove(1..last), remove(1..last), remove(1..last)], [DELETE_BATCH_ROWS, 16, 0]);
    assert_eq!(find(&db, &["g"], &query("")), [last]);
}

#[test]
fn malformed_block_is_reported_as_corruption() {
    for change in ["entries = x'05'", "entries = x'00'", "texts = texts || CAST(x'FF' AS TEXT)"] {
        let db = open();
        fill(&db, "g", 1..=2, "hello");
        db.execute(&format!("UPDATE blocks SET {change}"), []).unwrap();
        let deadline = Instant::now() + Duration::from_secs(3_600);
        let result = scan::run(&db, &query("hello"), &[(group("g"), 0)], &LogStates::default(), deadline);
        assert!(matches!(result, Err(Error::Corrupt(_))), "{change}: {result:?}");
    }
}

#[test]
fn block_that_lacks_a_text_is_not_rewritten_without_its_entry() {
    let db = open();
    fill(&db, "g", 1..=2, "hello");
    db.execute("UPDATE blocks SET texts = ''", []).unwrap();
    let result = logs::add(&db, vec![document("g", 3, "hello")]).map_err(Error::from);
    assert!(matches!(result, Err(Error::Corrupt(_))), "{result:?}");
}

#[test]
fn only_entries_with_all_terms_are_decoded() {
    let db = open();
    let texts = ["green tea", "", "green", "tea", "tea tea green green", "gre", "en tea", "greentea"];
    add(&db, (1..).zip(texts).map(|(seq, text)| document("g", seq, text)));
    let positions = |text| {
        let terms = query(text).filter(0).unwrap().required_terms;
        let read = |row: &rusqlite::Row| Ok(crate::blocks::texts_with(row, &terms)?.iter().map(|hit| hit.0).collect());
        db.query_row::<Vec<_>, _, _>("SELECT entries, texts FROM blocks", [], read).unwrap()
    };
    assert_eq!(positions("tea green"), [0, 4, 7]);
    assert_eq!(positions(""), Vec::from_iter(0..texts.len()));
}

#[test]
fn compaction_during_a_merge_of_the_postings_leaves_no_removed_gram() {
    let dir = tempfile::tempdir().unwrap();
    let index = open_index(dir.path());
    let text = |seq: u64| if seq == 1 { "$".to_owned() } else { (seq * 7_919).to_string() };
    for batch in [1..=1_024, 1_025..=1_280] {
        index.add(batch.map(|seq| document("g", seq, &text(seq))).collect()).unwrap();
    }
    let path = dir.path().join("search/index.db");
    let db = Connection::open(&path).unwrap();
    // Merge only the first page of tokens, which starts with the gram `$` of log 1.
    db.execute("INSERT INTO postings (postings, rank) VALUES ('merge', -1)", []).unwrap();
    let log = log_of(&db, "g");
    drop(db);
    let has_gram_after_compaction = || {
        index.compact().unwrap();
        std::fs::read(&path).unwrap().windows(3).any(|bytes| bytes == b"1g$")
    };
    // Remove the whole block, so that no new segment is written.
    index.remove(&[(log, seqs(1..1 + BLOCK_ENTRIES_MAX as u64))]).unwrap();
    assert!(!has_gram_after_compaction());
    index.add(vec![document("g", 1, "$")]).unwrap();
    assert!(has_gram_after_compaction());
}

/// One version of a message.
#[derive(Clone)]
struct Message {
    channel: &'static str,
    seq: u64,
    version: u64,
    sender: &'static str,
    /// The text, which is already folded, or `None` if the message is recalled.
    text: Option<String>,
    /// A character of the text that no other version or message has.
    marker: char,
}

impl Message {
    fn document(&self) -> Document {
        let mut document = document(self.channel, self.seq, self.text.as_deref().unwrap_or_default());
        document.record.from_uid = self.sender.into();
        if self.version == 0 { document } else { edited(document, self.version, self.text.is_none()) }
    }
}

/// Generates changes, and keeps the entries that the index must have after them.
struct Model {
    rng: RngStream,
    /// All versions that were generated, including those that are not delivered yet.
    history: Vec<Message>,
    last_seqs: BTreeMap<&'static str, u64>,
    entries: BTreeMap<(&'static str, u64), Message>,
}

impl Model {
    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.rng.below(choices.len() as u64) as usize].clone()
    }

    fn text(&mut self, syllables: u64) -> String {
        (0..syllables).map(|_| self.pick(&SYLLABLES)).collect()
    }

    fn generate(&mut self, channel: &'static str, seq: u64, version: u64) -> Message {
        let marker = char::from_u32(FIRST_MARKER + self.history.len() as u32).unwrap();
        let syllables = if self.rng.below(150) == 0 { BLOCK_BYTES_MAX as u64 / 3 } else { 4 };
        let is_recalled = version > 0 && self.rng.below(4) == 0;
        let text = (!is_recalled).then(|| format!("{} {marker}", self.text(syllables)));
        let message = Message { channel, seq, version, sender: self.pick(&SENDERS), text, marker };
        self.history.push(message.clone());
        message
    }

    /// Returns new messages with gaps, edits, and earlier versions that are late or repeated.
    fn next_batch(&mut self) -> Vec<Message> {
        let mut batch = Vec::new();
        for channel in CHANNELS {
            let first = self.last_seqs[channel] + 1;
            let last = first + self.rng.below(TAIL_ENTRIES_MAX as u64 * 2 / 3);
            self.last_seqs.insert(channel, last);
            batch.extend((first..=last).map(|seq| self.generate(channel, seq, 0)));
            for _ in 0..4 {
                let (seq, version) = (1 + self.rng.below(last), self.history.len() as u64);
                batch.push(self.generate(channel, seq, version));
            }
        }
        batch.retain(|_| self.rng.below(8) > 0);
        let start = self.rng.below(self.history.len() as u64) as usize;
        batch.extend(self.history[start..].iter().take(40).cloned());
        batch
    }

    fn deliver(&mut self, index: &Index) {
        let batch = self.next_batch();
        index.add(batch.iter().map(Message::document).collect()).unwrap();
        for message in batch {
            let key = (message.channel, message.seq);
            if self.entries.get(&key).is_none_or(|entry| entry.version < message.version) {
                self.entries.insert(key, message);
            }
        }
    }

    fn remove(&mut self, index: &Index, channel: &'static str) {
        let log = index.read(|db| Ok(log_of(db, channel))).unwrap();
        // Prefer the start of the tail.
        let anywhere = self.rng.below(self.last_seqs[channel]);
        let end = self.pick(&[anywhere, anywhere, logs::seq_of(*log.tail().start())]) + self.rng.below(3);
        let range = end.saturating_sub(1 + self.rng.below(3 * BLOCK_ENTRIES_MAX as u64))..end;
        index.remove(&[(log, seqs(range.clone()))]).unwrap();
        self.entries.retain(|key, _| key.0 != channel || !range.contains(&key.1));
    }

    fn check_query(&mut self, index: &Index, channel: &'static str) {
        let marker = self.history[self.rng.below(self.history.len() as u64) as usize].marker.to_string();
        let texts = [String::new(), marker, self.text(1), self.text(2), self.text(3), self.text(1) + " 京"];
        let text = self.pick(&texts).trim().to_owned();
        let [floor, first, last] = [(); 3].map(|()| self.rng.below(self.last_seqs[channel]));
        let floor = self.pick(&[0, 0, floor]);
        let (first, last) = self.pick(&[(0, u64::from(u32::MAX)), (first.min(last), first.max(last))]);
        let from_uid = self.pick(&["", "", "cat"]).to_owned();
        let time_range_secs = START_SECS + first as i64 * 60..=START_SECS + last as i64 * 60;
        let query = Query { from_uid, time_range_secs, ..query(&text) };
        let is_match = |m: &&Message| {
            (m.channel == channel && m.seq > floor && (first..=last).contains(&m.seq))
                && ["", m.sender].contains(&query.from_uid.as_str())
                && m.text.as_ref().is_some_and(|own| text.split(' ').all(|term| own.contains(term)))
        };
        let expected = self.entries.values().rev().filter(is_match).take(MATCH_COUNT_MAX).map(|m| (m.seq, m.version));
        let deadline = Instant::now() + Duration::from_secs(3_600);
        let run = |db: &Connection| scan::run(db, &query, &[(group(channel), floor)], &LogStates::default(), deadline);
        let found = Vec::from_iter(index.read(run).unwrap().iter().map(|hit| (hit.seq, hit.version)));
        assert_eq!(found, Vec::from_iter(expected), "{query:?} in {channel} above {floor}");
    }

    /// Checks that the postings have the markers of the current entries before the tails, and no others.
    fn check_markers(&self, db: &Connection) {
        db.execute("CREATE VIRTUAL TABLE temp.vocabulary USING fts5vocab (main, postings, row)", []).unwrap();
        let mut select = db.prepare("SELECT term FROM vocabulary").unwrap();
        let tokens: String = select.query_map([], |row| row.get::<_, String>(0)).unwrap().map(Result::unwrap).collect();
        let markers: BTreeSet<char> = tokens.chars().filter(|c| u32::from(*c) >= FIRST_MARKER).collect();
        let logs = BTreeMap::from(CHANNELS.map(|channel| (channel, log_of(db, channel))));
        let has_postings = |m: &&Message| !logs[m.channel].tail().contains(&logs[m.channel].rowid(m.seq));
        let expected = self.entries.values().filter(has_postings).filter(|m| m.text.is_some()).map(|m| m.marker);
        assert_eq!(markers, expected.collect());
        assert!(markers.len() > 3 * POSTINGS_ENTRIES_MIN as usize, "too few entries have postings: {}", markers.len());
    }
}

#[test]
fn index_matches_a_model_under_edits_removals_late_deliveries_and_restarts() {
    let dir = tempfile::tempdir().unwrap();
    let mut index = open_index(dir.path());
    let mut model = Model {
        rng: RngStream::fork(&[1; 32], "search"),
        history: Vec::new(),
        last_seqs: CHANNELS.map(|channel| (channel, 0)).into(),
        entries: BTreeMap::new(),
    };
    for step in 0..36 {
        model.deliver(&index);
        if step % 8 == 7 {
            drop(index);
            index = open_index(dir.path());
        }
        for channel in CHANNELS {
            model.remove(&index, channel);
            (0..6).for_each(|_| model.check_query(&index, channel));
        }
    }
    assert_eq!(index.state().unwrap().messages, model.entries.len() as u64);
    model.check_markers(&Connection::open(dir.path().join("search/index.db")).unwrap());
}
