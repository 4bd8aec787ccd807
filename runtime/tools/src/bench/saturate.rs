//! The highest rate that a server keeps up with: rates are tried, then the best one is confirmed for longer.

use super::target::Target;
use std::ops::ControlFlow;
use std::time::Duration;

use super::channels::ChannelLoad;
use super::phase::{PhaseStats, ProgressTick};
use super::server::Process;

/// A rate counts as sustained while the 99th percentile of both latencies is below this.
pub const P99_MAX_US: u64 = 100_000;

/// Lower rates are not tried, unless the search begins near it.
const RATE_MIN: f64 = 10.0;

/// Why a phase does not count as sustained; none if it does.
#[must_use]
pub fn failure_reason(phase: &PhaseStats, drained: bool) -> Option<String> {
    let ms = |us: u64| us as f64 / 1000.0;
    let (ack, recv) = (phase.ack.value_at_quantile(0.99), phase.recv.value_at_quantile(0.99));
    if let Some(reason) = &phase.abort_reason {
        Some(reason.clone())
    } else if !phase.refused.is_empty() {
        Some(format!("{} messages were refused", phase.refused.values().sum::<u64>()))
    } else if !drained {
        Some("messages were still outstanding long after".to_owned())
    } else if ack >= P99_MAX_US {
        Some(format!("P99 of SENDACK {:.0} ms", ms(ack)))
    } else if recv >= P99_MAX_US {
        Some(format!("P99 of RECV {:.0} ms", ms(recv)))
    } else if phase.acked_in_window * 100 < phase.sent * 98 {
        Some(format!("{} due, {} acked in time", phase.sent, phase.acked_in_window))
    } else if phase.delivered_in_window * 100 < phase.deliveries_expected * 98 {
        Some(format!("{} deliveries due, {} in time", phase.deliveries_expected, phase.delivered_in_window))
    } else {
        None
    }
}

/// What the search says on the way.
pub trait SearchObserver {
    /// Called once a second.
    fn on_tick(&mut self, tick: &ProgressTick);
    /// Called after each rate that was tried.
    fn on_rate_tried(&mut self, phase: &PhaseStats, failure: Option<&str>);
}

/// What a search found.
#[derive(Clone, Debug, Default)]
pub struct SearchResult {
    /// The highest rate sustained for the three seconds of a try.
    pub short_run_rate: f64,
    /// The highest rate sustained for as long as asked. None if there was none, or the run has flaws, which then tell why.
    pub confirmed: Option<PhaseStats>,
}

/// Searches from `first` messages a second on, and confirms what it found for `confirm`.
///
/// # Errors
/// This program cannot go on.
pub fn search(
    channels: &mut ChannelLoad,
    initial_rate: f64,
    confirm_duration: Duration,
    target: &Target,
    observer: &mut dyn SearchObserver,
) -> Result<SearchResult, String> {
    let mut result = SearchResult::default();
    let (mut low, mut high, mut rate) = (0.0, f64::INFINITY, initial_rate);
    let rate_min = RATE_MIN.min(initial_rate / 8.0);
    while high / low > 1.07 && rate >= rate_min {
        let Some((_, sustained)) = try_rate(channels, rate, 1, Duration::from_secs(3), target, observer)? else {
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
        let Some((phase, sustained)) = try_rate(channels, rate, 2, confirm_duration, target, observer)? else {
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

/// What the server does while twice as much is due as it keeps up with, however late: three seconds of it.
///
/// # Errors
/// This program cannot go on.
pub fn run_overload(
    channels: &mut ChannelLoad,
    sustained_rate: f64,
    server: Option<Process>,
) -> Result<PhaseStats, String> {
    let (warmup, measured) = (Duration::from_secs(1), Duration::from_secs(3));
    channels.run(2.0 * sustained_rate, warmup, measured, server, &mut |_| ControlFlow::Continue(()))?;
    channels.drain(Duration::from_secs(60))?;
    Ok(channels.last_phase())
}

/// A rate that fails is tried once more: one stall of the machine says nothing about the server.
fn try_rate(
    channels: &mut ChannelLoad,
    rate: f64,
    warmup: u64,
    measured: Duration,
    target: &Target,
    observer: &mut dyn SearchObserver,
) -> Result<Option<(PhaseStats, bool)>, String> {
    match try_once(channels, rate, warmup, measured, target, observer)? {
        Some((_, false)) => try_once(channels, rate, warmup, measured, target, observer),
        other => Ok(other),
    }
}

fn try_once(
    channels: &mut ChannelLoad,
    rate: f64,
    warmup: u64,
    measured: Duration,
    target: &Target,
    observer: &mut dyn SearchObserver,
) -> Result<Option<(PhaseStats, bool)>, String> {
    let fan_out = channels.average_fan_out();
    let mut on_tick = |tick: &ProgressTick| {
        observer.on_tick(tick);
        // More than a second's worth waits: this rate is lost, and waiting only makes the queues longer.
        if tick.unacked as f64 > rate.max(1000.0) {
            ControlFlow::Break(format!("{} messages waited for their SENDACK", tick.unacked))
        } else if tick.undelivered as f64 > (rate.max(1000.0) + rate * fan_out) {
            ControlFlow::Break(format!("{} deliveries were owed", tick.undelivered))
        } else {
            ControlFlow::Continue(())
        }
    };
    channels.run(rate, Duration::from_secs(warmup), measured, target.process, &mut on_tick)?;
    let drained_quickly = channels.drain(Duration::from_secs(2))?;
    let phase = channels.last_phase();
    let failure = failure_reason(&phase, drained_quickly);
    observer.on_rate_tried(&phase, failure.as_deref());
    let drained = drained_quickly || channels.drain(Duration::from_secs(30))?;
    if !drained || !(channels.tolerate_violations || channels.violations().is_empty()) {
        return Ok(None);
    }
    if let Some(receiver) = &target.webhook {
        // Or the next try would pay for what this one left.
        let (accepted, lag) = (channels.accepted(), channels.accepted().saturating_sub(receiver.wait_for(0)));
        if receiver.wait_for(accepted) > 0 {
            eprintln!("    the webhook was {:.1} s behind", lag as f64 / rate);
        }
    }
    Ok(Some((phase, failure.is_none())))
}
