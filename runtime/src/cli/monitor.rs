//! The monitoring options: the keys `timeline.*`, `history.*` and `trace.*` (docs/operations/monitoring.md).

use super::config::parse_bytes;
use super::duration::parse_duration;
use std::num::NonZeroU64;
use wukong_hooks::webhook::Address;
use wukong_http::monitor::limits::{HISTORY_INTERVAL_MAX, TIMELINE_BYTES_MAX};
use wukong_http::monitor::{MonitorSettings, TraceFilter};

#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Monitoring (docs/operations/monitoring.md)")]
pub struct MonitorArgs {
    /// Memory for the timeline, which records recent events of each message and connection. 0 disables the timeline.
    #[arg(long, env = "WK_TIMELINE_SIZE", value_name = "BYTES", default_value = "32MiB",
          value_parser = parse_timeline_size)]
    timeline_size: usize,

    /// Sampling interval of the built-in metrics history, which keeps 8,640 samples.
    #[arg(long, env = "WK_HISTORY_INTERVAL", value_name = "TIME", default_value = "10s", value_parser = parse_interval)]
    history_interval: NonZeroU64,

    /// Trace messages whose client_msg_no starts with this prefix. Repeatable.
    #[arg(long, env = "WK_TRACE_FOLLOW", value_name = "PREFIX", value_delimiter = ',')]
    trace_follow: Vec<String>,

    /// Trace one of every N messages. 0 disables sampling.
    #[arg(long, env = "WK_TRACE_SAMPLE", value_name = "N", default_value = "0")]
    trace_sample: u32,

    /// OTLP/HTTP endpoint for spans, such as `http://collector:4318/v1/traces`. [default: write spans to the log]
    #[arg(long, env = "WK_TRACE_ENDPOINT", value_name = "URL", hide_env_values = true, value_parser = parse_endpoint)]
    trace_endpoint: Option<Address>,

    /// Service name that is reported to the trace collector.
    #[arg(long, env = "WK_TRACE_SERVICENAME", value_name = "NAME", default_value = "wukongim")]
    trace_service_name: String,
}

impl MonitorArgs {
    /// Returns the monitoring settings.
    ///
    /// # Errors
    /// Fails if tracing is enabled while the timeline is disabled.
    pub fn settings(&self) -> Result<MonitorSettings, String> {
        let prefixes = self.trace_follow.iter().filter(|prefix| !prefix.is_empty()).cloned().collect();
        let trace_filter = TraceFilter { prefixes, sample_one_in: self.trace_sample };
        if self.timeline_size == 0 && !trace_filter.is_empty() {
            return Err(
                "tracing needs the timeline: set timeline.size above 0, or remove trace.follow and trace.sample."
                    .to_owned(),
            );
        }
        Ok(MonitorSettings {
            timeline_bytes: self.timeline_size,
            history_interval: self.history_interval,
            trace_filter,
            collector: self.trace_endpoint.clone(),
            service_name: self.trace_service_name.clone(),
        })
    }
}

fn parse_timeline_size(text: &str) -> Result<usize, String> {
    let size = usize::try_from(parse_bytes(text)?).ok().filter(|size| *size <= TIMELINE_BYTES_MAX);
    size.ok_or_else(|| {
        format!("the maximum is {}MiB, because every query scans the timeline", TIMELINE_BYTES_MAX >> 20)
    })
}

/// Parses the value of `--history-interval` and returns it in seconds.
fn parse_interval(text: &str) -> Result<NonZeroU64, String> {
    let time = parse_duration(text)?;
    let seconds = NonZeroU64::new(time.as_secs()).filter(|_| time.subsec_nanos() == 0 && time <= HISTORY_INTERVAL_MAX);
    seconds.ok_or_else(|| format!("expected whole seconds from 1s to {}s", HISTORY_INTERVAL_MAX.as_secs()))
}

fn parse_endpoint(text: &str) -> Result<Address, &'static str> {
    Address::http(text).map_err(|_| "expected an OTLP/HTTP URL, such as http://collector:4318/v1/traces")
}
