//! Workload `search`: what it takes to index messages, and how long a query takes then. Every answer is checked.

use std::ops::Range;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use serde_json::{Value, json};
use wukong_api::ids::channel_type::GROUP;
use wukong_client::blocking::Api;
use wukong_client::{Event, Outgoing};
use wukong_proto::{Flags, ReasonCode, Text};

use super::args::Args;
use super::corpus::{Corpus, VOCABULARY, Word};
use super::net::What;
use super::phase::latency;
use super::report::{Report, latency_json, latency_row};
use super::target::Target;
use wukong_client::search::{COUNTED, PAGE_DEFAULT, ROUTE, Status};

const WRITER: &str = "writer";
/// Who searches, and in how many of the groups they are.
const READERS: [(&str, usize); 2] = [("few", 10), ("many", 500)];
/// What they search for: the ranks of the words, and whether there are two.
const QUERIES: [(&str, Range<usize>, bool); 3] =
    [("common", 0..10, false), ("rare", 1_000..VOCABULARY, false), ("two", 0..100, true)];
/// Messages without a SENDACK.
const WINDOW: u64 = 1_000;
/// A server that makes no progress for so long is given up.
const STALL_MAX: Duration = Duration::from_secs(60);
const LOOK: Duration = Duration::from_millis(50);

/// Writes messages and waits for the index, has it rebuilt, and asks one query after the other.
///
/// # Errors
/// No run took place.
pub fn run(args: &Args, target: &Target) -> Result<Report, String> {
    let (api, count, groups) = (target.api("search")?, args.messages(), args.channels());
    let members = |no| READERS.iter().filter(|(_, groups)| no < *groups).map(|(uid, _)| *uid).chain([WRITER]).collect();
    target.make_groups(&(0..groups).map(|no| (format!("g{no}"), GROUP, members(no))).collect::<Vec<_>>())?;
    indexed(&api, 0)?;

    let (mut report, mut corpus, start) = (Report::new("search"), Corpus::default(), Instant::now());
    let (payloads, surely_newer) = write(target, &mut corpus, count, groups)?;
    let written = start.elapsed().as_secs_f64();
    let (live_bytes, live) = (indexed(&api, count)?, start.elapsed().as_secs_f64());
    let start = Instant::now();
    api.post("/search/rebuild", &()).map_err(|e| format!("POST /search/rebuild: {e}"))?;
    let (bytes, rebuilt) = (indexed(&api, count)?, start.elapsed().as_secs_f64());

    let size = |bytes: u64| format!("{:.1} MiB, {} bytes a message", bytes as f64 / f64::from(1 << 20), bytes / count);
    report
        .row("written", format!("{count} messages in {groups} groups in {written:.1} s; payloads: {}", size(payloads)));
    report.row("indexed", format!("{live:.1} s after the first was sent; {}", size(live_bytes)));
    report.row("rebuilt", format!("in {rebuilt:.1} s; {}", size(bytes)));
    let mut figures = json!({
        "written_seconds": written, "payload_bytes": payloads, "indexed_seconds": live, "indexed_bytes": live_bytes,
        "rebuilt_seconds": rebuilt, "rebuilt_bytes": bytes,
    });
    let mut asking = Asking { api, corpus, surely_newer, report, all: latency() };
    for reader in READERS {
        for (name, ranks, two) in QUERIES {
            let took = asking.series(reader, &ranks, two, args.repeat())?;
            asking.report.row(&format!("{} groups, {name}", reader.1.min(groups)), latency_row(&took));
            figures[format!("{}_{name}", reader.0)] = latency_json(&took);
        }
    }
    let Asking { mut report, all, .. } = asking;
    report.row("all queries", latency_row(&all));
    figures["queries"] = latency_json(&all);
    figures["resident_bytes"] = json!(report.memory(target.process));
    report.set("figures", figures);
    report.note("closed loop: one query at a time, while nothing is written");
    Ok(report)
}

/// On one connection, so that ids rise with the numbers of the messages. Returns the bytes of the payloads, and `Asking::surely_newer`.
fn write(target: &Target, corpus: &mut Corpus, count: u64, groups: usize) -> Result<(u64, Vec<usize>), String> {
    let mut surely_newer = vec![0; count as usize];
    let mut net = target.log_in_all(&[WRITER.to_owned()])?;
    let (mut sent, mut acked, mut bytes, mut heard, mut happened) = (0, 0, 0, Instant::now(), Vec::new());
    while acked < count {
        while sent < count.min(acked + WINDOW) {
            let (group, text) = corpus.message(groups);
            let payload = json!({ "type": 1, "content": text }).to_string();
            let message = Outgoing {
                client_seq: sent as u32 + 1,
                client_msg_no: &Text::from(sent.to_string()),
                channel_id: &Text::from(format!("g{group}")),
                channel_type: GROUP,
                flags: Flags::RED_DOT,
                payload: payload.as_bytes(),
            };
            net.send(0, &message).map_err(|e| e.to_string())?;
            (sent, bytes) = (sent + 1, bytes + payload.len() as u64);
        }
        net.flush();
        net.poll(LOOK, &mut happened).map_err(|e| format!("epoll: {e}"))?;
        for event in happened.drain(..) {
            match event.what {
                What::Event(Event::SendAck(ack)) if ack.reason == ReasonCode::SUCCESS => {
                    let number = (ack.client_seq as usize).wrapping_sub(1);
                    *surely_newer.get_mut(number).ok_or("a SENDACK came for no message")? = sent as usize;
                    (acked, heard) = (acked + 1, event.at);
                }
                What::Event(Event::SendAck(ack)) => return Err(format!("a message was refused: {}", ack.reason)),
                What::Lost(why) => return Err(why),
                What::Event(_) => {}
            }
        }
        if heard.elapsed() > STALL_MAX {
            return Err(format!("no SENDACK came after {acked} messages"));
        }
    }
    Ok((bytes, surely_newer))
}

/// Waits until the index has exactly so many messages. Returns its bytes.
fn indexed(api: &Api, count: u64) -> Result<u64, String> {
    let (mut had, mut moved) = (0, Instant::now());
    loop {
        let text = api.get("/search/status").map_err(|e| format!("GET /search/status: {e}"))?;
        let status: Status = serde_json::from_str(&text).map_err(|e| format!("GET /search/status: {e}"))?;
        if status.messages == count && !status.rebuilding {
            return Ok(status.bytes);
        }
        if status.messages != had {
            (had, moved) = (status.messages, Instant::now());
        } else if moved.elapsed() > STALL_MAX {
            return Err(format!("the index does not come to {count} messages: {text}"));
        }
        std::thread::sleep(LOOK);
    }
}

struct Asking {
    api: Api,
    corpus: Corpus,
    /// For each message, the first that was sent after its SENDACK. Those between may have reached their channels before it.
    surely_newer: Vec<usize>,
    report: Report,
    all: Histogram<u64>,
}

impl Asking {
    /// Each is one of the matches, which come last sent first, and stands before none that is surely newer.
    fn are_newest(&self, found: &[usize], matches: impl Iterator<Item = usize>) -> bool {
        let Some(oldest) = found.iter().min() else { return true };
        let mut left: Vec<usize> = matches.take_while(|number| number >= oldest).collect();
        found.iter().all(|number| {
            let fits = left.contains(number) && left[0] < self.surely_newer[*number];
            left.retain(|other| other != number);
            fits
        })
    }

    /// Queries of one kind, in both scripts by turns, with the members that a real back end gives.
    fn series(
        &mut self,
        (uid, groups): (&str, usize),
        ranks: &Range<usize>,
        two: bool,
        count: usize,
    ) -> Result<Histogram<u64>, String> {
        let mut took = latency();
        for chinese in [false, true].into_iter().cycle().take(count) {
            let [one, other] = [(); 2].map(|()| Word { chinese, rank: ranks.start + self.corpus.below(ranks.len()) });
            let (words, text) =
                if two { ([one, other], format!("{} {}", one.text(), other.text())) } else { ([one, one], one.text()) };
            let body =
                json!({ "uid": uid, "payload": { "content": text, "name": text }, "highlights": ["payload.content"] });
            let start = Instant::now();
            let answer = self.api.post(ROUTE, &body).map_err(|e| format!("POST {ROUTE}: {e}"))?;
            let micros = (start.elapsed().as_micros() as u64).max(1);
            took.saturating_record(micros);
            self.all.saturating_record(micros);

            let right: Vec<usize> = self.corpus.matches(words, groups).take(COUNTED).collect();
            let number = |message: &Value| message["client_msg_no"].as_str()?.parse::<usize>().ok();
            let found: Vec<usize> = answer["messages"].as_array().into_iter().flatten().filter_map(number).collect();
            let (page, total) = (&right[..right.len().min(PAGE_DEFAULT)], &answer["total"]);
            if found.len() != page.len()
                || !self.are_newest(&found, self.corpus.matches(words, groups))
                || *total != right.len()
            {
                let example = format!("{uid}, {text}: {found:?} of {total}, and not {page:?} of {}", right.len());
                self.report.flaw("search: other matches", 1, example);
            }
        }
        Ok(took)
    }
}
