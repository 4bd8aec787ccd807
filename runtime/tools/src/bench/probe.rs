//! Describes the benchmark host, and measures its current disk sync and loopback latencies. The report includes this
//! information so that results from different hosts can be compared.

use std::fs;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

/// The median and 99th percentile of a latency, in microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Percentiles {
    pub p50: u64,
    pub p99: u64,
}

impl Percentiles {
    fn from_samples(mut samples: Vec<Duration>) -> Percentiles {
        samples.sort_unstable();
        let at = |quantile: f64| samples[((samples.len() - 1) as f64 * quantile) as usize].as_micros() as u64;
        Percentiles { p50: at(0.5), p99: at(0.99) }
    }

    /// Returns the percentiles as a JSON object with the keys `p50_us` and `p99_us`.
    #[must_use]
    pub fn json(self) -> Value {
        json!({ "p50_us": self.p50, "p99_us": self.p99 })
    }
}

/// Measures the latency of `fdatasync` after appending 4 KiB to a file in `dir`. Stops after 1,000 samples or 2 s.
///
/// # Errors
/// Fails if the file cannot be written or removed.
pub fn measure_sync(dir: &Path) -> io::Result<Percentiles> {
    let mut file = tempfile::NamedTempFile::new_in(dir)?;
    let block = [0xA5; 4096];
    let probe_start = Instant::now();
    let mut samples = Vec::new();
    while samples.len() < 1000 && probe_start.elapsed() < Duration::from_secs(2) {
        file.write_all(&block)?;
        let start = Instant::now();
        file.as_file().sync_data()?;
        samples.push(start.elapsed());
    }
    Ok(Percentiles::from_samples(samples))
}

/// Measures the round-trip time of 256 bytes between two threads over loopback TCP.
///
/// # Errors
/// Fails if the loopback connection fails.
pub fn measure_round_trip() -> io::Result<Percentiles> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let mut client = TcpStream::connect(listener.local_addr()?)?;
    let (mut server, _) = listener.accept()?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let echo = std::thread::spawn(move || {
        let mut block = [0; 256];
        while server.read_exact(&mut block).is_ok() && server.write_all(&block).is_ok() {}
    });
    let mut block = [0; 256];
    let mut samples = Vec::new();
    for _ in 0..2000 {
        let start = Instant::now();
        client.write_all(&block)?;
        client.read_exact(&mut block)?;
        samples.push(start.elapsed());
    }
    drop(client);
    let _ = echo.join();
    Ok(Percentiles::from_samples(samples))
}

/// Returns the host's CPU model and count, kernel version and load average, and this program's version, as JSON.
#[must_use]
pub fn host_info() -> Value {
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let cpuinfo = read("/proc/cpuinfo");
    let model =
        cpuinfo.lines().find_map(|l| l.strip_prefix("model name")?.split_once(':')).map_or("?", |(_, m)| m.trim());
    json!({
        "cpu_model": model,
        "cpus": cpuinfo.lines().filter(|l| l.starts_with("processor")).count(),
        "kernel": read("/proc/sys/kernel/osrelease").trim(),
        "load_before": read("/proc/loadavg").split(' ').next().and_then(|l| l.parse::<f64>().ok()),
        "version": env!("CARGO_PKG_VERSION"),
    })
}

/// Returns the type of the file system that contains `dir` (such as `ext4`), or `?` if it is unknown.
#[must_use]
pub fn file_system(dir: &Path) -> String {
    let dir = dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
    let mounts = fs::read_to_string("/proc/mounts").unwrap_or_default();
    let kind = mounts
        .lines()
        .filter_map(|line| {
            let mut fields = line.split(' ').skip(1);
            Some((fields.next()?, fields.next()?))
        })
        .filter(|(mount, _)| dir.starts_with(mount))
        .max_by_key(|(mount, _)| mount.len())
        .map_or("?", |(_, kind)| kind);
    kind.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probes_return_valid_measurements() {
        let round_trip = measure_round_trip().unwrap();
        assert!(round_trip.p50 <= round_trip.p99 && round_trip.p99 > 0);
        assert_ne!(file_system(Path::new("/")), "?");
        assert_ne!(host_info()["cpus"], 0);
        let percentiles = Percentiles::from_samples((1..=100).map(Duration::from_micros).collect());
        assert_eq!(percentiles, Percentiles { p50: 50, p99: 99 });
    }
}
