//! Tests the oracle with short histories. The mutants in `sim/mutants` check the rules.

use crate::clock::{MS, SEC};
use crate::history::History;
use crate::history::requests::RequestCall;
use wukong_api::api::{
    ApiRequest, ApiResponse, ChangeSystemUids, SendBanVersion, SetChannel, SetSendBan, SetToken, SystemUids,
};
use wukong_api::error::Refusal;
use wukong_api::ids::channel::person_key;
use wukong_api::store::lists::ChannelFlags;
use wukong_proto::ReasonCode;

/// The start and the end in milliseconds, the request, and the response.
type Call = (u64, u64, ApiRequest, Option<ApiResponse>);

const ANN: &str = "chat-ann";
const LATER_MS: u64 = 60 * SEC / MS;

fn is_accepted(calls: &[Call]) -> bool {
    let mut h = History::default();
    h.requests.calls.extend(calls.iter().cloned().map(|(started, ended, request, response)| RequestCall {
        request,
        previous: None,
        node: 0,
        started: started * MS,
        ended: ended * MS,
        wall_ms: (started, ended),
        is_quiet: false,
        response,
    }));
    super::check(&h, &[]).is_ok()
}

fn add_account(started: u64, ended: u64, response: Option<ApiResponse>) -> Call {
    (started, ended, ChangeSystemUids { uids: vec![ANN.into()], add: true }.into(), response)
}

fn list_accounts(started: u64, has_ann: bool) -> Call {
    (
        started,
        started + 1,
        SystemUids.into(),
        Some(ApiResponse::Uids(has_ann.then(|| ANN.into()).into_iter().collect())),
    )
}

#[test]
fn missing_and_surplus_effects_fail() {
    let add = || add_account(10, 20, Some(ApiResponse::Done));
    assert!(is_accepted(&[list_accounts(1, false), add(), list_accounts(30, true)]));
    assert!(!is_accepted(&[add(), list_accounts(30, false)]));
    assert!(!is_accepted(&[list_accounts(1, true), add()]));
}

#[test]
fn concurrent_read_sees_either_state() {
    for has_ann in [false, true] {
        assert!(is_accepted(&[add_account(10, 20, Some(ApiResponse::Done)), list_accounts(15, has_ann)]));
    }
}

#[test]
fn unknown_outcome_is_decided_once() {
    for (first, second) in [(false, false), (true, true), (false, true), (true, false)] {
        let calls = [add_account(10, 20, None), list_accounts(LATER_MS, first), list_accounts(LATER_MS + 10, second)];
        assert_eq!(is_accepted(&calls), first == second);
    }
}

#[test]
fn each_failed_attempt_can_increase_a_version() {
    let ban = |send_ban| SetSendBan { channel: person_key(&ANN.into()), send_ban, expected_version: None }.into();
    for (version, is_possible) in [(7, true), (9, false)] {
        let mut calls = Vec::from_iter((0..6).map(|at| (at, at + 1, ban(at % 2 == 0), None)));
        calls.push((LATER_MS, LATER_MS + 1, ban(true), Some(ApiResponse::SendBanVersion(SendBanVersion(version)))));
        assert_eq!(is_accepted(&calls), is_possible);
    }
}

#[test]
fn call_that_was_not_executed_has_no_effect() {
    let add = || add_account(10, 20, Some(ApiResponse::Refused(Refusal::Busy)));
    assert!(is_accepted(&[add(), list_accounts(30, false)]));
    assert!(!is_accepted(&[add(), list_accounts(30, true)]));
}

#[test]
fn missing_and_surplus_refusals_fail() {
    for (ban, is_refused) in [(false, false), (true, true), (false, true), (true, false)] {
        let set_flags = SetChannel { channel: person_key(&ANN.into()), flags: ChannelFlags { ban, ..<_>::default() } };
        let set_token = SetToken { uid: ANN.into(), token: "secret".into(), device_flag: 0, device_level: 0 };
        let response =
            if is_refused { ApiResponse::Refused(Refusal::Reason(ReasonCode::BAN)) } else { ApiResponse::Done };
        let calls = [(1, 2, set_flags.into(), Some(ApiResponse::Done)), (3, 4, set_token.into(), Some(response))];
        assert_eq!(is_accepted(&calls), ban == is_refused);
    }
}

#[test]
fn timeout_needs_a_fault() {
    assert!(!is_accepted(&[add_account(10, 5_010, Some(ApiResponse::Refused(Refusal::Timeout)))]));
}
