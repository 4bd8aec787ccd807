//! Checks NOTIFY: no device is notified after its logout, a mute or a read was acknowledged.

use super::{Logs, violation};
use crate::history::chat::ChatCall;
use crate::history::{History, Violation};
use wukong_api::api::notifications::DeviceNotification;
use wukong_api::api::{ApiRequest, ApiResponse, NotifyLevel};

/// Returns the time by which a change has taken effect. One without an acknowledgment can do so at any later time.
fn acked_at(call: &ChatCall) -> u64 {
    if call.response == Some(ApiResponse::Done) { call.ended } else { u64::MAX }
}

/// Returns whether the setting that `call` makes allows the notification, or `None` for any other call.
fn allows(call: &ChatCall, device: &DeviceNotification) -> Option<bool> {
    let ApiRequest::SetConversationSettings(set) = &call.request else { return None };
    set.patch.notify.map(|level| level == NotifyLevel::All || (level == NotifyLevel::Mentions && device.is_mention))
}

/// Returns the reason why the response to `prepare` must not contain `device`.
fn find_objection(h: &History, prepare: &ChatCall, device: &DeviceNotification) -> Option<String> {
    let target = &device.registration.target;
    let calls = &h.notification_calls;
    let own = || calls.iter().filter(|call| call.uid == prepare.uid && call.started <= prepare.ended);
    // Each registration has unique keys.
    let registration = own().find(|call| matches!(&call.request, ApiRequest::RegisterTarget(r) if r.target == *target));
    let Some(registered_at) = registration.map(acked_at) else { return Some("no registration".to_owned()) };
    let unmuted_at = own().filter(|call| allows(call, device) == Some(true)).map(acked_at).max().unwrap_or(0);
    let objection = calls.iter().filter(|call| acked_at(call) < prepare.started).find(|call| match &call.request {
        ApiRequest::RegisterTarget(other) => other.target.address == target.address && call.started > registered_at,
        _ if call.uid != prepare.uid => false,
        ApiRequest::UnregisterTarget(request) => request.device_id == target.device_id && call.started > registered_at,
        ApiRequest::QuitDevices(quit) => {
            target.device_flag.is_none_or(|flag| quit.flags.contains(&flag)) && call.started > registered_at
        }
        ApiRequest::MarkRead(read) => read.seq >= device.message.seq,
        _ => allows(call, device) == Some(false) && call.started > unmuted_at,
    });
    objection.map(|call| format!("{:?}", call.request))
}

/// Checks every notification, and returns their number.
pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let mut checked = 0;
    for call in &h.notification_calls {
        let Some(ApiResponse::PreparedNotification(prepared)) = &call.response else { continue };
        for device in &prepared.devices {
            if let Some(objection) = find_objection(h, call, device) {
                return violation("NOTIFY", call.ended, format!("{} gets {device:?} after {objection}", call.uid));
            }
            checked += 1;
        }
    }
    Ok(checked)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::oracle::synthetic::{assert_passes, assert_violates};
    use wukong_api::api::notifications::{PrepareNotification, PreparedNotification, RegisterTarget};
    use wukong_api::api::{QuitDevices, SetConversationSettings, SettingsPatch};
    use wukong_api::error::Refusal;

    fn history(change: ApiRequest, response: ApiResponse) -> History {
        let register = RegisterTarget { uid: "a".into(), target: <_>::default(), login_index: None };
        let device = DeviceNotification { registration: <_>::default(), message: <_>::default(), is_mention: false };
        let prepared = PreparedNotification { devices: vec![device], attempt: <_>::default() };
        let calls: [(ApiRequest, ApiResponse); 3] = [
            (register.into(), ApiResponse::Done),
            (change, response),
            (PrepareNotification { entry: <_>::default() }.into(), prepared.into()),
        ];
        let mut h = History::default();
        for (started, (request, response)) in (1_u64..).zip(calls) {
            let (uid, response) = ("a".into(), Some(response));
            h.notification_calls.push(ChatCall {
                kind: 0,
                uid,
                request,
                started,
                ended: started,
                wall_ms: 0,
                response,
            });
        }
        h
    }

    #[test]
    fn only_an_acknowledged_logout_or_mute_forbids_a_notification() {
        let patch = SettingsPatch { notify: Some(NotifyLevel::Mentions), ..<_>::default() };
        let mute = SetConversationSettings { uid: "a".into(), channel: <_>::default(), patch };
        for change in [ApiRequest::from(mute), QuitDevices { uid: "a".into(), flags: vec![0] }.into()] {
            assert_passes(check, &history(change.clone(), ApiResponse::Refused(Refusal::Timeout)), &[]);
            assert_violates(check, &history(change, ApiResponse::Done), &[], "NOTIFY");
        }
    }
}
