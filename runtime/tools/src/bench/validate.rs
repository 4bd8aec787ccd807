//! Rejects invalid values and combinations of the arguments of `wukongim bench` before a run starts.

use anyhow::{Result, anyhow, bail};

use super::args::{Args, Workload};
use super::messenger;
use super::plan::shared_pairs_max;
use super::sparse::ChannelState;

/// The maximum `--payload` in bytes. It equals this server's payload limit, which keeps an encrypted RECV within the 1
/// MiB that clients accept.
const PAYLOAD_MAX: usize = 700 * 1024;
/// The maximum number of channels or clients. The generator needs about 1 kB per channel.
const COUNT_MAX: usize = 10_000_000;
/// The maximum `--callers`.
const CALLERS_MAX: usize = 10_000;
/// The maximum `--idle`, `--warmup` and `--evict-timeout`, in seconds.
const WAIT_SECONDS_MAX: u64 = 86_400;
/// The maximum `--seconds`.
const RUN_SECONDS_MAX: u64 = 365 * 86_400;

/// Checks `args`.
///
/// # Errors
/// Fails with the invalid value and a remedy.
pub fn check_args(args: &Args) -> Result<()> {
    check_counts(args)?;
    check_values(args)?;
    check_shared_users(args)?;
    check_pacing(args)?;
    check_server(args)
}

fn check_counts(args: &Args) -> Result<()> {
    // `--users` comes first, because the default of `--channels` depends on it.
    for (name, count, min, max) in [
        ("--users", args.users(), 3, COUNT_MAX),
        ("--pairs", args.pairs, 1, COUNT_MAX),
        ("--conns", args.conns, 1, COUNT_MAX),
        ("--senders", args.senders, 1, COUNT_MAX),
        ("--channels", args.channels(), 1, COUNT_MAX),
        ("--receivers", args.receivers(), 1, COUNT_MAX),
        ("--callers", args.callers, 1, CALLERS_MAX),
    ] {
        if !(min..=max).contains(&count) {
            bail!("{name} {count}: expected {min} to {max}");
        }
    }
    Ok(())
}

fn check_values(args: &Args) -> Result<()> {
    let rate = args.rate();
    if !(rate.is_finite() && (0.01..=10_000_000.0).contains(&rate)) {
        bail!("--rate {rate}: expected 0.01 to 10,000,000 messages per second");
    }
    if args.seconds == 0 || args.repeat() == 0 || args.in_flight == Some(0) {
        bail!("--seconds, --repeat and --in-flight must be above 0");
    }
    if args.workload == Workload::OfflineGroup && args.members() <= args.receivers() {
        let members = args.members();
        let receivers = args.receivers();
        bail!("--members {members}: the group needs a sender and {receivers} receivers; raise it or lower --receivers");
    }
    if args.payload == 0 || args.payload > PAYLOAD_MAX {
        bail!("--payload {}: expected 1 to {PAYLOAD_MAX} bytes", args.payload);
    }
    if args.seconds > RUN_SECONDS_MAX {
        bail!("--seconds {}: expected at most {RUN_SECONDS_MAX}", args.seconds);
    }
    for (name, seconds) in [("--idle", args.idle), ("--warmup", args.warmup), ("--evict-timeout", args.evict_timeout)] {
        if seconds > WAIT_SECONDS_MAX {
            bail!("{name} {seconds}: expected at most {WAIT_SECONDS_MAX} seconds");
        }
    }
    if args.messages() < args.channels() as u64
        && matches!(args.workload, Workload::OfflineSync | Workload::Search | Workload::Sync | Workload::Aged)
    {
        bail!("--messages must be at least --channels, so that each channel has a message");
    }
    Ok(())
}

/// Checks that the users suffice to form the channels.
fn check_shared_users(args: &Args) -> Result<()> {
    let (name, channels) = match (args.workload, args.users) {
        (Workload::Sparse | Workload::Sync | Workload::Aged, _) => ("--channels", args.channels()),
        (Workload::Messenger, _) => return messenger::check_args(args),
        (Workload::Pairs, Some(_)) => ("--pairs", args.pairs),
        (_, Some(users)) => bail!("--users {users} applies only to sparse, sync, aged, pairs and messenger"),
        (_, None) => return Ok(()),
    };
    let users = args.users();
    if channels > shared_pairs_max(users) {
        let max = shared_pairs_max(users);
        bail!("{name} {channels}: {users} users form at most {max} channels; raise --users or lower {name}");
    }
    Ok(())
}

/// Checks that the workload supports the selected way to pace its load.
fn check_pacing(args: &Args) -> Result<()> {
    use Workload::{Aged, FanOut, HttpSend, Messenger, OfflineGroup, Pairs, Sparse, Sync};
    if matches!(args.workload, HttpSend | Sync) && (args.rate.is_some() || args.saturate || args.in_flight.is_some()) {
        bail!("http-send and sync are closed loop: use --callers instead of --rate, --saturate and --in-flight");
    }
    let is_paced = matches!(args.workload, Pairs | FanOut | Sparse | OfflineGroup | Aged | Messenger);
    if args.in_flight.is_some() && !is_paced {
        bail!("this workload does not support --in-flight: remove it");
    }
    if args.workload == Messenger && (args.rate.is_some() || args.saturate) {
        bail!("the messenger workload is closed loop: use --in-flight instead of --rate and --saturate");
    }
    if args.workload == Sparse && args.saturate {
        bail!("the sparse workload sends as fast as possible unless --rate is set: remove --saturate");
    }
    if args.workload == HttpSend && args.channels() < args.callers {
        let channels = args.channels();
        let callers = args.callers;
        bail!("--channels {channels}: each of the {callers} callers needs a channel; raise it or lower --callers");
    }
    Ok(())
}

/// Checks that the workload can run against the selected server.
fn check_server(args: &Args) -> Result<()> {
    if args.states.contains(&ChannelState::Restarted) && !args.self_host {
        bail!("--states restarted restarts the server: add --self-host");
    }
    if matches!(args.workload, Workload::Aged | Workload::Messenger) && !args.self_host {
        bail!("this workload starts and restarts its own server: add --self-host");
    }
    if args.workload == Workload::Search && !args.self_host {
        bail!("the search workload rebuilds the server's index: add --self-host");
    }
    if args.nodes > 1 && args.workload == Workload::Search {
        bail!("the search workload measures a single node: remove --nodes");
    }
    if args.nodes < 3 && args.workload == Workload::Failover {
        bail!("the failover workload kills a node of a local cluster: add --self-host --nodes 3");
    }
    let creates_groups = matches!(args.workload, Workload::FanOut | Workload::OfflineSync | Workload::OfflineGroup);
    let api_uses = [
        (creates_groups, "this workload creates groups"),
        (matches!(args.workload, Workload::HttpSend | Workload::Sync), "this workload sends its requests"),
        (args.verify, "--verify reads the channels back"),
        (args.token_auth, "--token-auth stores tokens"),
    ];
    match api_uses.iter().find(|(needed, _)| *needed && !args.self_host && args.http.is_none()) {
        Some((_, purpose)) => Err(anyhow!("{purpose} through the HTTP API: add --http host:port")),
        None => Ok(()),
    }
}
