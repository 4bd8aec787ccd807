//! Tests the tables and the scan of the search index on a database in memory.

mod blocks;

use crate::deletions::LogStates;
use crate::entry::Document;
use crate::limits::{MATCH_COUNT_MAX, POSTINGS_ENTRIES_MIN};
use crate::logs::{self, Log};
use crate::text::{fold, parse_terms};
use crate::{CONTENT_FIELD, Query, scan};
use proptest::prelude::*;
use rusqlite::{Connection, ffi};
use std::ops::{Range, RangeInclusive};
use std::time::{Duration, Instant};
use wukong_api::api::retention::LogState;
use wukong_api::ids::ChannelKey;
use wukong_api::store::Record;
use wukong_api::store::retention::SeqSet;
use wukong_api::store::updates::{Revision, UpdateRow};

const START_SECS: i64 = 1_800_000_000;
const GENERATION: u64 = 7;

fn open() -> Connection {
    let db = Connection::open_in_memory().unwrap();
    db.execute_batch(logs::SCHEMA).unwrap();
    db
}

fn group(id: &str) -> ChannelKey {
    ChannelKey { id: id.to_owned().into(), kind: 2 }
}

/// Returns a message from ann that was sent `seq` minutes after `START_SECS`.
fn document(channel: &str, seq: u64, text: &str) -> Document {
    let record = Record {
        seq,
        message_id: seq as i64,
        timestamp_ms: (START_SECS as u64 + seq * 60) * 1000,
        from_uid: "ann".into(),
        payload: serde_json::json!({"type": 1, "content": text}).to_string().into(),
        ..Record::default()
    };
    Document { channel: group(channel), generation: GENERATION, record, stream_texts: Vec::new() }
}

fn add(db: &Connection, documents: impl IntoIterator<Item = Document>) -> u64 {
    let transaction = db.unchecked_transaction().unwrap();
    let added = logs::add(db, documents.into_iter().collect()).unwrap();
    transaction.commit().unwrap();
    added
}

fn fill(db: &Connection, channel: &str, seqs: RangeInclusive<u64>, text: &str) {
    add(db, seqs.map(|seq| document(channel, seq, text)));
}

/// Adds an empty message with the seq 1, and gives all entries of the log postings although it is small.
fn start_log_with_postings(db: &Connection, channel: &str) {
    fill(db, channel, 1..=1, "");
    db.execute("UPDATE logs SET tail_seq = 1000 WHERE channel_id = ?", [channel]).unwrap();
}

fn query(text: &str) -> Query {
    Query {
        uid: "bob".into(),
        field_texts: Vec::from_iter((!text.is_empty()).then(|| (CONTENT_FIELD.to_owned(), text.to_owned()))),
        payload_types: Vec::new(),
        from_uid: String::new(),
        channel: None,
        topic: String::new(),
        time_range_secs: 0..=i64::MAX,
        skip: 0,
        limit: 20,
    }
}

fn find_with(db: &Connection, channels: &[&str], query: &Query, states: &LogStates) -> Vec<u64> {
    let readable: Vec<_> = channels.iter().map(|id| (group(id), 0)).collect();
    let matches = scan::run(db, query, &readable, states, Instant::now() + Duration::from_secs(3_600)).unwrap();
    matches.iter().map(|hit| hit.seq).collect()
}

fn find(db: &Connection, channels: &[&str], query: &Query) -> Vec<u64> {
    find_with(db, channels, query, &LogStates::default())
}

/// Returns the number of page accesses of a query, including those inside FTS5. Also asserts the number of matches.
fn pages_read(db: &Connection, channels: &[&str], query: &Query, matches: usize) -> i32 {
    let take_count = |counter| {
        let (mut count, mut highest) = (0, 0);
        // SAFETY: the handle belongs to an open connection that only this thread uses, and both pointers are valid.
        unsafe { ffi::sqlite3_db_status(db.handle(), counter, &raw mut count, &raw mut highest, 1) };
        count
    };
    let take_pages = || take_count(ffi::SQLITE_DBSTATUS_CACHE_HIT) + take_count(ffi::SQLITE_DBSTATUS_CACHE_MISS);
    take_pages();
    assert_eq!(find(db, channels, query).len(), matches, "{query:?}");
    let pages = take_pages();
    assert!(pages > 0, "SQLite must count the pages");
    pages
}

#[test]
fn late_delivery_of_older_version_does_not_replace_edit_or_recall() {
    let db = open();
    let deliver = |version, is_recalled, text: &'static str| {
        let (mut document, revision) = (document("g", 1, ""), Revision { version, is_recalled, updated_at_ms: 0 });
        UpdateRow { message_id: 1, revision, payload: text.into(), ..UpdateRow::default() }
            .apply_to(&mut document.record);
        add(&db, [document]);
        ["old", "new", ""].map(|text| find(&db, &["g"], &query(text)).len())
    };
    assert_eq!([deliver(2, false, "new"), deliver(1, false, "old")], [[0, 1, 1]; 2]);
    assert_eq!([deliver(3, true, ""), deliver(2, false, "new")], [[0, 0, 0]; 2]);
}

#[test]
fn matches_in_foreign_channel_do_not_add_to_query_cost() {
    let db = open();
    fill(&db, "small", 1..=30, "a needle");
    // Each of the 30 matches is in another block.
    let text = |seq| if seq % 32 == 0 && seq <= 30 * 32 { "a needle" } else { "some hay" };
    add(&db, (1..=POSTINGS_ENTRIES_MIN).map(|seq| document("large", seq, text(seq))));
    let costs = || {
        let texts = ["needle", "nee", "dl", "l"];
        Vec::from_iter(["small", "large"].iter().flat_map(|id| texts.map(|t| pages_read(&db, &[*id], &query(t), 30))))
    };
    let without_foreign = costs();
    for batch in 0..5 {
        fill(&db, "foreign", batch * 4_000 + 1..=(batch + 1) * 4_000, "needle");
    }
    let with_foreign = costs();
    assert!(
        without_foreign.iter().zip(&with_foreign).all(|(a, b)| *b <= 3 * a),
        "{without_foreign:?} became {with_foreign:?}"
    );
}

#[test]
fn query_reads_small_part_of_own_large_channel() {
    let db = open();
    let filler = "lorem ".repeat(5);
    fill(&db, "own", 1..=3, "ünique 北京");
    for batch in 0..3 {
        fill(&db, "own", batch * 4_000 + 4..=(batch + 1) * 4_000 + 3, &filler);
    }
    let full_scan: i32 =
        db.query_row("SELECT count(*) FROM dbstat WHERE name = 'blocks'", [], |row| row.get(0)).unwrap();
    let first_minutes = Query { time_range_secs: 0..=START_SECS + 600, ..query("") };
    let other_sender = Query { from_uid: "cat".to_owned(), ..query("lorem") };
    for (query, matches) in [
        (query("unique"), 3),
        (query("q"), 3),
        (query("京"), 3),
        (query("absent"), 0),
        (query(""), MATCH_COUNT_MAX),
        (first_minutes, 10),
        (other_sender, 0),
    ] {
        let pages = pages_read(&db, &["own"], &query, matches);
        assert!(pages < full_scan / 2, "{pages} of {full_scan} pages for {query:?}");
    }
}

#[test]
fn newest_matches_of_thousands_of_channels_are_merged() {
    let db = open();
    let names: Vec<String> = (0..2_000).map(|n| format!("g{n}")).collect();
    // Interleave the channels, so that the newest matches are spread over half of them.
    add(&db, (0..4_000_u64).map(|n| document(&names[(n * 7 % 2_000) as usize], n + 1, "hello")));
    let channels: Vec<&str> = names.iter().map(String::as_str).collect();
    assert_eq!(find(&db, &channels, &query("ell")), Vec::from_iter((3_001..=4_000).rev()));
    assert!(pages_read(&db, &channels, &query("absent"), 0) < 12 * 2_000);
}

#[test]
fn results_are_ordered_by_time_and_seq_regardless_of_message_ids() {
    let db = open();
    // Each message is given as its channel, seq, millisecond and id, newest first.
    let messages = [("a", 6, 9, 1), ("b", 5, 8, 9), ("a", 4, 7, 2), ("a", 3, 7, 8), ("b", 2, 6, 3), ("b", 1, 99, 7)];
    for (channel, seq, ms, message_id) in messages {
        let mut document = document(channel, seq, "hello");
        (document.record.timestamp_ms, document.record.message_id) = (START_SECS as u64 * 1000 + ms, message_id);
        add(&db, [document]);
    }
    assert_eq!(find(&db, &["a", "b"], &query("hello")), [6, 5, 4, 3, 2, 1]);
}

#[test]
fn scan_skips_deleted_messages_and_deleted_generations() {
    let db = open();
    fill(&db, "g", 1..=1_500, "hello");
    let find_in = |generation, deleted: SeqSet| {
        let states = LogStates([(group("g"), LogState { generation, deleted })].into());
        find_with(&db, &["g"], &query("hello"), &states)
    };
    assert_eq!(find_in(GENERATION, [1..3, 5..1_500].into_iter().collect()), [1_500, 4, 3]);
    assert!(find_in(GENERATION + 1, SeqSet::default()).is_empty());
}

#[test]
fn removing_all_entries_leaves_no_rows() {
    let db = open();
    fill(&db, "g", 1..=POSTINGS_ENTRIES_MIN, "hello");
    let remove =
        |log: &Log, seqs: Range<u64>| logs::remove(&db, &[(log.clone(), std::iter::once(seqs).collect())]).unwrap();
    let log = Log::of_channel(&db, &group("g")).unwrap().remove(0);
    assert_eq!(remove(&log, 3..u64::MAX), POSTINGS_ENTRIES_MIN as usize - 2);
    assert_eq!(find(&db, &["g"], &query("hello")), [2, 1]);
    assert_eq!(remove(&log, 1..3), 2);
    for table in ["logs", "blocks", "periods", "postings"] {
        assert!(!db.prepare(&format!("SELECT 1 FROM {table}")).unwrap().exists([]).unwrap(), "{table}");
    }
    // The next log gets the same id. A repeated removal must not affect it.
    fill(&db, "h", 1..=POSTINGS_ENTRIES_MIN, "other");
    assert_eq!(remove(&log, 1..u64::MAX), 0);
    assert_eq!(["hello", "other"].map(|text| find(&db, &["h"], &query(text)).len()), [0, MATCH_COUNT_MAX]);
}

#[test]
fn stream_text_is_added_once_and_survives_redelivery() {
    let db = open();
    start_log_with_postings(&db, "g");
    let ended = || Document { stream_texts: vec!["Canberra".into()], ..document("g", 2, "wait") };
    assert_eq!([document("g", 2, "wait"), ended(), document("g", 2, "wait")].map(|d| add(&db, [d])), [1, 0, 0]);
    assert_eq!(find(&db, &["g"], &query("wait berra")), [2]);
}

/// Generates short texts from few characters, so that they often contain each other.
fn any_text(parts_max: usize) -> impl Strategy<Value = String> {
    let parts = vec![
        "a",
        "a",
        "b",
        "B",
        "é",
        "e\u{301}",
        "ß",
        "s",
        "1",
        "5",
        "月",
        "日",
        "ｶ",
        "ﾞ",
        "ガ",
        "ᄒ",
        "ᅡ",
        "한",
        "й",
        "น้",
        "+",
        "^",
        "*",
        "#\u{20E3}",
        "\"",
        " ",
        "-",
        "\n",
        "\0",
        "🇨",
        "🇳",
        "👍",
        "🏽",
        "\u{200D}",
        "\u{FE0F}",
    ];
    prop::collection::vec(prop::sample::select(parts), 1..=parts_max).prop_map(|parts| parts.concat())
}

proptest! {
    #[test]
    fn index_finds_the_same_messages_as_substring_search(
        texts in prop::collection::vec(any_text(24), 1..12),
        random_query in any_text(2),
        (skip, take) in (0..12_usize, 1..16_usize),
    ) {
        let db = open();
        start_log_with_postings(&db, "postings");
        for channel in ["postings", "scanned"] {
            add(&db, (2..).zip(&texts).map(|(seq, text)| document(channel, seq, text)));
        }
        let part_of_text: String = texts[0].chars().cycle().skip(skip).take(take).collect();
        for text in [random_query, part_of_text] {
            let terms = parse_terms(&text);
            let is_match = |t: &str| !terms.is_empty() && terms.iter().all(|term| fold(t).contains(term.as_str()));
            let mut expected: Vec<u64> = (2..).zip(&texts).filter(|(_, t)| is_match(t)).map(|(seq, _)| seq).collect();
            expected.reverse();
            for channel in ["postings", "scanned"] {
                prop_assert_eq!(&find(&db, &[channel], &query(&text)), &expected, "{} in {}", text, channel);
            }
        }
    }
}
