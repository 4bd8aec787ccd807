//! What operators see of real servers (docs/monitoring.md): figures, health, history, the trail and traces.

mod metric_docs;
mod stats;
mod timeline;
