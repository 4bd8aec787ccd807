//! Checks INV-9: a channel stores at most one message for each pair of sender and `client_msg_no`. Messages with an
//! empty `client_msg_no` are not deduplicated.

use super::{Logs, violation};
use crate::history::{History, Violation};
use std::collections::BTreeMap;

pub fn check(h: &History, logs: &Logs) -> Result<u64, Violation> {
    let mut checked = 0;
    for (channel, log) in logs.iter().enumerate() {
        let mut first = BTreeMap::new();
        for r in log.iter().filter(|r| !r.client_msg_no.is_empty()) {
            checked += 1;
            if let Some(seq) = first.insert((&r.from_uid, &r.client_msg_no), r.seq) {
                let name = h.show_channel(channel as u32);
                let message = format!(
                    "{name}: message {} from {} is stored twice, as seq {seq} and seq {}",
                    r.client_msg_no, r.from_uid, r.seq
                );
                return violation("INV-9", u64::MAX, message);
            }
        }
    }
    Ok(checked)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;

    #[test]
    fn duplicate_client_msg_no_is_detected() {
        assert_events_pass(check, &[], 3);
        let mut duplicated = log(2);
        duplicated[0][1].client_msg_no = duplicated[0][0].client_msg_no.clone();
        assert_eq!(check(&history(&[]), &duplicated).unwrap_err().invariant, "INV-9");
    }
}
