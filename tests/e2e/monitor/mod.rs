//! Tests the monitoring of real servers: logs, metrics, health, history, the timeline and traces
//! (docs/operations/monitoring.md).

mod logs;
mod metric_docs;
mod metric_names;
mod pools;
mod stats;
mod timeline;
