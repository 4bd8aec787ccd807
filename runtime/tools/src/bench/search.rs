//! The `search` workload: measures indexing time, index size and query latency, and checks every query result.
//!
//! A `Corpus` generates the message texts and computes the expected matches of each query. Messages are numbered from 0
//! in the order in which they are sent.

use anyhow::{Context, Result, bail};
use std::ops::Range;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use serde_json::json;
use wukong_api::ids::channel_type::GROUP;
use wukong_client::blocking::Api;
use wukong_client::{Event, OutgoingMessage};
use wukong_proto::{Flags, ReasonCode, Text};
use wukong_types::op::{GetSearchStatus, SearchMessages};
use wukong_types::subject::UserParam;

use super::args::Args;
use super::corpus::{Corpus, VOCABULARY_SIZE, Word};
use super::net::NetEventKind;
use super::phase::new_latency;
use super::report::{Report, latency_json, latency_row};
use super::target::Target;
use wukong_types::input::List;
use wukong_types::messages::search::{
    MATCH_COUNT_MAX, PAGE_SIZE_DEFAULT, ROUTE, SearchFilter, SearchHit, SearchRequest,
};

/// The uid of the user who sends all messages.
const WRITER: &str = "writer";
/// The users who search, as (uid, number of groups that the user belongs to).
const READERS: [(&str, usize); 2] = [("few", 10), ("many", 500)];
/// The kinds of queries, as (name, range of ranks from which words are chosen, whether the query has two words). Rank 0
/// is the most frequent word.
const QUERIES: [(&str, Range<usize>, bool); 3] =
    [("common", 0..10, false), ("rare", 1_000..VOCABULARY_SIZE, false), ("two", 0..100, true)];
/// The maximum number of messages that may wait for a SENDACK.
const UNACKED_MAX: u64 = 1_000;
/// The run fails if the server makes no progress for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Sends the messages, waits until they are indexed, rebuilds the index, and then runs the queries one at a time.
///
/// # Errors
/// Fails if a login, a send or an API request fails, or if the server stops making progress.
pub fn run(args: &Args, target: &Target) -> Result<Report> {
    let api = target.api("search")?;
    let count = args.messages();
    let groups = args.channels();
    let members = |no| READERS.iter().filter(|(_, groups)| no < *groups).map(|(uid, _)| *uid).chain([WRITER]).collect();
    target.create_groups(&(0..groups).map(|no| (format!("g{no}"), GROUP, members(no))).collect::<Vec<_>>())?;
    wait_until_indexed(&api, 0)?;

    let mut report = Report::new("search");
    let mut corpus = Corpus::default();
    let start = Instant::now();
    let (payload_bytes, first_sent_after_ack) = write_messages(target, &mut corpus, count, groups)?;
    let write_secs = start.elapsed().as_secs_f64();
    let index_bytes = wait_until_indexed(&api, count)?;
    let index_secs = start.elapsed().as_secs_f64();
    let start = Instant::now();
    api.post("/search/rebuild", &()).context("POST /search/rebuild")?;
    let rebuilt_bytes = wait_until_indexed(&api, count)?;
    let rebuild_secs = start.elapsed().as_secs_f64();

    let size =
        |bytes: u64| format!("{:.1} MiB, {} bytes per message", bytes as f64 / f64::from(1 << 20), bytes / count);
    report.add_row(
        "written",
        format!("{count} messages in {groups} groups in {write_secs:.1} s; payloads: {}", size(payload_bytes)),
    );
    report.add_row("indexed", format!("{index_secs:.1} s after the first message was sent; {}", size(index_bytes)));
    report.add_row("rebuilt", format!("in {rebuild_secs:.1} s; {}", size(rebuilt_bytes)));
    let mut results = json!({
        "written_seconds": write_secs, "payload_bytes": payload_bytes,
        "indexed_seconds": index_secs, "indexed_bytes": index_bytes,
        "rebuilt_seconds": rebuild_secs, "rebuilt_bytes": rebuilt_bytes,
    });
    let mut runner = QueryRunner { api, corpus, first_sent_after_ack, report, overall_latency: new_latency() };
    for reader in READERS {
        for (name, ranks, two_words) in QUERIES {
            let latencies = runner.run_queries(reader, &ranks, two_words, args.repeat())?;
            runner.report.add_row(&format!("{} groups, {name}", reader.1.min(groups)), latency_row(&latencies));
            results[format!("{}_{name}", reader.0)] = latency_json(&latencies);
        }
    }
    let QueryRunner { mut report, overall_latency, .. } = runner;
    report.add_row("all queries", latency_row(&overall_latency));
    results["queries"] = latency_json(&overall_latency);
    results["resident_bytes"] = json!(report.add_memory(target.process));
    report.set("results", results);
    report.add_note("closed loop: one query at a time, with no concurrent writes");
    Ok(report)
}

/// Sends `count` messages on a single connection, so that the server receives them in the order of their numbers.
/// Returns the total payload size in bytes and the value for `QueryRunner::first_sent_after_ack`.
fn write_messages(target: &Target, corpus: &mut Corpus, count: u64, groups: usize) -> Result<(u64, Vec<usize>)> {
    let mut first_sent_after_ack = vec![0; count as usize];
    let mut net = target.log_in_all(&[WRITER.to_owned()])?;
    let mut sent = 0;
    let mut acked = 0;
    let mut bytes = 0;
    let mut last_ack_at = Instant::now();
    let mut events = Vec::new();
    while acked < count {
        while sent < count.min(acked + UNACKED_MAX) {
            let (group, text) = corpus.next_message(groups);
            let payload = json!({ "type": 1, "content": text }).to_string();
            let message = OutgoingMessage {
                client_seq: sent as u32 + 1,
                client_msg_no: &Text::from(sent.to_string()),
                channel_id: &Text::from(format!("g{group}")),
                channel_type: GROUP,
                flags: Flags::RED_DOT,
                payload: payload.as_bytes(),
            };
            net.send(0, &message)?;
            sent += 1;
            bytes += payload.len() as u64;
        }
        net.flush();
        net.poll(POLL_INTERVAL, &mut events).context("cannot poll the sockets")?;
        for event in events.drain(..) {
            match event.kind {
                NetEventKind::Event(Event::SendAck(ack)) if ack.reason == ReasonCode::SUCCESS => {
                    let number = (ack.client_seq as usize).wrapping_sub(1);
                    *first_sent_after_ack.get_mut(number).context("received a SENDACK for an unknown message")? =
                        sent as usize;
                    acked += 1;
                    last_ack_at = event.at;
                }
                NetEventKind::Event(Event::SendAck(ack)) => {
                    bail!("the server rejected a message: {}", ack.reason);
                }
                NetEventKind::Lost(reason) => bail!(reason),
                NetEventKind::Event(_) => {}
            }
        }
        if last_ack_at.elapsed() > STALL_TIMEOUT {
            bail!("timed out waiting for a SENDACK after {acked} messages");
        }
    }
    Ok((bytes, first_sent_after_ack))
}

/// Waits until the index has exactly `count` messages and is not rebuilding. Returns the index size in bytes.
fn wait_until_indexed(api: &Api, count: u64) -> Result<u64> {
    let mut prev_count = 0;
    let mut last_progress_at = Instant::now();
    loop {
        let status = api.call::<GetSearchStatus>(&()).context("GET /search/status")?;
        if status.messages == count && !status.rebuilding {
            return Ok(status.bytes);
        }
        if status.messages != prev_count {
            prev_count = status.messages;
            last_progress_at = Instant::now();
        } else if last_progress_at.elapsed() > STALL_TIMEOUT {
            bail!("the index stopped making progress before reaching {count} messages: {status:?}");
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Runs queries, records their latency, and checks the results against the corpus.
struct QueryRunner {
    api: Api,
    corpus: Corpus,
    /// Element `n` is the number of the first message that was sent after the SENDACK of message `n` arrived. The
    /// messages between `n` and that number were in flight together with message `n`, so the server may have stored
    /// them before message `n`.
    first_sent_after_ack: Vec<usize>,
    report: Report,
    overall_latency: Histogram<u64>,
}

impl QueryRunner {
    /// Returns `true` if `found` lists the newest of `matches`, newest first. Both hold message numbers, and `matches`
    /// must be in descending order.
    ///
    /// Messages that were in flight together may appear in any order. However, if match B was sent after the SENDACK of
    /// a found message A, then B must appear before A.
    fn are_newest(&self, found: &[usize], matches: impl Iterator<Item = usize>) -> bool {
        let Some(oldest) = found.iter().min() else { return true };
        let mut remaining: Vec<usize> = matches.take_while(|number| number >= oldest).collect();
        found.iter().all(|number| {
            let in_order = remaining.contains(number) && remaining[0] < self.first_sent_after_ack[*number];
            remaining.retain(|other| other != number);
            in_order
        })
    }

    /// Runs `count` queries of one kind, alternating between Latin and Chinese words, and returns their latencies. The
    /// requests have the same fields that a real backend sends.
    fn run_queries(
        &mut self,
        (uid, groups): (&str, usize),
        ranks: &Range<usize>,
        two_words: bool,
        count: usize,
    ) -> Result<Histogram<u64>> {
        let mut latencies = new_latency();
        for chinese in [false, true].into_iter().cycle().take(count) {
            let [first, second] =
                [(); 2].map(|()| Word { chinese, rank: ranks.start + self.corpus.rng.below(ranks.len()) });
            let (words, text) = if two_words {
                ([first, second], format!("{} {}", first.text(), second.text()))
            } else {
                ([first, first], first.text())
            };
            let payload = ["content", "name"].map(|field| (field.to_owned(), text.clone())).into();
            let filter = SearchFilter { payload, ..Default::default() };
            let request = SearchRequest { filter, highlights: List::new(&["payload.content"]) };
            let user = UserParam { uid: uid.into() };
            let start = Instant::now();
            let response = self.api.block_on(async |api| api.call::<SearchMessages>(&user, &request).await);
            let response = response.with_context(|| format!("POST {ROUTE}"))?;
            let micros = (start.elapsed().as_micros() as u64).max(1);
            latencies.saturating_record(micros);
            self.overall_latency.saturating_record(micros);

            let expected: Vec<usize> = self.corpus.matches(words, groups).take(MATCH_COUNT_MAX).collect();
            let number = |hit: &SearchHit<'_>| hit.message.client_msg_no.parse::<usize>().ok();
            let found: Vec<usize> = response.messages.iter().filter_map(number).collect();
            let page = &expected[..expected.len().min(PAGE_SIZE_DEFAULT)];
            let total = response.total;
            if found.len() != page.len()
                || !self.are_newest(&found, self.corpus.matches(words, groups))
                || total != expected.len()
            {
                let example = format!(
                    "{uid}, {text}: got {found:?} (total {total}), expected {page:?} (total {})",
                    expected.len()
                );
                self.report.add_violation("search: wrong matches", 1, example);
            }
        }
        Ok(latencies)
    }
}
