//! Finds the highest message rate that a server sustains (`--saturate`).
//!
//! A trial sends at one constant rate, and `failure_reason` decides whether the server sustained that rate. A binary
//! search with short trials finds a candidate rate, and a longer trial confirms it.

use super::target::Target;
use anyhow::Result;
use std::ops::ControlFlow;
use std::time::Duration;

use super::channels::ChannelLoad;
use super::phase::{Pacing, PhaseStats, ProgressTick};
use super::report::GENERATOR_CPU_SHARE_MAX;
use super::server::Process;

/// A rate is sustained only if the P99 of both SENDACK and RECV latency is below this value, in microseconds.
pub const P99_MAX_US: u64 = 100_000;

/// The lowest rate to try, in messages per second. An eighth of the initial rate is used instead if that is lower.
const RATE_MIN: f64 = 10.0;

/// Returns the reason why the rate of `phase` was not sustained, or `None` if it was. `drained` is `true` if all
/// SENDACKs and deliveries arrived shortly after the phase.
///
/// Only 98% of the SENDACKs and deliveries must arrive within the measurement window, because those of the last
/// messages arrive after the window ends.
#[must_use]
pub fn failure_reason(phase: &PhaseStats, drained: bool) -> Option<String> {
    let ms = |us: u64| us as f64 / 1000.0;
    let ack = phase.ack.value_at_quantile(0.99);
    let recv = phase.recv.value_at_quantile(0.99);
    if let Some(reason) = &phase.abort_reason {
        Some(reason.clone())
    } else if !phase.refused.is_empty() {
        Some(format!("{} messages were rejected", phase.refused.values().sum::<u64>()))
    } else if !drained {
        Some("messages were still outstanding after the drain timeout".to_owned())
    } else if ack >= P99_MAX_US {
        Some(format!("P99 of SENDACK {:.0} ms", ms(ack)))
    } else if recv >= P99_MAX_US {
        Some(format!("P99 of RECV {:.0} ms", ms(recv)))
    } else if phase.acked_in_window * 100 < phase.sent * 98 {
        Some(format!("{} sent, only {} acked within the window", phase.sent, phase.acked_in_window))
    } else if phase.delivered_in_window * 100 < phase.deliveries_expected * 98 {
        Some(format!(
            "{} deliveries expected, only {} arrived within the window",
            phase.deliveries_expected, phase.delivered_in_window
        ))
    } else {
        None
    }
}

/// The result of the search for the highest rate.
#[derive(Clone, Debug, Default)]
pub struct SearchResult {
    /// The highest rate sustained in a three-second trial, in messages per second. 0 if no trial succeeded.
    pub short_run_rate: f64,
    /// The statistics of the long trial that confirmed the highest rate. `None` if no rate was confirmed, for example
    /// because a violation (a failed correctness check) or missing responses stopped the search.
    pub confirmed: Option<PhaseStats>,
}

/// Searches for the highest sustained rate, starting at `initial_rate` messages per second. Then tries to confirm that
/// rate with a trial of `confirm_duration`. If a rate is not confirmed, tries a rate that is 7% lower, up to 10 rates
/// in total.
///
/// # Errors
/// Fails if polling the sockets fails.
pub fn search(
    channels: &mut ChannelLoad,
    initial_rate: f64,
    confirm_duration: Duration,
    target: &Target,
) -> Result<SearchResult> {
    let mut result = SearchResult::default();
    let mut low = 0.0;
    let mut high = f64::INFINITY;
    let mut rate = initial_rate;
    let rate_min = RATE_MIN.min(initial_rate / 8.0);
    // Stop when the lowest failed rate (`high`) is within 7% of the highest sustained rate (`low`).
    while high / low > 1.07 && rate >= rate_min {
        let Some((_, sustained)) = try_rate(channels, rate, 1, Duration::from_secs(3), target)? else {
            return Ok(result);
        };
        if sustained {
            low = rate;
            result.short_run_rate = rate;
            rate = if high.is_finite() { f64::midpoint(low, high) } else { rate * 1.5 };
        } else {
            high = rate;
            rate = if low > 0.0 { f64::midpoint(low, high) } else { rate / 2.0 };
        }
    }
    rate = low;
    for _ in 0..10 {
        if rate < rate_min {
            break;
        }
        let Some((phase, sustained)) = try_rate(channels, rate, 2, confirm_duration, target)? else {
            return Ok(result);
        };
        if sustained {
            result.confirmed = Some(phase);
            return Ok(result);
        }
        rate *= 0.93;
    }
    Ok(result)
}

/// Offers twice `sustained_rate` for three seconds, to measure the server's throughput without a latency limit.
///
/// # Errors
/// Fails if polling the sockets fails.
pub fn run_overload(channels: &mut ChannelLoad, sustained_rate: f64, server: Option<Process>) -> Result<PhaseStats> {
    let warmup = Duration::from_secs(1);
    let measured = Duration::from_secs(3);
    channels.run(Pacing::Rate(2.0 * sustained_rate), warmup, measured, server, &mut |_| ControlFlow::Continue(()))?;
    channels.drain(Duration::from_secs(60))?;
    Ok(channels.last_phase())
}

/// Runs a trial and repeats it once if the rate was not sustained, because a brief stall of the host can cause a single
/// failure. Returns the result of the last [`try_once`].
fn try_rate(
    channels: &mut ChannelLoad,
    rate: f64,
    warmup_secs: u64,
    measured: Duration,
    target: &Target,
) -> Result<Option<(PhaseStats, bool)>> {
    match try_once(channels, rate, warmup_secs, measured, target)? {
        Some((_, false)) => try_once(channels, rate, warmup_secs, measured, target),
        other => Ok(other),
    }
}

/// Runs one trial. Returns its statistics and whether the rate was sustained.
///
/// Returns `None` if the search must stop: either a violation was found and `--tolerate` is not set, or some SENDACKs
/// or deliveries did not arrive at all.
fn try_once(
    channels: &mut ChannelLoad,
    rate: f64,
    warmup_secs: u64,
    measured: Duration,
    target: &Target,
) -> Result<Option<(PhaseStats, bool)>> {
    let fan_out = channels.average_fan_out();
    let mut on_tick = |tick: &ProgressTick| {
        tick.print();
        // Abort if the backlog exceeds about one second of load. The trial has already failed, and continuing would
        // only make the queues longer.
        if tick.unacked as f64 > rate.max(1000.0) {
            ControlFlow::Break(format!("{} messages were waiting for a SENDACK", tick.unacked))
        } else if tick.undelivered as f64 > (rate.max(1000.0) + rate * fan_out) {
            ControlFlow::Break(format!("{} deliveries were pending", tick.undelivered))
        } else {
            ControlFlow::Continue(())
        }
    };
    channels.run(Pacing::Rate(rate), Duration::from_secs(warmup_secs), measured, target.process, &mut on_tick)?;
    let drained_quickly = channels.drain(Duration::from_secs(2))?;
    let phase = channels.last_phase();
    let failure = failure_reason(&phase, drained_quickly);
    let busy = if phase.generator_cpu_share() > GENERATOR_CPU_SHARE_MAX { ", generator busy" } else { "" };
    match &failure {
        None => eprintln!("==> {rate:.0}/s: sustained{busy}"),
        Some(reason) => eprintln!("==> {rate:.0}/s: not sustained ({reason}){busy}"),
    }
    let drained = drained_quickly || channels.drain(Duration::from_secs(30))?;
    if !drained || !(channels.tolerate_violations || channels.violations().is_empty()) {
        return Ok(None);
    }
    Ok(Some((phase, failure.is_none())))
}
