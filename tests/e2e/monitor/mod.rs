//! Tests the monitoring of real servers: metrics, health, history, the timeline and traces
//! (docs/operations/monitoring.md).

mod metric_docs;
mod metric_names;
mod stats;
mod timeline;
