//! The settings `trail.*`, `history.*` and `trace.*` (docs/monitoring.md).

use super::config::bytes;
use super::duration::duration;
use std::num::NonZeroU64;
use wukong_hooks::webhook::Address;
use wukong_http::monitor::limits::{INTERVAL_MAX, TRAIL_BYTES_MAX};
use wukong_http::monitor::{Followed, Settings};

#[derive(Clone, Debug, clap::Args)]
pub struct MonitorArgs {
    /// Memory for what the node lately did with each message and connection; 0: nothing is kept
    #[arg(long, env = "WK_TRAIL_SIZE", value_name = "BYTES", default_value = "32MiB", value_parser = trail_size)]
    trail_size: usize,

    /// Between two of the 8,640 points of the server's own history
    #[arg(long, env = "WK_HISTORY_INTERVAL", value_name = "TIME", default_value = "10s", value_parser = interval)]
    history_interval: NonZeroU64,

    /// Trace the messages whose client_msg_no begins with this; once for each
    #[arg(long, env = "WK_TRACE_FOLLOW", value_name = "PREFIX", value_delimiter = ',')]
    trace_follow: Vec<String>,

    /// Trace one in so many messages; 0: none
    #[arg(long, env = "WK_TRACE_SAMPLE", value_name = "N", default_value = "0")]
    trace_sample: u32,

    /// Where spans go by OTLP over HTTP, like http://collector:4318/v1/traces [default: to the log]
    #[arg(long, env = "WK_TRACE_ENDPOINT", value_name = "URL", hide_env_values = true, value_parser = endpoint)]
    #[allow(rustdoc::bare_urls, reason = "it is the text of --help")]
    trace_endpoint: Option<Address>,

    /// What the collector calls this service
    #[arg(long, env = "WK_TRACE_SERVICENAME", value_name = "NAME", default_value = "wukongim")]
    trace_service_name: String,
}

impl MonitorArgs {
    /// # Errors
    /// Settings contradict each other.
    pub fn settings(&self) -> Result<Settings, String> {
        let prefixes = self.trace_follow.iter().filter(|prefix| !prefix.is_empty()).cloned().collect();
        let followed = Followed { prefixes, one_in: self.trace_sample };
        if self.trail_size == 0 && !followed.is_none() {
            return Err(
                "traces are made from the trail: raise trail.size above 0, or leave out trace.follow and trace.sample."
                    .to_owned(),
            );
        }
        Ok(Settings {
            trail_bytes: self.trail_size,
            interval: self.history_interval,
            followed,
            collector: self.trace_endpoint.clone(),
            service_name: self.trace_service_name.clone(),
        })
    }
}

fn trail_size(text: &str) -> Result<usize, String> {
    let size = usize::try_from(bytes(text)?).ok().filter(|size| *size <= TRAIL_BYTES_MAX);
    size.ok_or_else(|| format!("give {}MiB at most: every question reads all of it", TRAIL_BYTES_MAX >> 20))
}

fn interval(text: &str) -> Result<NonZeroU64, String> {
    let time = duration(text)?;
    let seconds = NonZeroU64::new(time.as_secs()).filter(|_| time.subsec_nanos() == 0 && time <= INTERVAL_MAX);
    seconds.ok_or_else(|| format!("give whole seconds from 1s to {}s", INTERVAL_MAX.as_secs()))
}

fn endpoint(text: &str) -> Result<Address, &'static str> {
    Address::http(text).map_err(|_| "give the collector's URL for OTLP over HTTP, like http://collector:4318/v1/traces")
}
