//! The event names of interceptor calls, as webhooks receive them and operators see them.

/// The event that checks whether a message may be sent.
pub const BEFORE_SEND: &str = "msg.before_send";
/// The event that checks whether a login token is valid.
pub const CHECK_TOKEN: &str = "user.check_token";
