//! What operators see of real servers (docs/monitoring.md): figures, health, history, the trail and traces.

mod figures;
mod manual;
mod trail;
