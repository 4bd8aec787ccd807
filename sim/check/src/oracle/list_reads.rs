//! Checks INV-44 and INV-46 for the lists that a backend changes while users chat: a read of the system accounts, or of
//! a channel's member, allow or deny list, returns every user who is certainly on the list, and no user who certainly
//! is not.

use super::{Logs, violation};
use crate::history::{History, Violation, requests};
use wukong_api::api::{ApiRequest, ApiResponse, ListPage};
use wukong_proto::Text;

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let mut checked = 0;
    for call in &h.calls {
        let at = call.ended.unwrap_or(call.started);
        let (invariant, returned): (_, Vec<&Text>) = match &call.response {
            Some(ApiResponse::Uids(uids)) => ("INV-44", uids.iter().collect()),
            Some(ApiResponse::List(ListPage { entries, more: false })) => {
                ("INV-46", entries.iter().map(|entry| &entry.uid).collect())
            }
            _ => continue,
        };
        // Skip the server's built-in uids, which start with four underscores, and those that the model checks.
        let uids = h.users.iter().chain(returned.iter().copied());
        for uid in uids.filter(|uid| !uid.starts_with("____") && !uid.starts_with(requests::PREFIX)) {
            checked += 1;
            let possible = match &call.request {
                ApiRequest::ReadList(read) => h.model().on_list(&read.channel, read.list, uid, call.started, at),
                _ => h.model().is_system(uid, call.started, at),
            };
            let is_returned = returned.contains(&uid);
            if !(if is_returned { possible.yes } else { possible.no }) {
                let verb = if is_returned { "returned" } else { "omitted" };
                return violation(invariant, at, format!("{:?} wrongly {verb} {uid}", call.request));
            }
        }
    }
    Ok(checked)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use wukong_api::api::{ChangeSystemUids, SystemUids};

    #[test]
    fn read_returns_exactly_the_listed_users() {
        let history_with = |returned: &[&str]| {
            let mut h = history(&[]);
            add_call(&mut h, 1, 2, ChangeSystemUids { uids: vec!["a".into()], add: true }.into(), ApiResponse::Done);
            let uids = returned.iter().map(|uid| Text::from(*uid)).collect();
            add_call(&mut h, 3, 4, SystemUids.into(), ApiResponse::Uids(uids));
            h
        };
        assert_passes(check, &history_with(&["a"]), &[]);
        assert_violates(check, &history_with(&[]), &[], "INV-44");
        assert_violates(check, &history_with(&["a", "b"]), &[], "INV-44");
    }
}
