//! The load generator for HTTP workloads: concurrent callers in a closed loop, all on one thread. Each caller has one
//! keep-alive connection. In a local cluster, the callers are assigned to the nodes round-robin.

use anyhow::{Context, Result, bail};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use serde_json::{Value, json};
use tokio::runtime::{Builder, Runtime};
use wukong_client::{Api, ApiError};

use super::args::Args;
use super::costs::CostMeter;
use super::phase::{Latency, new_latency};
use super::report::{Report, latency_json, latency_row};
use super::server::Process;
use super::target::Target;

/// The outcome of a series of calls.
pub struct CallStats {
    /// The duration of each successful call.
    latency: Latency,
    /// The number of calls that the server rejected, by HTTP status or reason code.
    rejected: BTreeMap<String, u64>,
    /// The error of the first rejected call, if any.
    pub first_rejection: Option<ApiError>,
}

/// The HTTP clients of a run.
pub struct Callers {
    // Declared first, so that the connections are dropped before their runtime.
    apis: Vec<Api>,
    runtime: Runtime,
    /// The route that is called, for reports and errors.
    route: &'static str,
}

impl Callers {
    /// Creates `count` callers of `route`. Each connects with its first call.
    ///
    /// # Errors
    /// Fails if the address of the HTTP API is unknown, or the runtime cannot be created.
    pub fn new(target: &Target, count: usize, route: &'static str) -> Result<Callers> {
        let addrs = target.http_addrs().context("this workload needs the HTTP API: add --http host:port")?;
        Callers::at(addrs, &target.http_token, count, route)
    }

    /// Creates `count` callers of `route` at `addrs`, which send the manager token `token` unless it is empty.
    ///
    /// # Errors
    /// Fails if the runtime cannot be created.
    pub fn at(addrs: &[String], token: &str, count: usize, route: &'static str) -> Result<Callers> {
        let apis = addrs.iter().cycle().take(count).map(|addr| Api::new(addr).with_manager_token(token));
        Ok(Callers { apis: apis.collect(), runtime: Builder::new_current_thread().enable_all().build()?, route })
    }

    /// Lets each caller repeat `call` until `calls_max` calls were started in total, or until `duration` has passed.
    ///
    /// # Errors
    /// Fails if a call gets no response or a malformed one. Calls that the server rejects are only counted.
    pub fn run(
        &self,
        calls_max: u64,
        duration: Duration,
        call: &impl AsyncFn(&Api) -> Result<(), ApiError>,
    ) -> Result<CallStats> {
        let stats =
            RefCell::new(CallStats { latency: new_latency(), rejected: BTreeMap::new(), first_rejection: None });
        let start = Instant::now();
        let started = Cell::new(0);
        let caller = async |api: &Api| {
            while started.get() < calls_max && start.elapsed() < duration {
                started.set(started.get() + 1);
                let called_at = Instant::now();
                let result = call(api).await;
                stats.borrow_mut().record(result, called_at.elapsed())?;
            }
            Ok::<(), ApiError>(())
        };
        let finished = self.runtime.block_on(try_join_all(self.apis.iter().map(caller)));
        finished.with_context(|| format!("POST {}", self.route))?;
        Ok(stats.into_inner())
    }

    /// Repeats `call` for `--warmup` seconds, and then measures for `--seconds`. Adds the rate, the latency and the
    /// server's costs to `report`, and returns them as JSON.
    ///
    /// # Errors
    /// Fails like [`run`](Self::run), or if the server rejects every call.
    pub fn measure(
        &self,
        args: &Args,
        target: &Target,
        report: &mut Report,
        call: &impl AsyncFn(&Api) -> Result<(), ApiError>,
    ) -> Result<Value> {
        let callers = self.apis.len();
        let route = self.route;
        eprintln!("{callers} callers of {route}: {} s of warm-up, {} s of measurement", args.warmup, args.seconds);
        self.run(u64::MAX, Duration::from_secs(args.warmup), call)?;
        let meter = CostMeter::start(target);
        let cpu_before = Process::current().cpu_seconds()?;
        let start = Instant::now();
        let stats = self.run(u64::MAX, Duration::from_secs(args.seconds), call)?;
        let seconds = start.elapsed().as_secs_f64();
        let generator_share = (Process::current().cpu_seconds()? - cpu_before) / seconds;
        let costs = meter.stop();
        let calls = stats.latency.len();
        let rejected = stats.rejected.values().sum::<u64>();
        if let Some(error) = &stats.first_rejection {
            if calls == 0 {
                bail!("the server rejected every call of {route}: {error}");
            }
            let by_reason: Vec<String> = stats.rejected.iter().map(|(reason, n)| format!("{n} × {reason}")).collect();
            report.add_note(format!(
                "{rejected} calls were rejected ({}) and are excluded from the results; the first: {error}",
                by_reason.join(", ")
            ));
        }
        let rate = calls as f64 / seconds;
        report.add_row("rate", format!("{rate:.0} calls/s from {callers} callers (closed loop), over {seconds:.1} s"));
        report.add_row("latency", latency_row(&stats.latency));
        report.add_row("generator", format!("{:.0} % of one CPU", generator_share * 100.0));
        report.warn_if_generator_is_busy(generator_share);
        Ok(json!({
            "calls": calls, "rejected": rejected, "seconds": seconds, "rate": rate,
            "latency": latency_json(&stats.latency), "generator_cpu_share": generator_share,
            "costs": costs.report(report, calls, "call"), "resident_bytes": report.add_memory(target.process),
            "server_counters": costs.counter_deltas().map(|deltas| json!({ "calls": calls, "deltas": deltas })),
        }))
    }
}

impl CallStats {
    /// Records a call that succeeded or was rejected. Returns any other error.
    fn record(&mut self, result: Result<(), ApiError>, elapsed: Duration) -> Result<(), ApiError> {
        let reason = match &result {
            Ok(()) => {
                self.latency.saturating_record((elapsed.as_micros() as u64).max(1));
                return Ok(());
            }
            Err(ApiError::Status(status, _)) => format!("status {status}"),
            Err(ApiError::Refused(reason)) => reason.to_string(),
            Err(_) => return result,
        };
        *self.rejected.entry(reason).or_default() += 1;
        self.first_rejection = self.first_rejection.take().or(result.err());
        Ok(())
    }
}
