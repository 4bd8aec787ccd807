//! Workload `offline-sync`: what a user finds who was away while many wrote to them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::args::Args;
use super::channels::Channels;
use super::check::Flaws;
use super::message::Messages;
use super::phase::latency;
use super::report::{Report, latency_json, latency_row};
use super::server::Counters;
use super::target::Target;
use super::verify::{Expected, verify};
use super::{plan, targets};

/// Writes to a user who is away, then asks for their conversations again and again, and reads every message once.
///
/// # Errors
/// No run took place.
pub fn run(args: &Args, target: &Target, messages: &Messages) -> Result<Report, String> {
    let (reader, conversations) = (format!("o{}reader", messages.run()), args.channels());
    let plan = plan::offline(target, &messages.run(), &reader, conversations)?;
    let mut channels = Channels::start(target, messages.clone(), plan, args.payload)?;
    channels.write(args.messages() - conversations as u64, &mut |sent| eprintln!("{sent} messages written"))?;
    let mut report = Report::new("offline-sync");
    let accepted = channels.accepted();
    report.set("accepted", json!(accepted));
    let (mut flaws, expected) = channels.finish();

    let api = target.api("offline-sync")?;
    let metrics = target.metrics();
    let before = metrics.as_deref().and_then(Counters::read);
    let cpu = || target.process.and_then(|p| p.cpu_seconds().ok());
    let cpu_before = cpu();
    let body = json!({ "uid": reader, "version": 0, "last_msg_seqs": "", "msg_count": 1 });
    let (mut first, mut sync, mut bytes) = (Duration::ZERO, latency(), 0);
    for call in 0..args.repeat() {
        let start = Instant::now();
        let answer = api.post_for_bytes("/conversation/sync", &body);
        let took = start.elapsed();
        let answer = answer.map_err(|e| format!("POST /conversation/sync: {e}"))?;
        bytes = answer.len();
        if call == 0 {
            first = took;
        }
        sync.saturating_record((took.as_micros() as u64).max(1));
        if call == 0 || call + 1 == args.repeat() {
            let list = serde_json::from_slice(&answer).unwrap_or(Value::Null);
            check(&list, messages, &expected, &mut flaws);
        }
    }
    let sync_cpu = cpu_before.zip(cpu()).map(|(before, after)| after - before);

    let start = Instant::now();
    let found = verify(target, messages, &expected, &mut flaws)?;
    let paged = start.elapsed().as_secs_f64();

    report.row("written", format!("{accepted} messages in {conversations} conversations, half of them groups"));
    report.row("conversation sync", latency_row(&sync));
    report.row(
        "",
        format!("{} calls, {bytes} bytes each; the first took {:.2} ms", args.repeat(), first.as_secs_f64() * 1e3),
    );
    if let Some(cpu) = sync_cpu {
        report.row("", format!("{:.2} ms of the server's processor each", cpu * 1e3 / args.repeat() as f64));
    }
    report.row("paging", format!("{found} messages in {paged:.2} s, one channel after the other, each checked"));
    let mut figures = json!({
        "sync": latency_json(&sync), "first_sync_us": first.as_micros() as u64, "sync_bytes": bytes,
        "sync_cpu_seconds": sync_cpu, "paged_seconds": paged, "paged_messages": found,
    });
    figures["resident_bytes"] = json!(report.memory(target.process));
    if let (Some(before), Some(after)) = (before, metrics.as_deref().and_then(Counters::read)) {
        figures["server_counters"] = json!(after.since(&before));
    }
    report.set("figures", figures);
    targets::offline(&mut report, args, &sync, paged);
    report.flaws(&flaws);
    Ok(report)
}

/// Every conversation is there once, with all of its messages unread and the last of them shown.
fn check(list: &Value, messages: &Messages, expected: &[Expected], flaws: &mut Flaws) {
    let Some(list) = list.as_array() else {
        flaws.add("sync: no list", || "the answer to /conversation/sync is no array".to_owned());
        return;
    };
    let mut missing: BTreeMap<(&str, u64), &Expected> = expected.iter().map(|e| (e.seen_by_reader(), e)).collect();
    for row in list {
        let key = (row["channel_id"].as_str().unwrap_or(""), row["channel_type"].as_u64().unwrap_or(0));
        let Some(expected) = missing.remove(&key) else {
            flaws.add("sync: a conversation too many", || format!("{key:?}"));
            continue;
        };
        let count = expected.accepted();
        if (row["last_msg_seq"].as_u64(), row["unread"].as_u64()) != (Some(count), Some(count)) {
            flaws.add("sync: unread", || {
                format!("{key:?}: {count} messages, last_msg_seq {}, unread {}", row["last_msg_seq"], row["unread"])
            });
        }
        let recents = row["recents"].as_array().map_or(&[][..], Vec::as_slice);
        let shown = recents.iter().map(|row| messages.parse(row["client_msg_no"].as_str().unwrap_or("").as_bytes()));
        if !shown.eq([Some(expected.last())]) {
            flaws.add("sync: recents", || format!("{key:?}: not the last message of {count}: {recents:?}"));
        }
    }
    for key in missing.keys() {
        flaws.add("sync: a conversation is missing", || format!("{key:?}"));
    }
}

#[cfg(test)]
mod tests {
    use super::super::plan::Room;
    use super::*;

    fn row(messages: &Messages, id: &str, index: u32, last: u64, unread: u64) -> Value {
        let recents = json!([{ "client_msg_no": messages.name(index, last - 1).as_str() }]);
        json!({ "channel_id": id, "channel_type": 2, "unread": unread, "last_msg_seq": last, "recents": recents })
    }

    #[test]
    fn a_list_must_be_complete_and_right() {
        let messages = Messages::new([5; 16]);
        let room = |id: &str| Room {
            to: id.into(),
            seen_as: id.into(),
            kind: 2,
            senders: vec![0],
            receivers: vec![],
            reader: "u".into(),
        };
        let expected = [Expected::written(0, &room("g0"), 3), Expected::written(1, &room("g1"), 2)];
        let kinds = |list: Value| {
            let mut flaws = Flaws::default();
            check(&list, &messages, &expected, &mut flaws);
            flaws.counts().keys().copied().collect::<Vec<_>>()
        };
        let row = |id, index, last, unread| row(&messages, id, index, last, unread);
        assert_eq!(kinds(json!([row("g1", 1, 2, 2), row("g0", 0, 3, 3)])), [""; 0]);
        assert_eq!(kinds(json!([row("g1", 1, 2, 2)])), ["sync: a conversation is missing"]);
        assert_eq!(kinds(json!([row("g1", 1, 2, 2), row("g0", 0, 3, 1)])), ["sync: unread"]);
        assert_eq!(kinds(json!([row("g1", 1, 2, 2), row("g0", 0, 2, 3)])), ["sync: recents", "sync: unread"]);
        assert_eq!(kinds(json!([row("g1", 1, 2, 2), row("g0", 1, 3, 3)])), ["sync: recents"]);
        let twice = json!([row("g1", 1, 2, 2), row("g0", 0, 3, 3), row("g0", 0, 3, 3)]);
        assert_eq!(kinds(twice), ["sync: a conversation too many"]);
        assert_eq!(kinds(json!({})), ["sync: no list"]);
    }
}
