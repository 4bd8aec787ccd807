//! Tests the routes for invitations, links, mutes and bans, and the notices of a group.

use super::groups::FEATURES;
use super::{backend, call_as, client_addr, options, outcome};
use serde_json::{Value, json};
use std::time::Duration;
use wukong_client::types::members::profiles::ProfileChange;
use wukong_client::{Login, UserApi};
use wukong_tests::support::{Server, jwt, openapi};

async fn moderate_group(api: impl Fn(&str) -> UserApi) -> anyhow::Result<()> {
    let [ann, bob, cat] = ["ann", "bob", "cat"].map(api);
    let named = ProfileChange { name: Some("周末".into()), ..ProfileChange::default() };
    ann.create_group("first", &["bob", "cat"], ProfileChange::default()).await?;
    let group = ann.create_group("second", &[], named).await?;
    assert_eq!(ann.add_members(&group, &["bob", "cat"]).await?, ["bob", "cat"]);
    let invitations = bob.invitations().await?;
    assert_eq!(Vec::from_iter(invitations.iter().map(|each| (each.name.as_str(), each.member_count))), [("周末", 1)]);
    bob.accept_invitation(&group, false).await?;
    cat.decline_invitation(&group).await?;
    ann.add_members(&group, &["cat"]).await?;
    ann.withdraw_invitations(&group, &["cat"]).await?;
    assert!(cat.invitations().await?.is_empty());

    let link = ann.create_link(&group, Duration::from_secs(3_600), 2).await?;
    assert_eq!(cat.preview_link(&link).await?.member_count, 2);
    ann.ban_users(&group, &["cat"]).await?;
    assert!(cat.join_group(&link).await.is_err());
    ann.unban_users(&group, &["cat"]).await?;
    assert_eq!(cat.join_group(&link).await?, group);
    ann.mute_members(&group, &["cat"], Duration::from_secs(3_600)).await?;
    let page = ann.moderation(&group, "").await?;
    assert_eq!((page.muted[0].uid.as_str(), &page.links[0].link, page.links[0].uses), ("cat", &link, 1));
    ann.revoke_link(&link).await?;
    assert!(bob.preview_link(&link).await.is_err());
    Ok(())
}

#[test]
fn rust_client_invites_and_moderates() {
    let server = Server::start(options().arg(FEATURES));
    let api = |uid: &str| UserApi::new(&client_addr(&server), &Login { token: jwt::token(uid), ..Login::new(uid) });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(moderate_group(api)).unwrap();
}

#[test]
fn errors_name_the_cause_and_responses_match_the_document() {
    let server = Server::start(options().arg(FEATURES));
    let mut body = call_as(&server, "ann", "/group/create", &json!({"request_id": "1", "uids": ["bob"]})).json();
    body["link"] = call_as(&server, "ann", "/group/link/create", &body).json()["link"].clone();
    for (uid, path, fields, expected) in [
        ("eve", "/group/join", json!({"link": "no link"}), "404 link_not_found"),
        ("eve", "/group/preview", json!({"link": "grp_unknown.1"}), "404 link_not_found"),
        ("eve", "/group/accept", json!({}), "404 invitation_not_found"),
        ("eve", "/group/preview", json!({}), "200"),
        ("ann", "/group/link/create", json!({"uses": 10_001}), "400 invalid_request"),
        ("ann", "/group/mute", json!({"uids": ["bob"]}), "400 invalid_request"),
        ("ann", "/group/mute", json!({"uids": ["eve"], "seconds": 5}), "404 member_not_found"),
        ("ann", "/group/ban", json!({"uids": ["eve"]}), "200"),
        ("eve", "/group/join", json!({}), "403 banned_from_group"),
        ("ann", "/group/role", json!({"member_uid": "bob", "role": 1}), "200"),
        ("bob", "/group/invitations", json!({}), "200"),
        ("ann", "/group/moderation", json!({}), "200"),
        ("bob", "/group/accept", json!({"ownership": true}), "200"),
        ("ann", "/group/disband", json!({}), "403 role_required"),
    ] {
        let mut request = body.clone();
        request.as_object_mut().unwrap().extend(fields.as_object().cloned().unwrap());
        let response = call_as(&server, uid, path, &request);
        assert_eq!(outcome(&response), expected, "{path}: {}", response.body);
        assert_eq!(openapi::contradictions("POST", path, &response), [""; 0], "{path}");
    }
}

#[test]
fn erasure_leaves_no_trace_of_a_user_in_the_notices() {
    use base64::Engine;
    let server = Server::start(options().arg(FEATURES));
    let create = json!({"request_id": "1", "uids": ["bob", "secret-user"]});
    let mut group = call_as(&server, "ann", "/group/create", &create).json();
    assert_eq!(outcome(&call_as(&server, "secret-user", "/group/leave", &group)), "200");
    let report = backend(&server, "/user/erase", &json!({"uid": "secret-user"}));
    assert_eq!((&report["erased"]["messages"], &report["left"]["messages"]), (&json!(2), &json!(0)), "{report}");
    group["limit"] = json!(10);
    let history = call_as(&server, "bob", "/channel/messagesync", &group).json();
    let decode =
        |message: &Value| base64::prelude::BASE64_STANDARD.decode(message["payload"].as_str().unwrap()).unwrap();
    let payloads = Vec::from_iter(history["messages"].as_array().unwrap().iter().map(decode));
    let text = String::from_utf8(payloads.concat()).unwrap();
    assert!(payloads.len() == 2 && text.contains(r#""uids":["bob",""]"#) && !text.contains("secret-user"), "{text}");
}
