//! Workload `restart`: how long a server with a full store takes until it serves again.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use wukong_client::Outgoing;
use wukong_client::fresh::random;
use wukong_proto::{Flags, ReasonCode, Text};

use super::args::Args;
use super::channels::Channels;
use super::check::Flaws;
use super::first_ack::ask;
use super::message::Messages;
use super::report::Report;
use super::self_host::SelfHost;
use super::server::Process;
use super::target::Target;
use super::verify::{Expected, verify, verify_ends};
use super::{plan, targets};

/// What a filled store holds, written beside it.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Manifest {
    key: [u8; 16],
    channels: u64,
    messages: u64,
    payload: u64,
    /// Messages of the channel that is asked after each restart.
    probes: u64,
}

impl Manifest {
    // A store that an earlier version filled is used again: the name is of that time.
    const NAME: &'static str = "w10.json";

    fn read(dir: &Path) -> Option<Manifest> {
        let json: Value = serde_json::from_slice(&fs::read(dir.join(Manifest::NAME)).ok()?).ok()?;
        let key = u128::from_str_radix(json["key"].as_str()?, 16).ok()?.to_be_bytes();
        let number = |name: &str| json[name].as_u64();
        Some(Manifest {
            key,
            channels: number("channels")?,
            messages: number("messages")?,
            payload: number("payload")?,
            probes: number("probes")?,
        })
    }

    fn write(&self, dir: &Path) -> Result<(), String> {
        let path: PathBuf = dir.join(Manifest::NAME);
        let json = json!({
            "key": format!("{:032x}", u128::from_be_bytes(self.key)), "channels": self.channels,
            "messages": self.messages, "payload": self.payload, "probes": self.probes,
        });
        fs::write(&path, json.to_string()).map_err(|e| format!("{}: {e}", path.display()))
    }

    /// What every channel must hold: the messages were dealt out by turns.
    fn expected(&self, messages: &Messages) -> Vec<Expected> {
        let rooms = plan::lonely(&messages.run(), self.channels as usize).rooms;
        let count =
            |index: u32| self.messages / self.channels + u64::from(u64::from(index) < self.messages % self.channels);
        (0..).zip(&rooms).map(|(index, room)| Expected::written(index, room, count(index))).collect()
    }
}

/// Fills the store unless it is full already, then ends the server and starts it again `--repeat` times.
///
/// # Errors
/// No run took place.
pub fn run(args: &Args, target: &Target, host: &mut SelfHost, own_cpu: Option<usize>) -> Result<Report, String> {
    let mut report = Report::new("restart");
    let wanted = Manifest {
        key: random(),
        channels: args.channels() as u64,
        messages: args.messages(),
        payload: args.payload as u64,
        probes: 0,
    };
    let mut manifest = match Manifest::read(host.dir()) {
        Some(found) if (Manifest { key: wanted.key, probes: 0, ..found.clone() }) == wanted => found,
        Some(found) => {
            return Err(format!(
                "the store holds {} messages of {} bytes in {} channels: use --messages, --payload and --channels to \
                 match, or another --store",
                found.messages, found.payload, found.channels
            ));
        }
        None => {
            fill(target, &wanted, &mut report)?;
            wanted.write(host.dir())?;
            wanted
        }
    };
    let messages = Messages::new(manifest.key);
    let expected = manifest.expected(&messages);
    report.set("accepted", json!(manifest.messages));
    report.row("store", format!("{} messages, {} channels", manifest.messages, manifest.channels));

    let prober = format!("l{}p", messages.run());
    let token = target.set_tokens(std::slice::from_ref(&prober))?;
    let (mut flaws, mut slowest, mut restarts) = (Flaws::default(), 0.0_f64, Vec::new());
    // The channel that is asked exists before the first restart.
    let mut asked = probe(target, &messages, &mut manifest, &prober, &token, &mut flaws)?;
    for no in 1..=args.repeat() {
        manifest.write(host.dir())?;
        let begin = host.restart(args.kill, own_cpu)?;
        let ready = begin.elapsed().as_secs_f64();
        asked = asked && probe(target, &messages, &mut manifest, &prober, &token, &mut flaws)?;
        let acked = begin.elapsed().as_secs_f64();
        let resident = Process::of(host.pid()).and_then(|p| p.resident_bytes()).unwrap_or(0);
        eprintln!("restart {no}: ready after {ready:.3} s");
        report.row(
            &format!("restart {no}"),
            format!("ready after {ready:.3} s, first SENDACK after {acked:.3} s, {} MiB resident", resident >> 20),
        );
        slowest = slowest.max(ready);
        restarts.push(json!({ "ready_seconds": ready, "first_ack_seconds": acked, "resident_bytes": resident }));
        verify_ends(target, &messages, &expected, &mut flaws)?;
    }
    manifest.write(host.dir())?;
    let how = if args.kill { "SIGKILL" } else { "SIGTERM" };
    report.row("", format!("from the start of the process to /readyz; it was ended by {how}"));
    if args.verify && flaws.is_empty() {
        let found = verify(target, &messages, &expected, &mut flaws)?;
        report.row("stored", format!("{found} messages read back, each accepted one once, no gap"));
    }
    let written = report.json()["fill"].clone();
    report.set("figures", json!({ "restarts": restarts, "slowest_ready_seconds": slowest, "fill": written }));
    targets::restart(&mut report, manifest.messages, slowest);
    report.flaws(&flaws);
    Ok(report)
}

fn fill(target: &Target, wanted: &Manifest, report: &mut Report) -> Result<(), String> {
    let messages = Messages::new(wanted.key);
    let plan = plan::lonely(&messages.run(), wanted.channels as usize);
    let begin = Instant::now();
    let mut channels = Channels::start(target, messages, plan, wanted.payload as usize)?;
    let mut told = 0;
    channels.write(wanted.messages - wanted.channels, &mut |sent| {
        if sent >= told + wanted.messages / 20 {
            told = sent;
            eprintln!("{sent} of {} messages written, {:.0} s", wanted.messages, begin.elapsed().as_secs_f64());
        }
    })?;
    let accepted = channels.accepted();
    let (flaws, _) = channels.finish();
    report.flaws(&flaws);
    if accepted != wanted.messages || report.failed() {
        return Err(format!("{accepted} of {} messages were accepted: {:?}", wanted.messages, flaws.examples()));
    }
    let (seconds, written) = (begin.elapsed().as_secs_f64(), target.process.and_then(|p| p.written_bytes().ok()));
    let rate = accepted as f64 / seconds;
    let each = written.map(|bytes| format!(", {} bytes written per message", bytes / accepted)).unwrap_or_default();
    report.row("written", format!("{accepted} messages in {seconds:.0} s, {rate:.0}/s{each}"));
    report.set("fill", json!({ "seconds": seconds, "written_bytes": written }));
    Ok(())
}

/// Logs one user in and sends one message; its seq must follow the one before the restart. False: no SENDACK came.
fn probe(
    target: &Target,
    messages: &Messages,
    manifest: &mut Manifest,
    uid: &String,
    token: &str,
    flaws: &mut Flaws,
) -> Result<bool, String> {
    let mut net = target.log_in(target.logins(std::slice::from_ref(uid), token))?;
    let (no, mut payload) = (manifest.probes, vec![0; manifest.payload as usize]);
    let index = manifest.channels as u32;
    messages.payload(index, no, &mut payload);
    let message = Outgoing {
        client_seq: no as u32 + 1,
        client_msg_no: &messages.name(index, no),
        channel_id: &Text::from(format!("{uid}eer")),
        channel_type: 1,
        flags: Flags::RED_DOT,
        payload: &payload,
    };
    match ask(&mut net, &message, Duration::from_secs(30))? {
        Some((ack, _)) if ack.reason == ReasonCode::SUCCESS && ack.message_seq == no + 1 => {
            manifest.probes += 1;
            Ok(true)
        }
        Some((ack, _)) => {
            flaws.add("wrong SENDACK", || format!("message {no} of {uid}: {ack:?}, expected seq {}", no + 1));
            manifest.probes += 1;
            Ok(true)
        }
        None => {
            flaws.add("no SENDACK", || format!("message {no} of {uid} after 30 s"));
            Ok(false)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_manifest_comes_back_and_says_what_is_stored() {
        let dir = std::env::temp_dir().join(format!("restart-{:x}", u64::from_be_bytes(random())));
        fs::create_dir(&dir).unwrap();
        let manifest = Manifest { key: random(), channels: 3, messages: 10, payload: 64, probes: 2 };
        assert_eq!(Manifest::read(&dir), None);
        manifest.write(&dir).unwrap();
        assert_eq!(Manifest::read(&dir).as_ref(), Some(&manifest));
        fs::remove_dir_all(&dir).unwrap();
        let counts: Vec<u64> = manifest.expected(&Messages::new(manifest.key)).iter().map(Expected::accepted).collect();
        assert_eq!(counts, [4, 3, 3]);
    }
}
