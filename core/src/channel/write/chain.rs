//! The chain of checks that authorizes a SEND before it is appended (semantics 2.6, 4.6). The chain runs at the
//! *channel authority*, which is the shard that leads the channel's slot.
//!
//! Each check is a *stage*. The stages run in order, and the first stage that does not return `Continue` decides the
//! result.

use super::policy::{PolicyCache, SenderMetadata};
use crate::ctx::Handler;
use crate::ids::ChannelKey;
use crate::ids::kind::{self, SendPermission};
use crate::router::Router;
use crate::store::lists::ListKind;
use wukong_proto::{ReasonCode, Text};

/// The result of one stage of the chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::channel) enum StageResult {
    /// This stage has no objection, and the next stage runs.
    Continue,
    /// The SEND may be appended. Later stages are skipped.
    Allow,
    /// The SEND is rejected with this reason.
    Reject(ReasonCode),
    /// The stage needs data that is not cached yet.
    NeedsData,
}

/// The input of a stage: a SEND, and its channel's cached *policy* (the flags and lists that decide who may send).
pub(in crate::channel) struct SendContext<'a> {
    pub key: &'a ChannelKey,
    pub from_uid: &'a Text,
    /// `true` if the sender is the server itself or a system account.
    pub is_system: bool,
    pub policy: &'a PolicyCache,
    /// `true` if allow lists are enforced in all person channels (a server-wide setting).
    pub person_whitelist: bool,
}

/// A stage of the chain.
type Stage = fn(&Router, &SendContext<'_>) -> StageResult;

/// The stages in the order in which they run. Deduplication, interceptors and the append come after the chain and are
/// not stages.
const CHANNEL_SEND_CHAIN: [(Handler, Stage); 5] = [
    (Handler::ChannelRecord, check_record_loaded),
    (Handler::ChannelFlags, check_flags),
    (Handler::ChannelSystem, check_system),
    (Handler::ChannelMute, check_send_ban),
    (Handler::ChannelSender, check_sender),
];

/// Runs the chain and returns the first result other than `Continue`, with the stage that returned it. Rejects the SEND
/// if no stage decides.
pub(super) fn authorize(ctx: &mut Router, send: &SendContext<'_>) -> (StageResult, Handler) {
    for (handler, stage) in CHANNEL_SEND_CHAIN {
        let call = ctx.start_handler(handler);
        let result = stage(ctx, send);
        ctx.finish_handler(call);
        if result != StageResult::Continue {
            return (result, handler);
        }
    }
    (StageResult::Reject(ReasonCode::SYSTEM_ERROR), Handler::ChannelSender)
}

/// Requires the channel's `ChannelRecord` (its flags and list metadata) to be cached.
fn check_record_loaded(_: &Router, send: &SendContext<'_>) -> StageResult {
    if send.policy.is_loaded() { StageResult::Continue } else { StageResult::NeedsData }
}

/// Rejects SENDs to a banned or disbanded channel, even from system accounts (semantics 4.6.1). Applies only to the
/// channel types that enforce these flags.
fn check_flags(_: &Router, send: &SendContext<'_>) -> StageResult {
    let (rules, flags) = (kind::rules(send.key.kind), send.policy.flags());
    if rules.enforces_flags && flags.ban {
        return StageResult::Reject(ReasonCode::BAN);
    }
    if rules.enforces_flags && flags.disband {
        return StageResult::Reject(ReasonCode::DISBAND);
    }
    StageResult::Continue
}

/// Allows SENDs from the server and from system accounts (semantics 4.6.2).
fn check_system(_: &Router, send: &SendContext<'_>) -> StageResult {
    if send.is_system { StageResult::Allow } else { StageResult::Continue }
}

/// Rejects SENDs to a channel that has the `send_ban` flag (semantics 4.6.6).
///
/// Person channels (chats between two users) are skipped. For them, the send ban is a flag of the sending user, and the
/// leader of that user's slot checks it.
fn check_send_ban(_: &Router, send: &SendContext<'_>) -> StageResult {
    if send.policy.flags().send_ban && kind::rules(send.key.kind).permission != SendPermission::Person {
        return StageResult::Reject(ReasonCode::SEND_BAN);
    }
    StageResult::Continue
}

/// Applies the send permission rule of the channel type.
fn check_sender(ctx: &Router, send: &SendContext<'_>) -> StageResult {
    match kind::rules(send.key.kind).permission {
        SendPermission::Everyone => StageResult::Allow,
        SendPermission::Members => check_member(send),
        SendPermission::Person => check_contact(ctx, send),
        SendPermission::Pair => match kind::pair(send.key) {
            Some((a, b)) if a == &**send.from_uid || b == &**send.from_uid => StageResult::Allow,
            _ => StageResult::Reject(ReasonCode::NOT_ALLOW_SEND),
        },
        SendPermission::Visitors if kind::visitor(send.key) == Some(send.from_uid) => StageResult::Allow,
        SendPermission::Visitors => check_member(send),
    }
}

/// Requires that the sender is a member and is not on the deny list. If the allow list is not empty, the sender must
/// also be on that list (semantics 4.6.3).
fn check_member(send: &SendContext<'_>) -> StageResult {
    if !send.policy.exists() {
        let requires_record = kind::rules(send.key.kind).requires_record;
        return StageResult::Reject(if requires_record {
            ReasonCode::CHANNEL_NOT_EXIST
        } else {
            ReasonCode::SUBSCRIBER_NOT_EXIST
        });
    }
    let Some(&SenderMetadata { member, denied, allowed }) = send.policy.sender(send.from_uid) else {
        return StageResult::NeedsData;
    };
    if denied {
        StageResult::Reject(ReasonCode::IN_BLACKLIST)
    } else if !member {
        StageResult::Reject(ReasonCode::SUBSCRIBER_NOT_EXIST)
    } else if send.policy.list(ListKind::Allowed).count > 0 && !allowed {
        StageResult::Reject(ReasonCode::NOT_IN_WHITELIST)
    } else {
        StageResult::Allow
    }
}

/// Checks the sender against the recipient's deny list and allow list in a person channel (semantics 4.6.4).
fn check_contact(ctx: &Router, send: &SendContext<'_>) -> StageResult {
    let Some((a, b)) = kind::pair(send.key) else { return StageResult::Reject(ReasonCode::CHANNEL_ID_ERROR) };
    // `party` is the sender's position in the channel ID. A sender who is neither of the two users is rejected.
    let (party, recipient) = if a == &**send.from_uid { (0, b) } else { (1, a) };
    if party == 1 && b != &**send.from_uid {
        return StageResult::Reject(ReasonCode::CHANNEL_ID_ERROR);
    }
    if ctx.is_system_uid(recipient) {
        return StageResult::Allow;
    }
    // Use the cached lookup of the sender in the recipient's lists, unless those lists may have changed since the
    // lookup.
    let contact = send.policy.contact(party).filter(|p| p.cache_version == ctx.contact_version(recipient));
    // A recipient with `whitelist_only` accepts only senders on their allow list. Messages to oneself are exempt from
    // this flag.
    let whitelist_only = contact.is_some_and(|p| p.whitelist_only) && a != b;
    match contact {
        None => StageResult::NeedsData,
        Some(p) if p.denied => StageResult::Reject(ReasonCode::IN_BLACKLIST),
        Some(p) if whitelist_only && !p.allowed => StageResult::Reject(ReasonCode::NOT_IN_WHITELIST),
        // The server enforces allow lists, but a recipient can opt out with `allow_stranger`.
        Some(p) if send.person_whitelist && !p.allowed && !p.allow_stranger => {
            StageResult::Reject(ReasonCode::NOT_IN_WHITELIST)
        }
        Some(_) => StageResult::Allow,
    }
}
