//! INV-44 of reads: whoever asks for the system accounts is told those that certainly are, and none that certainly is not.

use super::{Logs, broken};
use crate::history::{History, Violation};
use wukong_api::api::{ApiAnswer, ApiRequest};

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let mut judged = 0;
    for call in &h.calls {
        let (ApiRequest::SystemUids, Some(ApiAnswer::Uids(told))) = (&call.request, &call.answer) else { continue };
        let at = call.ended.unwrap_or(call.began);
        for uid in h.users.iter().filter(|uid| !uid.starts_with("____")) {
            judged += 1;
            let may = h.model().is_system(uid, call.began, at);
            let is = told.contains(uid);
            if (is && !may.yes) || (!is && !may.no) {
                let what =
                    format!("{uid} is {}told as a system account, possible {may:?}", if is { "" } else { "not " });
                return broken("INV-44", at, what);
            }
        }
    }
    Ok(judged)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;

    #[test]
    fn accounts_are_told_as_they_were_changed() {
        let told = |uids: &[&str]| {
            let mut h = history(&[]);
            let change = ApiRequest::ChangeSystemUids { uids: vec!["a".into()], add: true };
            call(&mut h, 1, 2, change, ApiAnswer::Done);
            let uids = uids.iter().map(|uid| (*uid).into()).collect();
            call(&mut h, 3, 4, ApiRequest::SystemUids, ApiAnswer::Uids(uids));
            h
        };
        fine(check, &told(&["a"]), &[]);
        broken_by(check, &told(&[]), &[], "INV-44");
        broken_by(check, &told(&["a", "b"]), &[], "INV-44");
    }
}
