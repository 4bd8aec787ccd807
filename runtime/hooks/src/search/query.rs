//! Translates a search query into expressions for FTS5 (SQLite's full-text search), runs them against the index and
//! highlights the results. Only messages that the user may read are returned or counted.

use super::terms::{self, Field};
use super::words::{Phrase, highlight};
use super::{Error, limits, order, payload};
use rusqlite::{Connection, Row, params};
use serde_json::Value;
use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::ops::RangeInclusive;
use std::time::Instant;
use wukong_api::ids::{ChannelKey, kind};
use wukong_proto::Text;

/// Selects the matches in a rowid range. `CROSS JOIN` forces SQLite to use the FTS5 table as the outer loop, so the
/// rows are returned newest first without a sort.
const MATCHES_SQL: &str = "SELECT m.id, m.channel, m.seq, m.second, m.bytes, m.expires_ms, m.audience, m.message_id
    FROM terms CROSS JOIN messages m ON m.id = terms.rowid
    WHERE terms MATCH ? AND terms.rowid >= ? AND terms.rowid <= ? ORDER BY terms.rowid DESC";

/// A search on behalf of one user. A message must match every filter that is not empty.
#[derive(Clone, Debug)]
pub struct Query {
    /// The user who searches. Only messages that this user may read can match.
    pub uid: Text,
    /// Pairs of a payload field path, such as `about.title`, and the text to search for in that field. At least one
    /// pair must match.
    pub field_texts: Vec<(String, String)>,
    /// The accepted values of the payload's `type` field. Empty accepts any type.
    pub payload_types: Vec<i64>,
    /// The required sender. Empty accepts any sender.
    pub from_uid: String,
    /// The channel to search, identified by the key under which it is stored. `None` searches all channels that the
    /// user may read.
    pub channel: Option<ChannelKey>,
    /// The required topic. Empty accepts any topic.
    pub topic: String,
    /// The accepted range of message timestamps, in Unix seconds.
    pub time_range_secs: RangeInclusive<i64>,
    /// The number of matches to skip before the page.
    pub skip: usize,
    /// The maximum number of matches on the page.
    pub limit: usize,
}

/// The location of a matching message.
#[derive(Clone, Debug)]
pub(super) struct Match {
    pub message_id: i64,
    /// The sort key for the arrival time. See [`order::base_rowid`].
    pub base_rowid: i64,
    pub channel: ChannelKey,
    pub seq: u64,
    /// The approximate size in bytes of the message and its streamed text.
    pub bytes: usize,
}

fn join_terms(parts: impl Iterator<Item = String>, operator: &str) -> Option<String> {
    let parts: Vec<String> = parts.collect();
    (!parts.is_empty()).then(|| format!("({})", parts.join(operator)))
}

impl Query {
    /// Returns the payload with every string in the fields `paths` converted to HTML: escaped, and with `<mark>` around
    /// the matches.
    ///
    /// A payload that is not a JSON object is treated as the text of the field `content`. Returns `None` if the
    /// selected fields contain no string.
    #[must_use]
    pub fn highlight(&self, payload: &[u8], paths: &BTreeSet<String>) -> Option<String> {
        paths.first()?;
        let field = |path: &str| Field::PAYLOAD.child(path);
        let mut phrases_by_field: HashMap<Field, Vec<Phrase>> = HashMap::new();
        for (path, text) in &self.field_texts {
            phrases_by_field.entry(field(path)).or_default().extend(Phrase::parse_query(text));
        }
        let phrases = |field| phrases_by_field.get(&field).map_or(&[][..], Vec::as_slice);
        // Decode lossily. A backend may parse the JSON even if it contains invalid UTF-8, so the strings of such a
        // payload must be escaped too.
        let json = String::from_utf8_lossy(payload);
        if !payload::is_object(&json) {
            let text = std::str::from_utf8(payload).ok().filter(|_| paths.contains(terms::CONTENT_FIELD))?;
            return Some(highlight(text, phrases(field(terms::CONTENT_FIELD))));
        }
        let fields: Vec<Field> = paths.iter().map(|path| field(path)).collect();
        let child_field = |(object, is_html): (Field, bool), name: &str| {
            let field = object.child(name);
            (field, is_html || fields.contains(&field))
        };
        let (mut output, mut copied_to) = (String::new(), 0);
        payload::visit_strings(&json, (Field::PAYLOAD, false), child_field, |(field, is_html), literal| {
            if is_html {
                let html = highlight(&literal.text, if literal.is_key { &[] } else { phrases(field) });
                output.extend([&json[copied_to..literal.range.start], &Value::from(html).to_string()]);
                copied_to = literal.range.end;
            }
        });
        (copied_to > 0).then(|| output + &json[copied_to..])
    }

    /// Returns the FTS5 expressions that must all match. Returns `None` if the query has search text but the text
    /// contains no word. In that case, nothing can match.
    fn conditions(&self) -> Option<Vec<String>> {
        let mut conditions = Vec::new();
        if !self.field_texts.is_empty() {
            let field_condition = |(path, text): &(String, String)| {
                join_terms(Phrase::parse_query(text).iter().map(|phrase| terms::phrase(path, phrase)), " AND ")
            };
            conditions.push(join_terms(self.field_texts.iter().filter_map(field_condition), " OR ")?);
        }
        conditions.extend(join_terms(self.payload_types.iter().copied().map(terms::payload_type), " OR "));
        conditions.extend((!self.from_uid.is_empty()).then(|| terms::sender(&self.from_uid)));
        conditions.extend((!self.topic.is_empty()).then(|| terms::topic(&self.topic)));
        Some(conditions)
    }

    /// Returns the *scope* of a channel: an FTS5 term under which all messages of the channel are indexed.
    ///
    /// Unless the query names a channel, all two-party channels of the user (such as person channels) share one scope.
    /// Within one query, a message belongs to at most one scope, so it cannot be found twice.
    fn scope_term(&self, channel: &ChannelKey) -> String {
        let is_participant = kind::pair(channel).is_some_and(|(a, b)| a == &*self.uid || b == &*self.uid);
        if is_participant && self.channel.is_none() { terms::participant(&self.uid) } else { terms::channel(channel) }
    }

    /// Returns the newest matches: at most `MATCH_COUNT_MAX`, or more if the requested page needs them. `readable`
    /// lists the channels to search, each with the seq above which the user may read.
    pub(super) fn run(
        &self,
        db: &Connection,
        readable: &[(ChannelKey, u64)],
        deadline: Instant,
    ) -> Result<Vec<Match>, Error> {
        let periods =
            [self.time_range_secs.start(), self.time_range_secs.end()].map(|second| second / limits::PERIOD_SECONDS);
        let mut select_rowid_range =
            db.prepare_cached("SELECT min(lowest), max(highest) FROM periods WHERE period BETWEEN ? AND ?")?;
        let rowid_range = select_rowid_range.query_row(periods, |row| Ok(Option::zip(row.get(0)?, row.get(1)?)))?;
        let Some((conditions, rowid_range)) = self.conditions().zip(rowid_range) else { return Ok(Vec::new()) };
        let mut scan = Scan {
            query: self,
            readable: readable.iter().map(|entry| (terms::channel_hash(&entry.0), entry)).collect(),
            user_hash: terms::user_hash(&self.uid),
            now_ms: super::now_ms(),
            deadline,
            limit: limits::MATCH_COUNT_MAX.max(self.skip + self.limit + 1),
            rowid_range,
            matches: Vec::new(),
        };
        let scopes: BTreeSet<String> = readable.iter().map(|(channel, _)| self.scope_term(channel)).collect();
        let scopes = Vec::from_iter(scopes);
        // If there are too many scopes for one SQL statement, first try a statement without scopes. It scans a limited
        // number of matches from all channels, and skips in memory those that the user may not read. This is cheaper
        // for a rare word, or for a user who can read a large part of all messages. If the scan reaches its limit, the
        // statements with scopes continue where it stopped.
        if scopes.len() > limits::SCOPES_PER_STATEMENT_MAX
            && !conditions.is_empty()
            && scan.collect(db, &conditions.join(" AND "), scopes.len() * limits::MATCHES_PER_SCOPE)?
        {
            return Ok(scan.finish());
        }
        for scopes in scopes.chunks(limits::SCOPES_PER_STATEMENT_MAX) {
            let clauses: Vec<String> =
                conditions.iter().cloned().chain(join_terms(scopes.iter().cloned(), " OR ")).collect();
            scan.collect(db, &clauses.join(" AND "), usize::MAX)?;
        }
        Ok(scan.finish())
    }
}

/// The state of a query that runs as one or more SQL statements.
struct Scan<'a> {
    query: &'a Query,
    /// The channels that the user may read, by channel hash. Each has the seq above which the user may read.
    readable: HashMap<i64, &'a (ChannelKey, u64)>,
    user_hash: [u8; 8],
    now_ms: u64,
    deadline: Instant,
    /// The number of matches to return.
    limit: usize,
    /// The lowest and highest rowid that still need to be scanned.
    rowid_range: (i64, i64),
    /// The matches so far. There can be more than `limit` of them, because all matches of the oldest millisecond are
    /// kept. Their order within that millisecond is not known until `finish` sorts them.
    matches: Vec<Match>,
}

impl Scan<'_> {
    /// Adds the newest visible matches of an FTS5 expression to `self.matches`. Returns `false` if the scan stopped
    /// early, after `row_limit` rows. In that case, later calls scan only the rows that this call did not reach.
    fn collect(&mut self, db: &Connection, expression: &str, row_limit: usize) -> Result<bool, Error> {
        if Instant::now() >= self.deadline {
            return Err(Error::Timeout);
        }
        let mut statement = db.prepare_cached(MATCHES_SQL)?;
        let mut rows = statement.query(params![expression, self.rowid_range.0, self.rowid_range.1])?;
        let (target_len, mut rows_scanned) = (self.matches.len() + self.limit, 0);
        while let Some(row) = rows.next()? {
            let rowid: i64 = row.get(0)?;
            // Stop after `limit` new matches, but only when the millisecond of the oldest one has been scanned
            // completely.
            if self.matches.get(target_len - 1).is_some_and(|oldest| rowid < oldest.base_rowid) {
                break;
            }
            if rows_scanned == row_limit {
                self.rowid_range.1 = rowid;
                return Ok(false);
            }
            rows_scanned += 1;
            self.matches.extend(self.match_if_visible(row)?);
        }
        self.matches.sort_by_key(|hit| Reverse(hit.base_rowid));
        if let Some(oldest) = self.matches.get(self.limit - 1) {
            self.rowid_range.0 = oldest.base_rowid;
            self.matches.retain(|hit| hit.base_rowid >= self.rowid_range.0);
        }
        Ok(true)
    }

    fn finish(self) -> Vec<Match> {
        let mut matches = order::sort_newest_first(self.matches);
        matches.truncate(self.limit);
        matches
    }

    fn match_if_visible(&self, row: &Row) -> rusqlite::Result<Option<Match>> {
        let Some((channel, floor_seq)) = self.readable.get(&row.get::<_, i64>(1)?) else { return Ok(None) };
        let (rowid, _, seq, second, bytes, expires_ms, audience): (_, i64, u64, i64, _, Option<u64>, Option<Vec<u8>>) =
            row.try_into()?;
        let is_visible = seq > *floor_seq
            && self.query.time_range_secs.contains(&second)
            && expires_ms.is_none_or(|expires_at| expires_at >= self.now_ms)
            && audience
                .is_none_or(|user_hashes| user_hashes.chunks(self.user_hash.len()).any(|hash| hash == self.user_hash));
        let (message_id, base_rowid) = (row.get(7)?, order::base_rowid_of(rowid));
        Ok(is_visible.then(|| Match { message_id, base_rowid, channel: channel.clone(), seq, bytes }))
    }
}
