//! What operators see of real servers (docs/monitoring.md): figures, health, history, the trail, traces, and what Prometheus makes of them.

#[path = "monitor/figures.rs"]
mod figures;
#[path = "monitor/prometheus.rs"]
mod prometheus;
#[path = "monitor/trail.rs"]
mod trail;
#[path = "monitor/world.rs"]
mod world;
