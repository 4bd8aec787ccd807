//! Checks INV-44 for reads: the list of system accounts includes every uid that is certainly a system account, and no
//! uid that certainly is not.

use super::{Logs, violation};
use crate::history::{History, Violation, requests};
use wukong_api::api::{ApiRequest, ApiResponse, SystemUids};

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let mut checked = 0;
    for call in &h.calls {
        let (ApiRequest::SystemUids(SystemUids), Some(ApiResponse::Uids(returned))) = (&call.request, &call.response)
        else {
            continue;
        };
        let at = call.ended.unwrap_or(call.started);
        // Skip the server's built-in uids, which start with four underscores, and those that the model checks.
        for uid in h.users.iter().filter(|uid| !uid.starts_with("____") && !uid.starts_with(requests::PREFIX)) {
            checked += 1;
            let possible = h.model().is_system(uid, call.started, at);
            let is_returned = returned.contains(uid);
            if (is_returned && !possible.yes) || (!is_returned && !possible.no) {
                let message = format!(
                    "{uid} was {}listed as a system account; possible states: {possible:?}",
                    if is_returned { "" } else { "not " }
                );
                return violation("INV-44", at, message);
            }
        }
    }
    Ok(checked)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use wukong_api::api::ChangeSystemUids;

    #[test]
    fn system_uid_reads_reflect_changes() {
        let history_with = |uids: &[&str]| {
            let mut h = history(&[]);
            let change = ApiRequest::ChangeSystemUids(ChangeSystemUids { uids: vec!["a".into()], add: true });
            add_call(&mut h, 1, 2, change, ApiResponse::Done);
            let uids = uids.iter().map(|uid| (*uid).into()).collect();
            add_call(&mut h, 3, 4, ApiRequest::SystemUids(SystemUids), ApiResponse::Uids(uids));
            h
        };
        assert_passes(check, &history_with(&["a"]), &[]);
        assert_violates(check, &history_with(&[]), &[], "INV-44");
        assert_violates(check, &history_with(&["a", "b"]), &[], "INV-44");
    }
}
