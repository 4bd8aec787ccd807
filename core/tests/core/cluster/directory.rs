//! Tests the directory across nodes (http-api 6.14).

use super::Cluster;
use super::leases::call_all;
use crate::directory::{query, rename, uids_of};
use crate::support::SECOND;
use wukong_core::api::ApiResponse;
use wukong_proto::ReasonCode;

#[test]
fn every_node_finds_users_and_rejects_unknown_uids_also_after_a_crash() {
    let mut c = Cluster::with_config(3, 1, |config| {
        config.directory = true;
        config.slots = 6;
    });
    c.advance(10 * SECOND);
    call_all(&mut c, 0, Vec::from_iter((0..8).map(|i| rename(&format!("u{i}"), "Ann").into())));
    c.log_in(1, 1, "alice");
    for uid in (0..8).map(|i| format!("new{i}")) {
        assert_eq!(c.send_acked(1, 1, &uid, "first").0, ReasonCode::CHANNEL_NOT_EXIST);
        call_all(&mut c, 2, vec![rename(&uid, "Bob").into()]);
        assert_eq!(c.send_acked(1, 1, &uid, "second").0, ReasonCode::SUCCESS);
    }
    c.crash(0);
    c.advance(10 * SECOND);
    for node in [1, 2] {
        let responses = call_all(&mut c, node, vec![query("an").into()]);
        let [ApiResponse::DirectoryMatches(matches)] = &responses[..] else { panic!("{responses:?}") };
        assert_eq!(uids_of(matches), "u0 u1 u2 u3 u4 u5 u6 u7");
    }
}
