//! Tests that renewals and logouts work across leader changes and partitions (semantics 3.4.3, 3.9).

use super::Cluster;
use crate::jwt::{complete_hook, connack, connect, issue, logout, renewal, valid};
use crate::support::{SECOND, connect_frame};
use wukong_core::CloseReason;
use wukong_core::api::auth::{Authenticate, Credential, JwtClaims, RenewalResult};
use wukong_core::api::{ApiRequest, ApiResponse};
use wukong_core::error::LoginError;
use wukong_core::store::Family;
use wukong_proto::ReasonCode;

/// Logs Ann in on a follower, with a JWT that is valid for 20 s. Returns the leader, her node and the third node.
fn cluster_with_ann() -> (Cluster, [usize; 3]) {
    let mut c = Cluster::with_config(3, 1, |config| (config.token_auth, config.jwt_login) = (true, true));
    let leader = c.wait_for_leader();
    let owner = (leader + 1) % 3;
    c.advance(5 * SECOND);
    connect(c.node(owner), 1, "ann");
    c.advance(SECOND / 2);
    let claims = issue(c.node(leader));
    complete_hook(c.node(leader), valid(JwtClaims { expires_ms: claims.issued_ms + 20_000, ..claims }));
    c.advance(SECOND / 2);
    assert_eq!(connack(c.node(owner), 1), Some(ReasonCode::SUCCESS));
    (c, [leader, owner, (leader + 2) % 3])
}

fn call(c: &mut Cluster, n: usize, request: impl Into<ApiRequest>) -> Option<ApiResponse> {
    let response = c.node(n).call_on_shard(0, request.into());
    c.advance(2 * SECOND);
    response.or_else(|| c.node(n).responses.pop())
}

#[test]
fn new_leader_renews_and_revokes_an_earlier_session() {
    let (mut c, [leader, owner, third]) = cluster_with_ann();
    c.crash(leader);
    c.wait_for_leader();
    c.advance(3 * SECOND);
    let without_device = renewal("", issue(c.node(third)));
    assert_eq!(call(&mut c, third, without_device), Some(RenewalResult::NoMatch.into()));
    let request = renewal("dev1", issue(c.node(third)));
    assert_eq!(call(&mut c, third, request), Some(RenewalResult::Renewed.into()));
    c.advance(50 * SECOND);
    assert_eq!(c.node(owner).closed.get(&1), None);
    assert_eq!(call(&mut c, third, logout(&[1])), Some(ApiResponse::Done));
    c.advance(SECOND);
    assert_eq!(c.node(owner).closed.get(&1), Some(&CloseReason::Kicked));
}

#[test]
fn connection_that_missed_its_kick_cannot_send_after_the_partition() {
    let (mut c, [leader, owner, _]) = cluster_with_ann();
    c.partition(leader, owner);
    assert_eq!(call(&mut c, leader, logout(&[0])), Some(ApiResponse::Done));
    c.node(owner).send(1, "bob", "1", "after the logout");
    c.heal();
    c.advance(5 * SECOND);
    assert_eq!(c.log_rows(leader), []);
}

#[test]
fn next_leader_closes_an_ended_device_whose_kick_was_lost() {
    let (mut c, [leader, owner, third]) = cluster_with_ann();
    // The leader fails after its followers have stored the revocation, and before it learns of that.
    let entries = |c: &mut Cluster| c.node(third).disk.0.keys().filter(|(family, _)| *family == Family::Raft).count();
    let before = entries(&mut c);
    assert_eq!(c.node(leader).call_on_shard(0, crate::account::end("dev1").into()), None);
    for n in [leader, owner, third].into_iter().cycle().take(30) {
        c.node(n).run_until_idle();
        if entries(&mut c) > before {
            break;
        }
        c.forward_frames(n);
    }
    c.crash(leader);
    assert_eq!(c.node(owner).closed.get(&1), None);
    c.wait_for_leader();
    c.advance(6 * SECOND);
    assert_eq!(c.node(owner).closed.get(&1), Some(&CloseReason::Kicked));
}

/// Cuts the link to the node of an anonymous visitor, or lets that node's leader fail. Returns the nanoseconds after
/// which a request with the visitor's JWT succeeds.
fn time_until_visitor_is_authenticated(has_election: bool) -> u64 {
    const VISITOR: &str = "kim___vstr";
    const STEP: u64 = SECOND / 20;
    let mut c = Cluster::with_config(3, 1, |config| {
        config.token_auth = true;
        config.jwt_login = true;
        config.access.anonymous_visitors = true;
    });
    let mut leader = c.wait_for_leader();
    let owner = (leader + 1) % 3;
    c.advance(5 * SECOND);
    c.node(owner).open(0, 1);
    c.node(owner).send_bytes(1, &connect_frame(VISITOR, "other", ""));
    c.advance(SECOND / 2);
    assert_eq!(connack(c.node(owner), 1), Some(ReasonCode::SUCCESS));
    if has_election {
        c.crash(leader);
        leader = c.wait_for_leader();
    } else {
        c.partition(leader, owner);
    }
    let request = Authenticate { uid: VISITOR.into(), credential: Credential::Jwt(issue(c.node(leader))) };
    let mut response = c.node(leader).call_on_shard(0, request.into());
    let mut elapsed = 0;
    while response.is_none() {
        c.advance(STEP);
        elapsed += STEP;
        response = c.node(leader).responses.pop();
    }
    assert_eq!(response, Some(None::<LoginError>.into()));
    elapsed
}

#[test]
fn jwt_of_visitor_takes_effect_after_the_leases_of_anonymous_connections() {
    // A lease lasts 1 s, and a deposed leader can grant one for 2 s.
    for (has_election, seconds) in [(false, 1), (true, 3)] {
        let elapsed = time_until_visitor_is_authenticated(has_election);
        assert!((seconds * SECOND..(seconds + 1) * SECOND).contains(&elapsed), "{has_election}: {elapsed} ns");
    }
}
