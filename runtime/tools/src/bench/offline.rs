//! The `offline-sync` workload: measures how fast a user who was offline can sync conversations and read messages.

use anyhow::{Context, Result};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use wukong_types::conversations::{ConversationItem, SyncConversationsRequest, SyncViewerParam};
use wukong_types::op::SyncConversations;
use wukong_types::operation::Operation;

use super::args::Args;
use super::channels::ChannelLoad;
use super::check::Violations;
use super::message::MessageFactory;
use super::phase::new_latency;
use super::plan;
use super::report::{Report, latency_json, latency_row};
use super::server::Counters;
use super::target::Target;
use super::verify::{ExpectedChannel, verify};

/// Sends messages to an offline user, syncs the user's conversations `--repeat` times, and reads every message once.
///
/// # Errors
/// Fails if a login or an API request fails, or if the messages cannot be sent.
pub fn run(args: &Args, target: &Target, messages: &MessageFactory) -> Result<Report> {
    let reader = format!("o{}reader", messages.run_id());
    let conversations = args.channels();
    let plan = plan::offline_sync(target, &messages.run_id(), &reader, conversations)?;
    let mut channels = ChannelLoad::start(target, messages.clone(), plan, args.payload)?;
    // `ChannelLoad::start` has already sent one message to each conversation.
    channels.fill(args.messages() - conversations as u64, &mut |sent| eprintln!("{sent} messages written"))?;
    let mut report = Report::new("offline-sync");
    let accepted = channels.accepted();
    report.set("accepted", json!(accepted));
    let (mut violations, expected) = channels.finish();

    let api = target.api("offline-sync")?;
    let metrics = target.metrics();
    let skipped_seqs = target.skipped_seqs();
    let before = metrics.as_deref().and_then(Counters::read);
    let cpu = || target.process.and_then(|p| p.cpu_seconds().ok());
    let cpu_before = cpu();
    let body = sync_request(&reader);
    let mut first_call = Duration::ZERO;
    let mut sync_latency = new_latency();
    let mut bytes = 0;
    for call in 0..args.repeat() {
        let start = Instant::now();
        let response = api.post_for_bytes("/conversation/sync", &body);
        let elapsed = start.elapsed();
        let response = response.context("POST /conversation/sync")?;
        bytes = response.len();
        if call == 0 {
            first_call = elapsed;
        }
        sync_latency.saturating_record((elapsed.as_micros() as u64).max(1));
        if call == 0 || call + 1 == args.repeat() {
            check_conversations(&response, messages, &expected, skipped_seqs, &mut violations);
        }
    }
    let sync_cpu = cpu_before.zip(cpu()).map(|(before, after)| after - before);

    let start = Instant::now();
    let message_count = verify(target, messages, &expected, &mut violations)?;
    let paging_secs = start.elapsed().as_secs_f64();

    report.add_row("written", format!("{accepted} messages in {conversations} conversations, half of them groups"));
    report.add_row("conversation sync", latency_row(&sync_latency));
    report.add_row(
        "",
        format!("{} calls, {bytes} bytes each; the first took {:.2} ms", args.repeat(), first_call.as_secs_f64() * 1e3),
    );
    if let Some(cpu) = sync_cpu {
        report.add_row("", format!("{:.2} ms of server CPU time per call", cpu * 1e3 / args.repeat() as f64));
    }
    report.add_row(
        "paging",
        format!("{message_count} messages read and checked in {paging_secs:.2} s, one channel at a time"),
    );
    let mut results = json!({
        "sync": latency_json(&sync_latency), "first_sync_us": first_call.as_micros() as u64, "sync_bytes": bytes,
        "sync_cpu_seconds": sync_cpu, "paged_seconds": paging_secs, "paged_messages": message_count,
    });
    results["resident_bytes"] = json!(report.add_memory(target.process));
    if let (Some(before), Some(after)) = (before, metrics.as_deref().and_then(Counters::read)) {
        results["server_counters"] = json!(after.since(&before));
    }
    report.set("results", results);
    report.add_violations(&violations);
    Ok(report)
}

/// Returns the body of a full sync with one message per conversation.
pub fn sync_request(uid: &str) -> Value {
    let user = SyncViewerParam { uid: uid.into(), peer_channel_id: false };
    SyncConversations::backend_body(&user, &SyncConversationsRequest { msg_count: 1, ..Default::default() })
}

/// Checks a `/conversation/sync` response. It must contain each expected conversation exactly once. In each
/// conversation, all messages of other users must be unread, and `recents` must hold only the last message. Each
/// channel starts after `skipped_seqs` unused seqs.
pub fn check_conversations(
    response: &[u8],
    messages: &MessageFactory,
    expected: &[ExpectedChannel],
    skipped_seqs: u64,
    violations: &mut Violations,
) {
    let Ok(list) = serde_json::from_slice::<Vec<ConversationItem<'_>>>(response) else {
        violations.add("sync: no list", || "the response to /conversation/sync is malformed".to_owned());
        return;
    };
    let mut missing: BTreeMap<_, _> = expected.iter().map(|e| (e.conversation_key(), e)).collect();
    for ConversationItem { channel_id, channel_type, last_msg_seq, unread, recents, .. } in &list {
        let key = (&**channel_id, *channel_type);
        let Some(expected) = missing.remove(&key) else {
            violations.add("sync: unexpected conversation", || format!("{key:?}"));
            continue;
        };
        let count = expected.accepted();
        if (*last_msg_seq, *unread) != (skipped_seqs + count, expected.unread()) {
            violations
                .add("sync: unread", || format!("{key:?}: {count} messages, last seq {last_msg_seq}, unread {unread}"));
        }
        let returned = recents.iter().map(|message| messages.parse_client_msg_no(message.client_msg_no.as_bytes()));
        if !returned.eq([Some(expected.last_message())]) {
            violations
                .add("sync: recents", || format!("{key:?}: expected the last of {count} messages, got {recents:?}"));
        }
    }
    for key in missing.keys() {
        violations.add("sync: missing conversation", || format!("{key:?}"));
    }
}

#[cfg(test)]
mod tests {
    use super::super::plan::ChannelSpec;
    use super::*;

    fn row(messages: &MessageFactory, id: &str, index: u32, last: u64, unread: u64) -> Value {
        let client_msg_no = messages.client_msg_no(index, last - 1).to_string().into();
        let recents = vec![wukong_types::messages::Message { client_msg_no, ..Default::default() }];
        let (channel_id, last_msg_seq) = (id.into(), last);
        json!(ConversationItem { channel_id, channel_type: 2, unread, last_msg_seq, recents, ..Default::default() })
    }

    #[test]
    fn conversation_list_must_be_complete_and_correct() {
        let messages = MessageFactory::new([5; 16]);
        let spec = |id: &str| ChannelSpec {
            send_channel_id: id.into(),
            recv_channel_id: id.into(),
            channel_type: 2,
            senders: vec![0],
            receivers: vec![],
            reader: "u".into(),
        };
        let expected =
            [ExpectedChannel::all_accepted(0, &spec("g0"), 3), ExpectedChannel::all_accepted(1, &spec("g1"), 2)];
        let kinds = |list: Value| {
            let mut violations = Violations::default();
            check_conversations(list.to_string().as_bytes(), &messages, &expected, 0, &mut violations);
            violations.counts().keys().copied().collect::<Vec<_>>()
        };
        let row = |id, index, last, unread| row(&messages, id, index, last, unread);
        assert_eq!(kinds(json!([row("g1", 1, 2, 2), row("g0", 0, 3, 3)])), [""; 0]);
        assert_eq!(kinds(json!([row("g1", 1, 2, 2)])), ["sync: missing conversation"]);
        assert_eq!(kinds(json!([row("g1", 1, 2, 2), row("g0", 0, 3, 1)])), ["sync: unread"]);
        assert_eq!(kinds(json!([row("g1", 1, 2, 2), row("g0", 0, 2, 3)])), ["sync: recents", "sync: unread"]);
        assert_eq!(kinds(json!([row("g1", 1, 2, 2), row("g0", 1, 3, 3)])), ["sync: recents"]);
        let twice = json!([row("g1", 1, 2, 2), row("g0", 0, 3, 3), row("g0", 0, 3, 3)]);
        assert_eq!(kinds(twice), ["sync: unexpected conversation"]);
        assert_eq!(kinds(json!({})), ["sync: no list"]);
    }
}
