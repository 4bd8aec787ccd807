//! API calls for push notifications and mentions. [`crate::api::notifications`] describes their order.

mod mentions;
mod prepare;
mod queue;
mod targets;
