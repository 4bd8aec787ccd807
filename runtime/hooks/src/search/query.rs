//! A query, and how the index answers it. Only what the user may read is ever counted.

use super::terms::{self, Field};
use super::words::{Phrase, marked};
use super::{Error, limits, order, payload};
use rusqlite::{Connection, Row, params};
use serde_json::Value;
use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::ops::RangeInclusive;
use std::time::Instant;
use wukong_api::ids::{ChannelKey, kind};
use wukong_proto::Text;

/// CROSS JOIN keeps FTS5 the outer loop, which gives the newest first without sorting.
const MATCHES: &str = "SELECT m.id, m.channel, m.seq, m.second, m.bytes, m.expires_ms, m.audience, m.message_id
    FROM terms CROSS JOIN messages m ON m.id = terms.rowid
    WHERE terms MATCH ? AND terms.rowid >= ? AND terms.rowid <= ? ORDER BY terms.rowid DESC";

/// What a user looks for. A message must fit all that is not empty.
#[derive(Clone, Debug)]
pub struct Query {
    pub uid: Text,
    /// Paths of members of the payload, with what is searched for in each. One of them must match.
    pub texts: Vec<(String, String)>,
    pub payload_types: Vec<i64>,
    pub from_uid: String,
    /// Stored form.
    pub channel: Option<ChannelKey>,
    pub topic: String,
    /// Since 1970.
    pub seconds: RangeInclusive<i64>,
    /// Matches before the page.
    pub skip: usize,
    /// Matches on it.
    pub limit: usize,
}

/// Where a message is that matches.
#[derive(Clone, Debug)]
pub(super) struct Match {
    /// Of the message.
    pub id: i64,
    /// See [`order::moment`].
    pub moment: i64,
    pub channel: ChannelKey,
    pub seq: u64,
    pub bytes: usize,
}

fn joined(parts: impl Iterator<Item = String>, by: &str) -> Option<String> {
    let parts: Vec<String> = parts.collect();
    (!parts.is_empty()).then(|| format!("({})", parts.join(by)))
}

impl Query {
    /// The payload with all strings in the members of these paths as HTML, in which what was searched for is marked. `None`: it has none.
    #[must_use]
    pub fn highlighted(&self, payload: &[u8], paths: &BTreeSet<String>) -> Option<String> {
        paths.first()?;
        let field = |path: &str| Field::PAYLOAD.member(path);
        let mut wanted: HashMap<Field, Vec<Phrase>> = HashMap::new();
        for (path, text) in &self.texts {
            wanted.entry(field(path)).or_default().extend(Phrase::all_of(text));
        }
        let phrases = |field| wanted.get(&field).map_or(&[][..], Vec::as_slice);
        // Back ends read JSON in spite of bytes that are no UTF-8.
        let json = String::from_utf8_lossy(payload);
        if !payload::is_object(&json) {
            let text = std::str::from_utf8(payload).ok().filter(|_| paths.contains(terms::CONTENT))?;
            return Some(marked(text, phrases(field(terms::CONTENT))));
        }
        let fields: Vec<Field> = paths.iter().map(|path| field(path)).collect();
        let member = |(object, is_html): (Field, bool), name: &str| {
            let field = object.member(name);
            (field, is_html || fields.contains(&field))
        };
        let (mut shown, mut done) = (String::new(), 0);
        payload::strings(&json, (Field::PAYLOAD, false), member, |(field, is_html), literal| {
            if is_html {
                let html = marked(&literal.text, if literal.is_name { &[] } else { phrases(field) });
                shown.extend([&json[done..literal.at.start], &Value::from(html).to_string()]);
                done = literal.at.end;
            }
        });
        (done > 0).then(|| shown + &json[done..])
    }

    /// Expressions of FTS5 that must all hold. `None`: what is searched for has no word, so nothing matches.
    fn conditions(&self) -> Option<Vec<String>> {
        let mut all = Vec::new();
        if !self.texts.is_empty() {
            let of = |(path, text): &(String, String)| {
                joined(Phrase::all_of(text).iter().map(|phrase| terms::phrase(path, phrase)), " AND ")
            };
            all.push(joined(self.texts.iter().filter_map(of), " OR ")?);
        }
        all.extend(joined(self.payload_types.iter().copied().map(terms::payload_type), " OR "));
        all.extend((!self.from_uid.is_empty()).then(|| terms::sender(&self.from_uid)));
        all.extend((!self.topic.is_empty()).then(|| terms::topic(&self.topic)));
        Some(all)
    }

    /// A term that all messages of a channel have. No message has those of two channels, unless they are the same.
    fn scope(&self, channel: &ChannelKey) -> String {
        let own = kind::pair(channel).is_some_and(|(a, b)| a == &*self.uid || b == &*self.uid);
        if own && self.channel.is_none() { terms::participant(&self.uid) } else { terms::channel(channel) }
    }

    /// The newest matches, as many as are counted, in these channels above their floors.
    pub(super) fn run(
        &self,
        db: &Connection,
        readable: &[(ChannelKey, u64)],
        end: Instant,
    ) -> Result<Vec<Match>, Error> {
        let periods = [self.seconds.start(), self.seconds.end()].map(|second| second / limits::PERIOD_SECONDS);
        let mut ids =
            db.prepare_cached("SELECT min(lowest), max(highest) FROM periods WHERE period BETWEEN ? AND ?")?;
        let ids = ids.query_row(periods, |row| Ok(Option::zip(row.get(0)?, row.get(1)?)))?;
        let Some((conditions, ids)) = self.conditions().zip(ids) else { return Ok(Vec::new()) };
        let mut scan = Scan {
            query: self,
            readable: readable.iter().map(|entry| (terms::channel_hash(&entry.0), entry)).collect(),
            user: terms::user_hash(&self.uid),
            now_ms: super::now_ms(),
            end,
            wanted: limits::COUNTED.max(self.skip + self.limit + 1),
            ids,
            found: Vec::new(),
        };
        let scopes: BTreeSet<String> = readable.iter().map(|(channel, _)| self.scope(channel)).collect();
        let scopes = Vec::from_iter(scopes);
        // For a rare word, or a user who reads much of all there is, it is cheaper to look at everybody's matches.
        if scopes.len() > limits::SCOPES_AT_ONCE
            && !conditions.is_empty()
            && scan.collect(db, &conditions.join(" AND "), scopes.len() * limits::MATCHES_PER_SCOPE)?
        {
            return Ok(scan.finish());
        }
        for scopes in scopes.chunks(limits::SCOPES_AT_ONCE) {
            let all: Vec<String> = conditions.iter().cloned().chain(joined(scopes.iter().cloned(), " OR ")).collect();
            scan.collect(db, &all.join(" AND "), usize::MAX)?;
        }
        Ok(scan.finish())
    }
}

struct Scan<'a> {
    query: &'a Query,
    readable: HashMap<i64, &'a (ChannelKey, u64)>,
    user: [u8; 8],
    now_ms: u64,
    end: Instant,
    wanted: usize,
    /// The lowest and the highest rowid that are still of interest.
    ids: (i64, i64),
    /// Of the oldest millisecond too it has all, so they may be more than are wanted.
    found: Vec<Match>,
}

impl Scan<'_> {
    /// Adds the newest matches of an expression. False: it gave up after `most` rows, and what is older is left to the next ones.
    fn collect(&mut self, db: &Connection, expression: &str, most: usize) -> Result<bool, Error> {
        if Instant::now() >= self.end {
            return Err(Error::Slow);
        }
        let mut statement = db.prepare_cached(MATCHES)?;
        let mut rows = statement.query(params![expression, self.ids.0, self.ids.1])?;
        let (enough, mut seen) = (self.found.len() + self.wanted, 0);
        while let Some(row) = rows.next()? {
            let rowid: i64 = row.get(0)?;
            if self.found.get(enough - 1).is_some_and(|oldest| rowid < oldest.moment) {
                break;
            }
            if seen == most {
                self.ids.1 = rowid;
                return Ok(false);
            }
            seen += 1;
            self.found.extend(self.admit(row)?);
        }
        self.found.sort_by_key(|found| Reverse(found.moment));
        if let Some(oldest) = self.found.get(self.wanted - 1) {
            self.ids.0 = oldest.moment;
            self.found.retain(|found| found.moment >= self.ids.0);
        }
        Ok(true)
    }

    fn finish(self) -> Vec<Match> {
        let mut found = order::newest_first(self.found);
        found.truncate(self.wanted);
        found
    }

    fn admit(&self, row: &Row) -> rusqlite::Result<Option<Match>> {
        let Some((channel, floor)) = self.readable.get(&row.get::<_, i64>(1)?) else { return Ok(None) };
        let (rowid, _, seq, second, bytes, expires_ms, audience): (_, i64, u64, i64, _, Option<u64>, Option<Vec<u8>>) =
            row.try_into()?;
        let shown = seq > *floor
            && self.query.seconds.contains(&second)
            && expires_ms.is_none_or(|end| end >= self.now_ms)
            && audience.is_none_or(|all| all.chunks(self.user.len()).any(|user| user == self.user));
        let (id, moment) = (row.get(7)?, order::moment_of(rowid));
        Ok(shown.then(|| Match { id, moment, channel: channel.clone(), seq, bytes }))
    }
}
