//! The event names of interceptor calls, which ask the backend to allow or deny a message or a login. The names appear
//! in webhook requests and in the call history.

/// The event that checks whether a message may be sent.
pub const BEFORE_SEND: &str = "msg.before_send";
/// The event that checks whether a login token is valid.
pub const CHECK_TOKEN: &str = "user.check_token";
