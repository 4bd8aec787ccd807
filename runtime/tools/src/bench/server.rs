//! Reads the server's CPU time and memory usage from `/proc`, and its counters from `/metrics`.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::PathBuf;

use wukong_client::blocking::Api;

use super::nodes::NODES_MAX;

/// Clock ticks per second (`USER_HZ`), the unit of CPU time in `/proc`. The value is fixed on Linux.
const TICKS_PER_SECOND: f64 = 100.0;

/// A local process, or all node processes of a local cluster. Measurements are summed over the processes.
#[derive(Clone, Copy, Debug)]
pub struct Process {
    pids: [Option<u32>; NODES_MAX],
}

impl Process {
    /// Creates a handle for the process `pid`.
    ///
    /// # Errors
    /// Fails if the process does not exist.
    pub fn from_pid(pid: u32) -> io::Result<Process> {
        let process = Process::from_pids([pid]);
        process.cpu_seconds()?;
        Ok(process)
    }

    /// Creates a handle for up to `NODES_MAX` processes, without checking that they exist.
    pub fn from_pids(pids: impl IntoIterator<Item = u32>) -> Process {
        let mut pids = pids.into_iter();
        Process { pids: std::array::from_fn(|_| pids.next()) }
    }

    /// Returns one handle per process, in the order of the nodes.
    pub fn each(&self) -> impl Iterator<Item = Process> {
        self.pids.into_iter().flatten().map(|pid| Process::from_pids([pid]))
    }

    /// Parses `/proc/PID/{file}` of each process and returns the sum.
    fn sum<T: std::iter::Sum>(&self, file: &str, parse: impl Fn(&str) -> io::Result<T>) -> io::Result<T> {
        self.pids.iter().flatten().map(|pid| parse(&fs::read_to_string(format!("/proc/{pid}/{file}"))?)).sum()
    }

    /// Returns a handle for the current process.
    #[must_use]
    pub fn current() -> Process {
        Process::from_pids([std::process::id()])
    }

    /// Returns the CPU time (user plus system) of all threads, including exited ones, in seconds.
    ///
    /// # Errors
    /// Fails if the process has exited.
    pub fn cpu_seconds(&self) -> io::Result<f64> {
        // Every workload needs the time of the load generator, also on a system without `/proc`.
        if self.pids == Process::current().pids {
            let time = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
            return Ok(time.tv_sec as f64 + time.tv_nsec as f64 / 1e9);
        }
        self.sum("stat", parse_cpu_seconds)
    }

    /// Returns the name and the CPU seconds (user plus system) of each existing thread, by its path in `/proc`.
    ///
    /// # Errors
    /// Fails if the process has exited.
    pub fn cpu_by_thread(&self) -> io::Result<BTreeMap<PathBuf, (String, f64)>> {
        let mut threads = BTreeMap::new();
        let tasks = self.pids.iter().flatten().map(|pid| fs::read_dir(format!("/proc/{pid}/task")));
        for task in tasks.collect::<io::Result<Vec<_>>>()?.into_iter().flatten() {
            let path = task?.path();
            // Skip threads that exited after the directory was listed.
            let Ok(stat) = fs::read_to_string(path.join("stat")) else {
                continue;
            };
            let name = stat.split_once('(').and_then(|(_, s)| s.rsplit_once(')')).map_or("?", |(name, _)| name);
            // `schedstat` counts nanoseconds and `stat` only ticks of 10 ms, but not every kernel has `schedstat`.
            let schedstat = fs::read_to_string(path.join("schedstat")).unwrap_or_default();
            let nanos = schedstat.split(' ').next().and_then(|field| field.parse::<f64>().ok());
            let seconds = nanos.map_or_else(|| parse_cpu_seconds(&stat), |nanos| Ok(nanos / 1e9))?;
            threads.insert(path, (name.to_owned(), seconds));
        }
        Ok(threads)
    }

    /// Returns the resident set size in bytes.
    ///
    /// # Errors
    /// Fails if the process has exited.
    pub fn resident_bytes(&self) -> io::Result<u64> {
        self.sum("status", |status| Ok(parse_kib(status, "VmRSS:").unwrap_or(0) * 1024))
    }

    /// Returns the bytes that the process has caused to be written to disk since it started. Data in files that were
    /// deleted before writeback is excluded.
    ///
    /// # Errors
    /// Fails if the process has exited or belongs to another user.
    pub fn written_bytes(&self) -> io::Result<u64> {
        self.sum("io", |text| {
            let number = |label| text.lines().find_map(|line| line.strip_prefix(label)?.trim().parse::<u64>().ok());
            let both = number("write_bytes:").zip(number("cancelled_write_bytes:"));
            both.map(|(written, cancelled)| written.saturating_sub(cancelled))
                .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "/proc/PID/io has no write_bytes"))
        })
    }
}

fn parse_cpu_seconds(stat: &str) -> io::Result<f64> {
    // Split after the last `)`, because the command name in parentheses may contain any character.
    let fields: Vec<&str> = stat.rsplit_once(')').map_or("", |(_, rest)| rest).split_whitespace().collect();
    // After the command name, `utime` and `stime` are at indexes 11 and 12 (see proc(5)).
    match (fields.get(11).and_then(|f| f.parse::<f64>().ok()), fields.get(12).and_then(|f| f.parse::<f64>().ok())) {
        (Some(user), Some(system)) => Ok((user + system) / TICKS_PER_SECOND),
        _ => Err(io::Error::new(io::ErrorKind::InvalidData, "/proc/PID/stat has no CPU times")),
    }
}

fn parse_kib(text: &str, label: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(label)?.split_whitespace().next()?.parse().ok())
}

/// Estimates the host-wide kernel memory for sockets, in bytes: all slab caches plus TCP buffers. Returns `None` if
/// `/proc` cannot be read.
#[must_use]
pub fn kernel_socket_bytes() -> Option<u64> {
    let slab = parse_kib(&fs::read_to_string("/proc/meminfo").ok()?, "Slab:")? * 1024;
    let sockets = fs::read_to_string("/proc/net/sockstat").ok()?;
    let tcp = sockets.lines().find(|line| line.starts_with("TCP:"))?;
    // The last field of the line is the size of the TCP buffers in pages. A page size of 4 KiB is assumed.
    let pages: u64 = tcp.split_whitespace().last()?.parse().ok()?;
    Some(slab + pages * 4096)
}

/// The values of Prometheus counters and gauges by metric name, summed over all labels.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Counters(BTreeMap<String, f64>);

impl Counters {
    /// Scrapes `/metrics` from all `nodes` and sums the counters. Returns `None` if any request fails.
    pub fn read(nodes: &[Api]) -> Option<Counters> {
        let bodies: Option<Vec<String>> = nodes.iter().map(|node| node.get("/metrics").ok()).collect();
        Some(Counters::parse(&bodies?.join("\n")))
    }

    /// Parses the Prometheus text format.
    #[must_use]
    pub fn parse(text: &str) -> Counters {
        let mut counters = BTreeMap::new();
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            let name = line.split(['{', ' ']).next().unwrap_or("");
            let rest = line.rsplit_once('}').map_or(&line[name.len()..], |(_, rest)| rest);
            if let Some(Ok(value)) = rest.split_whitespace().next().map(str::parse::<f64>) {
                *counters.entry(name.to_owned()).or_default() += value;
            }
        }
        Counters(counters)
    }

    /// Returns the value of the metric `name`, or `None` if the server does not export it.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<f64> {
        self.0.get(name).copied()
    }

    /// Returns the increase of each counter since `before`. Unchanged counters are omitted.
    #[must_use]
    pub fn since(&self, before: &Counters) -> BTreeMap<String, f64> {
        let delta = |(name, now): (&String, &f64)| (name.clone(), now - before.0.get(name).unwrap_or(&0.0));
        let is_counter = |name: &str| ["_total", "_sum", "_count"].iter().any(|suffix| name.ends_with(suffix));
        self.0.iter().map(delta).filter(|(name, delta)| is_counter(name) && *delta != 0.0).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_are_summed_over_labels() {
        let before = Counters::parse("# TYPE a counter\na_total{shard=\"0\"} 1\na_total{shard=\"1\"} 2\nb_total 7\n");
        let text = "a_total{shard=\"0\",x=\"} 9\"} 5 1700000\na_total 2.5\nb_total 7\ngauge 4\nnoise\nc_count 3\n";
        let deltas = Counters::parse(text).since(&before);
        let deltas: Vec<(&str, f64)> = deltas.iter().map(|(name, value)| (name.as_str(), *value)).collect();
        assert_eq!(deltas, [("a_total", 4.5), ("c_count", 3.0)]);
        assert_eq!(["gauge", "noise"].map(|name| Counters::parse(text).get(name)), [Some(4.0), None]);
    }

    #[test]
    fn process_reports_cpu_time_and_memory() {
        let own = Process::current();
        let before = own.cpu_seconds().unwrap();
        let start = std::time::Instant::now();
        while own.cpu_seconds().unwrap() <= before {
            assert!(start.elapsed().as_secs() < 30, "CPU time did not increase while spinning");
        }
        assert!(own.resident_bytes().unwrap() > 100_000);
        assert!(own.written_bytes().is_ok());
        assert!(!own.cpu_by_thread().unwrap().is_empty());
        assert!(Process::from_pid(u32::MAX).is_err());
        let stat = "12 (a) b) S 1 2 3 4 5 6 7 8 9 10 150 50 0 0";
        assert!((parse_cpu_seconds(stat).unwrap() - 2.0).abs() < 1e-9);
    }
}
