//! Node-wide totals under the metric names of upstream WuKongIM (webhooks-and-config 9.1), so that its dashboards keep
//! working.

use super::{Metric, Value};

/// The name and HELP text of each upstream metric, and the metrics whose sum is its value. The names of those metrics
/// omit the prefix `wukongim_` and the suffix `_total`.
///
/// Upstream exports all of these metrics as counters, even those that are really gauges. This server does the same.
const UPSTREAM_METRICS: &[(&str, &str, &[&str])] = &[
    ("app_conn_count", "WuKongIM v2: open client sockets.", &["sockets"]),
    ("app_online_user_count", "WuKongIM v2: online users.", &["users_online"]),
    ("app_online_device_count", "WuKongIM v2: client connections.", &["connections"]),
    ("app_send_packet_count", "WuKongIM v2: SEND frames.", &["sends"]),
    ("app_send_packet_bytes", "WuKongIM v2: bytes of SEND frames.", &["send_bytes"]),
    ("app_sendack_packet_count", "WuKongIM v2: SENDACK frames.", &["sendacks_success", "sendacks_refused"]),
    ("app_sendack_packet_bytes", "WuKongIM v2: bytes of SENDACK frames.", &["sendack_bytes"]),
    ("app_recv_packet_count", "WuKongIM v2: RECV frames.", &["recvs"]),
    ("app_recv_packet_bytes", "WuKongIM v2: bytes of RECV frames.", &["recv_bytes"]),
    ("app_recvack_packet_count", "WuKongIM v2: RECVACK frames.", &["recvacks"]),
    ("app_recvack_packet_bytes", "WuKongIM v2: bytes of RECVACK frames.", &["recvack_bytes"]),
    ("app_conn_packet_count", "WuKongIM v2: CONNECT frames.", &["connects_accepted", "connects_refused"]),
    ("app_conn_packet_bytes", "WuKongIM v2: bytes of CONNECT frames.", &["connect_bytes"]),
    ("app_connack_packet_count", "WuKongIM v2: CONNACK frames.", &["connects_accepted", "connects_refused"]),
    ("app_connack_packet_bytes", "WuKongIM v2: bytes of CONNACK frames.", &["connack_bytes"]),
    ("app_ping_count", "WuKongIM v2: PING frames.", &["pings"]),
    ("app_ping_bytes", "WuKongIM v2: bytes of PING frames.", &["ping_bytes"]),
    ("app_pong_count", "WuKongIM v2: PONG frames.", &["pings"]),
    ("app_pong_bytes", "WuKongIM v2: bytes of PONG frames.", &["pong_bytes"]),
    ("system_extranet_incoming_bytes", "WuKongIM v2: bytes from clients.", &["socket_read_bytes"]),
    ("system_extranet_outgoing_bytes", "WuKongIM v2: bytes to clients.", &["socket_written_bytes"]),
    ("system_intranet_incoming_bytes", "WuKongIM v2: bytes from other nodes.", &["peer_bytes_in"]),
    ("system_intranet_outgoing_bytes", "WuKongIM v2: bytes to other nodes.", &["peer_bytes_out"]),
];

/// Derives the upstream metrics from `metrics`. Omits an upstream metric if one of its sources was not collected.
pub fn upstream_metrics(metrics: &[Metric]) -> Vec<Metric> {
    let sum = |source: &&str| -> Option<u64> {
        let metric = metrics.iter().find(|metric| metric.name.strip_prefix("wukongim_") == Some(source))?;
        metric.series.iter().map(|(_, value)| if let Value::Integer(n) = value { Some(n) } else { None }).sum()
    };
    let derive = |(name, help, sources): &(&str, &'static str, &[&str])| {
        Some(Metric::counter(*name, help).with_value(sources.iter().map(sum).sum::<Option<u64>>()?))
    };
    UPSTREAM_METRICS.iter().filter_map(derive).collect()
}
