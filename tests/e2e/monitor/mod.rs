//! What operators see of real servers (docs/operations/monitoring.md): figures, health, history, the trail and traces.

mod metric_docs;
mod metric_names;
mod stats;
mod timeline;
