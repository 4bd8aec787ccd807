//! The resource usage of this process.

use super::{Metric, Value};
use std::time::Duration;

/// The resource usage of this process, read from `/proc`. A field is `None` if the kernel does not report it.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProcessStats {
    /// The resident set size in bytes.
    pub resident_bytes: Option<u64>,
    /// The number of threads.
    pub threads: Option<u64>,
    /// The sum of user and system CPU time.
    pub cpu_time: Option<Duration>,
}

impl ProcessStats {
    /// Reads the current values from `/proc/self`.
    #[must_use]
    pub fn read() -> Self {
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let field = |name: &str| {
            let line = status.lines().find_map(|l| l.strip_prefix(name))?;
            line.split_whitespace().next()?.parse::<u64>().ok()
        };
        let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
        // The command name may contain any character, but it ends at the last `)`. The 12th and 13th fields after it
        // are `utime` and `stime`, in ticks of 10 ms.
        let ticks = stat.rsplit(')').next().map(|rest| rest.split_whitespace().skip(11).take(2));
        let ticks = ticks.and_then(|t| t.map(|t| t.parse::<u64>().ok()).sum::<Option<u64>>());
        Self {
            resident_bytes: field("VmRSS:").map(|kib| kib * 1024),
            threads: field("Threads:"),
            cpu_time: ticks.map(|ticks| Duration::from_millis(10 * ticks)),
        }
    }
}

/// Returns the standard `process_*` metrics and `wukongim_build_info`. Counting the open file descriptors takes time
/// proportional to the number of connections.
pub fn process_metrics() -> impl Iterator<Item = Metric> {
    let process = ProcessStats::read();
    let max_fds = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    let open_fds = std::fs::read_dir("/proc/self/fd").ok().map(|files| files.count() as u64);
    let gauges = [
        ("process_resident_memory_bytes", "Resident memory size in bytes.", process.resident_bytes),
        ("process_threads", "Number of OS threads in the process.", process.threads),
        ("process_max_fds", "Maximum number of open file descriptors.", max_fds),
        ("process_open_fds", "Number of open file descriptors.", open_fds),
    ];
    let cpu = Metric::counter("process_cpu_seconds", "Total user and system CPU time in seconds.");
    let build =
        Metric::gauge("wukongim_build_info", "Always 1. The labels hold the server version and the build type.");
    let labels = [env!("CARGO_PKG_VERSION"), wukong_storage::BUILD].map(str::to_owned);
    gauges
        .into_iter()
        .filter_map(|(name, help, value)| Some(Metric::gauge(name, help).with_value(value?)))
        .chain(process.cpu_time.map(|time| cpu.with_value(Value::Float(time.as_secs_f64()))))
        .chain([build.with_series(["version", "build"], [(labels, 1)])])
}
