//! The services that run beside the shards of a node. `wukong-http` provides their routes.
//!
//! - [`metrics`]: the node's metrics in the Prometheus format.
//! - [`monitor`]: metric history, health checks, message timelines and traces.
//! - [`files`]: the bucket of attachments.
//! - [`inspect`]: read-only database queries for operators, such as listing channels and users.
//! - [`retention`]: message retention and data erasure.

pub mod files;
pub mod inspect;
pub mod metrics;
pub mod monitor;
pub mod retention;
