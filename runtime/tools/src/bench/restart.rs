//! The `restart` workload: measures how long a server with many stored messages takes to become ready after a restart.
//!
//! The workload first fills the store (the server's data directory) with messages. After each restart, it sends one
//! probe message to a separate probe channel, to check that the server accepts messages again.

use anyhow::{Context, Result, bail};
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::json;
use wukong_client::OutgoingMessage;
use wukong_client::sys::random;
use wukong_proto::{Flags, ReasonCode, Text};

use super::args::Args;
use super::channels::ChannelLoad;
use super::check::Violations;
use super::first_ack::send_and_wait;
use super::message::MessageFactory;
use super::report::Report;
use super::self_host::LocalServer;
use super::server::Process;
use super::target::Target;
use super::verify::{ExpectedChannel, verify_and_report, verify_last_messages};
use super::{plan, thresholds};

/// Describes the contents of a filled store. It is saved next to the data, so that later runs can reuse the store.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
struct StoreManifest {
    /// The key of the `MessageFactory` that generated the messages.
    key: [u8; 16],
    channels: u64,
    messages: u64,
    /// The payload size in bytes.
    payload: u64,
    /// The number of messages in the probe channel, which gets one message before the first restart and one after each
    /// restart.
    probes: u64,
}

impl StoreManifest {
    const FILE_NAME: &'static str = "restart.json";

    /// Reads the manifest in `dir`. Returns `None` if it is missing or malformed.
    fn read(dir: &Path) -> Option<StoreManifest> {
        serde_json::from_slice(&fs::read(dir.join(StoreManifest::FILE_NAME)).ok()?).ok()
    }

    fn write(&self, dir: &Path) -> Result<()> {
        let path = dir.join(StoreManifest::FILE_NAME);
        fs::write(&path, serde_json::to_vec(self)?).with_context(|| format!("{}", path.display()))
    }

    /// Returns the expected contents of each channel. The messages were distributed round-robin over the channels.
    fn expected(&self, messages: &MessageFactory) -> Vec<ExpectedChannel> {
        let specs = plan::offline_pairs(&messages.run_id(), self.channels as usize).channels;
        let count =
            |index: u32| self.messages / self.channels + u64::from(u64::from(index) < self.messages % self.channels);
        (0..).zip(&specs).map(|(index, spec)| ExpectedChannel::all_accepted(index, spec, count(index))).collect()
    }
}

/// Fills the store unless an earlier run did, and then restarts the server `--repeat` times.
///
/// # Errors
/// Fails if the store cannot be filled or was filled with other parameters, or if a restart or request fails.
pub fn run(args: &Args, target: &Target, host: &mut LocalServer, pin_cpu: Option<usize>) -> Result<Report> {
    let mut report = Report::new("restart");
    let requested = StoreManifest {
        key: random(),
        channels: args.channels() as u64,
        messages: args.messages(),
        payload: args.payload as u64,
        probes: 0,
    };
    let mut manifest = match StoreManifest::read(host.dir()) {
        Some(existing) if (StoreManifest { key: requested.key, probes: 0, ..existing.clone() }) == requested => {
            existing
        }
        Some(existing) => {
            bail!(
                "the store has {} messages of {} bytes in {} channels: set --messages, --payload and --channels to \
                 match, or use another --store",
                existing.messages,
                existing.payload,
                existing.channels
            );
        }
        None => {
            fill(target, &requested, &mut report)?;
            requested.write(host.dir())?;
            requested
        }
    };
    let messages = MessageFactory::new(manifest.key);
    let expected = manifest.expected(&messages);
    report.set("accepted", json!(manifest.messages));
    report.add_row("store", format!("{} messages, {} channels", manifest.messages, manifest.channels));

    let probe_uid = format!("l{}p", messages.run_id());
    let token = target.set_tokens(std::slice::from_ref(&probe_uid))?;
    let mut violations = Violations::default();
    let mut slowest = 0.0_f64;
    let mut restarts = Vec::new();
    // Create the probe channel before the first restart.
    let mut probe_acked = probe(target, &messages, &mut manifest, &probe_uid, &token, &mut violations)?;
    for no in 1..=args.repeat() {
        manifest.write(host.dir())?;
        let launched_at = LocalServer::restart(std::slice::from_mut(host), args.kill, pin_cpu)?;
        let ready_secs = launched_at.elapsed().as_secs_f64();
        probe_acked = probe_acked && probe(target, &messages, &mut manifest, &probe_uid, &token, &mut violations)?;
        let first_ack_secs = launched_at.elapsed().as_secs_f64();
        let resident = Process::from_pid(host.pid()).and_then(|p| p.resident_bytes()).unwrap_or(0);
        eprintln!("restart {no}: ready after {ready_secs:.3} s");
        report.add_row(
            &format!("restart {no}"),
            format!(
                "ready after {ready_secs:.3} s, first SENDACK after {first_ack_secs:.3} s, {} MiB resident",
                resident >> 20
            ),
        );
        slowest = slowest.max(ready_secs);
        restarts.push(
            json!({ "ready_seconds": ready_secs, "first_ack_seconds": first_ack_secs, "resident_bytes": resident }),
        );
        verify_last_messages(target, &messages, &expected, &mut violations)?;
    }
    manifest.write(host.dir())?;
    let signal = if args.kill { "SIGKILL" } else { "SIGTERM" };
    report.add_row("", format!("measured from process start to /readyz, after stopping the server with {signal}"));
    if args.verify {
        verify_and_report(target, &messages, &expected, &mut violations, &mut report)?;
    }
    let fill_results = report.json()["fill"].clone();
    report.set("results", json!({ "restarts": restarts, "slowest_ready_seconds": slowest, "fill": fill_results }));
    thresholds::check_restart(&mut report, manifest.messages, slowest);
    report.add_violations(&violations);
    Ok(report)
}

/// Sends the messages that `requested` describes, and adds the write rate to `report`.
fn fill(target: &Target, requested: &StoreManifest, report: &mut Report) -> Result<()> {
    let messages = MessageFactory::new(requested.key);
    let plan = plan::offline_pairs(&messages.run_id(), requested.channels as usize);
    let start = Instant::now();
    let mut channels = ChannelLoad::start(target, messages, plan, requested.payload as usize)?;
    let mut last_reported = 0;
    // `ChannelLoad::start` has already sent one message to each channel.
    channels.fill(requested.messages - requested.channels, &mut |sent| {
        if sent >= last_reported + requested.messages / 20 {
            last_reported = sent;
            eprintln!("{sent} of {} messages written, {:.0} s", requested.messages, start.elapsed().as_secs_f64());
        }
    })?;
    let accepted = channels.accepted();
    let (violations, _) = channels.finish();
    report.add_violations(&violations);
    if accepted != requested.messages || report.has_failed() {
        bail!(
            "failed to fill the store: {accepted} of {} messages were accepted; violations: {:?}",
            requested.messages,
            violations.examples()
        );
    }
    let seconds = start.elapsed().as_secs_f64();
    let written = target.process.and_then(|p| p.written_bytes().ok());
    let rate = accepted as f64 / seconds;
    let per_message =
        written.map(|bytes| format!(", {} bytes written per message", bytes / accepted)).unwrap_or_default();
    report.add_row("written", format!("{accepted} messages in {seconds:.0} s, {rate:.0}/s{per_message}"));
    report.set("fill", json!({ "seconds": seconds, "written_bytes": written }));
    Ok(())
}

/// Logs in as `uid` and sends one message to the probe channel. Records a violation unless the server accepts the
/// message with the channel's next seq. Returns `false` if no SENDACK arrives within 30 s.
fn probe(
    target: &Target,
    messages: &MessageFactory,
    manifest: &mut StoreManifest,
    uid: &String,
    token: &str,
    violations: &mut Violations,
) -> Result<bool> {
    let mut net = target.log_in(target.logins(std::slice::from_ref(uid), token))?;
    let no = manifest.probes;
    let mut payload = vec![0; manifest.payload as usize];
    // The probe channel uses the first index after those of the filled channels.
    let index = manifest.channels as u32;
    messages.fill_payload(index, no, &mut payload);
    let message = OutgoingMessage {
        client_seq: no as u32 + 1,
        client_msg_no: &messages.client_msg_no(index, no),
        // `uid` ends in "p", so the recipient's uid ends in "peer".
        channel_id: &Text::from(format!("{uid}eer")),
        channel_type: 1,
        flags: Flags::RED_DOT,
        payload: &payload,
    };
    match send_and_wait(&mut net, &message, Duration::from_secs(30))? {
        Some((ack, _)) if ack.reason == ReasonCode::SUCCESS && ack.message_seq == no + 1 => {
            manifest.probes += 1;
            Ok(true)
        }
        Some((ack, _)) => {
            violations.add("wrong SENDACK", || format!("message {no} of {uid}: {ack:?}, expected seq {}", no + 1));
            manifest.probes += 1;
            Ok(true)
        }
        None => {
            violations.add("no SENDACK", || format!("message {no} of {uid} after 30 s"));
            Ok(false)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manifest_round_trips_and_gives_expected_counts() {
        let dir = tempfile::tempdir().unwrap();
        let manifest = StoreManifest { key: random(), channels: 3, messages: 10, payload: 64, probes: 2 };
        assert_eq!(StoreManifest::read(dir.path()), None);
        manifest.write(dir.path()).unwrap();
        assert_eq!(StoreManifest::read(dir.path()).as_ref(), Some(&manifest));
        let counts: Vec<u64> =
            manifest.expected(&MessageFactory::new(manifest.key)).iter().map(ExpectedChannel::accepted).collect();
        assert_eq!(counts, [4, 3, 3]);
    }
}
