//! Rejects values that are valid by themselves, but cannot work with another setting, a built-in limit or this host
//! (docs/reference/configuration.md, "Settings that cannot work").
//!
//! Version 0.1.0 accepted most of these values, and its configurations must start until the upgrade to feature level 2.
//! Each rule therefore also replaces the value with one that works. The texts of the shared settings stay as
//! configured, so that they equal those of the other nodes.

use crate::node::NodeConfig;
use anyhow::{Result, anyhow, bail};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use wukong_api::bootstrap::BootstrapPlan;
use wukong_api::limits::SYNC_CHUNK_BYTES;
use wukong_api::store::levels::FIRST_LEVEL;
use wukong_core::notification_limits::NOTIFICATION_AGE_MAX_MS;
use wukong_storage::{BulkDb, RESERVE_BYTES_MIN, free_space};
use wukong_util::resources::Resources;

const MIB: u64 = 1 << 20;
/// The largest RECV frame that clients accept, in bytes.
const RECV_BYTES_MAX: u64 = MIB;
/// The lowest rate of bulk sync and of the scrub, in bytes per second. Both pause after each chunk for the time that
/// the chunk takes at their rate, which would be days if the unit of the rate were omitted.
const RATE_MIN: u64 = SYNC_CHUNK_BYTES as u64 / 8;
/// The longest `notifications.delay`. It leaves half of a notification's lifetime for its delivery.
const NOTIFICATION_DELAY_MAX: Duration = Duration::from_millis(NOTIFICATION_AGE_MAX_MS / 2);
/// The longest `files.uploadTimeout`.
const UPLOAD_TIMEOUT_MAX: Duration = Duration::from_secs(86_400);

/// A function that checks the configuration, and replaces a value that cannot work.
type Rule = fn(&mut NodeConfig, Host) -> Option<Violation>;

const RULES: &[Rule] = &[
    check_reserve_min,
    check_disk_size,
    check_memory,
    check_output_buffer,
    check_activations,
    check_sync_rate,
    check_scrub_rate,
    check_notification_delay,
    check_session_lifetime,
    check_file_size,
    check_upload_timeout,
    check_ports,
    check_peer_addrs,
];

/// The resources with which the settings must work.
#[derive(Clone, Copy)]
struct Host {
    memory_bytes: u64,
    /// The size of the data directory's disk. `None` if it is unknown.
    disk_bytes: Option<u64>,
    has_database: bool,
}

/// A value that cannot work.
struct Violation {
    /// The values, their effect and the remedy.
    message: String,
    fallback: Fallback,
}

/// The treatment of a [`Violation`] at the first feature level.
enum Fallback {
    /// The node uses this value instead.
    Replaced(String),
    /// No other value is better, so the node uses the configured one.
    Unchanged,
    /// Version 0.1.0 did not start with the value either.
    Rejected,
}

impl Violation {
    fn new(message: String, fallback: Fallback) -> Option<Self> {
        Some(Self { message, fallback })
    }

    /// Returns the warning for a node that starts despite the violation, or `None` if no node does.
    fn warning(&self) -> Option<String> {
        let effect = match &self.fallback {
            Fallback::Replaced(value) => format!("The server uses {value} instead, but"),
            Fallback::Unchanged => "The server starts, but".to_owned(),
            Fallback::Rejected => return None,
        };
        Some(format!("{} {effect} rejects `wukongim cluster upgrade` until you correct this.", self.message))
    }
}

/// Checks `config` before a start. Returns a warning for each violation that is tolerated at the first feature level.
///
/// # Errors
/// Fails with one line for each other violation.
pub fn check_at_start(config: &mut NodeConfig) -> Result<Vec<String>> {
    let host = Host::measure(config);
    let violations = apply_rules(config, host);
    // Reading the level opens the database, which only a violation justifies.
    let is_tolerated = !violations.is_empty() && is_at_first_level(config, host);
    // An empty node does not know the level of its cluster yet.
    let may_be_tolerated =
        !host.has_database && config.peers.is_some() && violations.iter().all(|found| found.warning().is_some());
    let hint = "To join a cluster at feature level 1 with these values, set cluster.maxFeatureLevel: 1.";
    let result = into_warnings(violations, |_| is_tolerated);
    result.map_err(|error| if may_be_tolerated { anyhow!("{error}\n{hint}") } else { error })
}

/// Checks `config` before a reload. Tolerates only the violations that are among the `startup_warnings`.
///
/// # Errors
/// Fails with one line for each other violation.
pub fn check_at_reload(config: &mut NodeConfig, startup_warnings: &[String]) -> Result<()> {
    let host = Host::measure(config);
    let violations = apply_rules(config, host);
    into_warnings(violations, |warning| startup_warnings.contains(warning)).map(drop)
}

fn apply_rules(config: &mut NodeConfig, host: Host) -> Vec<Violation> {
    RULES.iter().filter_map(|rule| rule(config, host)).collect()
}

fn into_warnings(violations: Vec<Violation>, is_tolerated: impl Fn(&String) -> bool) -> Result<Vec<String>> {
    let mut warnings = Vec::new();
    let mut errors = Vec::new();
    for violation in violations {
        match violation.warning().filter(&is_tolerated) {
            Some(warning) => warnings.push(warning),
            None => errors.push(violation.message),
        }
    }
    if !errors.is_empty() {
        bail!("{}", errors.join("\n"));
    }
    Ok(warnings)
}

/// Returns whether the node or its existing data is at the first feature level. An unreadable database counts as that,
/// because the start then reports the more important error.
fn is_at_first_level(config: &NodeConfig, host: Host) -> bool {
    let level = || BulkDb::open_read_only(&config.data_dir)?.check_level(u16::MAX);
    config.supported_level == FIRST_LEVEL || (host.has_database && level().unwrap_or(FIRST_LEVEL) == FIRST_LEVEL)
}

impl Host {
    fn measure(config: &NodeConfig) -> Self {
        let dir = std::path::absolute(&config.data_dir).ok();
        // The directory may not exist yet.
        let space = dir.and_then(|dir| dir.ancestors().find_map(|dir| free_space(dir).ok()));
        Self {
            memory_bytes: Resources::available().memory_bytes,
            disk_bytes: space.map(|space| space.total).filter(|total| *total > 0),
            has_database: BulkDb::exists(&config.data_dir),
        }
    }
}

/// Formats `bytes` exactly, in the syntax of the settings.
fn size(bytes: u64) -> String {
    let units = [(40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")];
    let unit = units.into_iter().find(|(shift, _)| bytes > 0 && bytes.trailing_zeros() >= *shift);
    unit.map_or_else(|| format!("{bytes}B"), |(shift, name)| format!("{}{name}", bytes >> shift))
}

/// Raises the setting `key` to `min` bytes, unless it is 0. `effect` describes a lower value.
fn check_zero_or_min(key: &str, value: &mut u64, min: u64, effect: &str) -> Option<Violation> {
    if *value == 0 || *value >= min {
        return None;
    }
    let message = format!("{key} is {}, so {effect}. Set it to at least {}.", size(*value), size(min));
    *value = min;
    Violation::new(message, Fallback::Replaced(size(min)))
}

fn check_reserve_min(config: &mut NodeConfig, _: Host) -> Option<Violation> {
    let effect = "a full disk would have no space for a flush and a compaction";
    check_zero_or_min("storage.reserve", &mut config.storage.reserve_bytes, RESERVE_BYTES_MIN, effect)
}

fn check_sync_rate(config: &mut NodeConfig, _: Host) -> Option<Violation> {
    check_zero_or_min("cluster.syncRate", &mut config.sync_rate, RATE_MIN, "replicas would not catch up")
}

fn check_scrub_rate(config: &mut NodeConfig, _: Host) -> Option<Violation> {
    check_zero_or_min("storage.scrubRate", &mut config.storage.scrub_rate, RATE_MIN, "the scrub would not finish")
}

/// A node with a database must still serve reads, and the size of a ZFS file system shrinks when its pool fills.
fn check_disk_size(config: &mut NodeConfig, host: Host) -> Option<Violation> {
    let reserve = config.storage.reserve_bytes;
    // An empty database already takes space, mostly for the preallocated WAL.
    let disk_bytes = host.disk_bytes.filter(|bytes| !host.has_database && bytes / 5 * 4 < reserve)?;
    let message = format!(
        "storage.reserve is {}, but the disk of {} has only {}MiB in total, so no messages would fit. Use a disk that \
         is at least a quarter larger than the reserve, or lower the reserve.",
        size(reserve),
        config.data_dir.display(),
        disk_bytes / MIB
    );
    Violation::new(message, Fallback::Unchanged)
}

/// The block cache and the timeline always grow to their size. The other memory limits may never be reached.
fn check_memory(config: &mut NodeConfig, host: Host) -> Option<Violation> {
    let cache = config.storage.block_cache_bytes as u64;
    let timeline = config.monitor.timeline_bytes as u64;
    if cache.saturating_add(timeline) <= host.memory_bytes {
        return None;
    }
    let message = format!(
        "storage.blockCache is {} and timeline.size is {}, but the server has only {}MiB of memory, so the kernel \
         would kill it. Lower or remove these settings.",
        size(cache),
        size(timeline),
        host.memory_bytes / MIB
    );
    let share = host.memory_bytes / 8 / MIB * MIB;
    config.storage.block_cache_bytes = cache.min(share) as usize;
    config.monitor.timeline_bytes = timeline.min(share) as usize;
    Violation::new(message, Fallback::Replaced(format!("at most {} for each", size(share))))
}

fn check_output_buffer(config: &mut NodeConfig, _: Host) -> Option<Violation> {
    let min = u64::from(config.shards) * RECV_BYTES_MAX;
    if config.output_buffer_max >= min {
        return None;
    }
    let message = format!(
        "limits.maxOutputBuffer is {} and shards is {}, so one large message would disconnect its recipient. Set it to \
         at least {}.",
        size(config.output_buffer_max),
        config.shards,
        size(min)
    );
    config.output_buffer_max = min;
    Violation::new(message, Fallback::Replaced(size(min)))
}

fn check_activations(config: &mut NodeConfig, _: Host) -> Option<Violation> {
    config.activations_max.take_if(|max| *max == 0)?;
    let message = "limits.maxActivations is 0, which does not mean unlimited. Set a positive number, or remove it.";
    Violation::new(message.to_owned(), Fallback::Replaced("the default".to_owned()))
}

fn check_notification_delay(config: &mut NodeConfig, _: Host) -> Option<Violation> {
    let delay = config.notifications.delay;
    if delay <= NOTIFICATION_DELAY_MAX {
        return None;
    }
    let message = format!(
        "notifications.delay is {delay:?}, but notifications are dropped at the age of {:?}. Set it to at most \
         {NOTIFICATION_DELAY_MAX:?}.",
        Duration::from_millis(NOTIFICATION_AGE_MAX_MS)
    );
    config.notifications.delay = NOTIFICATION_DELAY_MAX;
    Violation::new(message, Fallback::Replaced(format!("{NOTIFICATION_DELAY_MAX:?}")))
}

/// The expiry time of a session has whole seconds.
fn check_session_lifetime(config: &mut NodeConfig, _: Host) -> Option<Violation> {
    let console = config.console.as_mut().filter(|console| console.session_lifetime.as_secs() == 0)?;
    let lifetime = std::mem::replace(&mut console.session_lifetime, Duration::from_secs(60));
    let message = format!("jwt.expire is {lifetime:?}, so console sessions would expire at once. Set at least 1s.");
    Violation::new(message, Fallback::Replaced(format!("{:?}", console.session_lifetime)))
}

/// A quota of 0 disables uploads, and keeps the existing files available.
fn check_file_size(config: &mut NodeConfig, _: Host) -> Option<Violation> {
    let files = config.files.as_mut().filter(|files| (1..files.size_max).contains(&files.daily_quota))?;
    let revision = if config.peers.is_some() { ", and raise cluster.settingsRevision" } else { "" };
    let message = format!(
        "files.maxSize is {} and files.dailyQuota is {}, so no file of the maximum size can be uploaded. Lower the \
         first or raise the second{revision}.",
        size(files.size_max),
        size(files.daily_quota)
    );
    files.size_max = files.daily_quota;
    Violation::new(message, Fallback::Replaced(format!("a maximum size of {}", size(files.size_max))))
}

fn check_upload_timeout(config: &mut NodeConfig, _: Host) -> Option<Violation> {
    let timeouts = &config.files.as_ref()?.timeouts;
    let upload = Duration::from_millis(timeouts.upload_ms);
    let unused = Duration::from_millis(timeouts.unused_ms);
    if (1..=UPLOAD_TIMEOUT_MAX.as_secs()).contains(&upload.as_secs()) && unused >= 2 * upload {
        return None;
    }
    let message = format!(
        "files.uploadTimeout is {upload:?}; use 1s to 24h, and at most half of files.unusedTimeout ({unused:?})."
    );
    Violation::new(message, Fallback::Rejected)
}

/// Returns the keys and addresses of the ports that the node must bind. Optional default ports are skipped if in use.
fn required_ports(config: &NodeConfig) -> Vec<(&'static str, SocketAddr)> {
    let ports = [
        ("addr", Some(config.tcp)),
        ("wsAddr", Some(config.websocket)),
        ("httpAddr", Some(config.http)),
        ("wssAddr", config.tls.wss),
        ("tls.tcpAddr", config.tls.tcp),
        ("clientApi.addr", config.client_api.as_ref().and_then(|api| api.addr)),
        ("cluster.addr", config.peers.as_ref().map(|peers| peers.listen)),
        ("manager.addr", config.console.as_ref().and_then(|console| console.addr)),
        ("demo.addr", config.demo.as_ref().and_then(|demo| demo.addr)),
    ];
    ports.into_iter().filter_map(|(key, addr)| Some((key, addr.filter(|addr| addr.port() != 0)?))).collect()
}

fn check_ports(config: &mut NodeConfig, _: Host) -> Option<Violation> {
    // The wildcard `::` also accepts IPv4 connections.
    let covers = |a: IpAddr, b: IpAddr| a == b || (a.is_unspecified() && (a.is_ipv6() || b.is_ipv4()));
    let overlap =
        |a: SocketAddr, b: SocketAddr| a.port() == b.port() && (covers(a.ip(), b.ip()) || covers(b.ip(), a.ip()));
    let ports = required_ports(config);
    ports.iter().enumerate().find_map(|(index, (key, addr))| {
        let (other_key, other) = ports[..index].iter().find(|(_, other)| overlap(*addr, *other))?;
        let message = format!("{other_key} is {other} and {key} is {addr}, but they cannot share a port. Change one.");
        Violation::new(message, Fallback::Rejected)
    })
}

/// A bootstrap needs all listed nodes. Later, the list may still name a removed node whose address was reused.
fn check_peer_addrs(config: &mut NodeConfig, host: Host) -> Option<Violation> {
    let peers =
        config.peers.as_ref().filter(|peers| !host.has_database && matches!(peers.plan, BootstrapPlan::List(_)))?;
    let mut nodes = BTreeMap::from_iter(peers.addr.iter().map(|addr| (addr, config.node_id)));
    peers.nodes.0.iter().find_map(|(node, addr)| {
        let other = nodes.insert(addr, *node)?;
        let message = format!(
            "nodes {other} and {node} both have the address {addr} in cluster.initNodes, so one of them is \
             unreachable. Give each node its own host or port."
        );
        Violation::new(message, Fallback::Unchanged)
    })
}

#[cfg(test)]
mod tests;
