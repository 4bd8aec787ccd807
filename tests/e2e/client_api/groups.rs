//! Tests profiles, groups, blocking and the online query, including their authorization matrix.

use super::{backend, basic, bearer, call, call_as, client_addr, options, outcome};
use serde_json::{Value, json};
use wukong_client::types::members::profiles::ProfileChange;
use wukong_client::types::users::directory::PrivacyChange;
use wukong_client::{Channel, Login, UserApi};
use wukong_tests::support::{Server, jwt, openapi};

pub const FEATURES: &str = "--client-api-features=profiles,groups,blocking,online";

const OK: &str = "200";
const NO_ACCESS: &str = "403 channel_not_accessible";
const NO_ROLE: &str = "403 role_required";
const NO_INVITATION: &str = "404 invitation_not_found";
const NO_LINK: &str = "404 link_not_found";
/// An outsider, a former admin, a member, an admin and the owner.
const CALLERS: [&str; 5] = ["eve", "fay", "cat", "bob", "ann"];
const ADMINS: [&str; 5] = [NO_ACCESS, NO_ACCESS, NO_ROLE, OK, OK];
const OWNER: [&str; 5] = [NO_ACCESS, NO_ACCESS, NO_ROLE, NO_ROLE, OK];

/// Each route with its outcomes for the [`CALLERS`], and whether a success changes the group.
pub const ROUTES: [(&str, [&str; 5], bool); 26] = [
    ("/group/create", [OK; 5], false),
    ("/profile/get", [OK; 5], false),
    ("/profile/set", ADMINS, true),
    ("/group/list", [OK; 5], false),
    ("/group/members", [NO_ACCESS, NO_ACCESS, OK, OK, OK], false),
    ("/group/role", OWNER, true),
    ("/group/remove", ADMINS, true),
    ("/group/add", ADMINS, true),
    ("/group/disband", OWNER, true),
    ("/group/leave", [NO_ACCESS, NO_ACCESS, OK, OK, "409 owner_must_transfer"], true),
    ("/group/mute", ADMINS, true),
    ("/group/ban", ADMINS, true),
    ("/group/unban", ADMINS, true),
    ("/group/uninvite", ADMINS, false),
    ("/group/link/create", ADMINS, true),
    ("/group/link/revoke", ADMINS, true),
    ("/group/moderation", [NO_ACCESS, NO_ACCESS, OK, OK, OK], false),
    ("/group/invitations", [OK; 5], false),
    ("/group/accept", [NO_INVITATION, NO_INVITATION, OK, OK, OK], false),
    ("/group/decline", [OK; 5], false),
    ("/group/preview", [NO_LINK; 5], false),
    ("/group/join", [NO_LINK, NO_LINK, OK, OK, OK], false),
    ("/user/block", [OK; 5], false),
    ("/user/blocked", [OK; 5], false),
    ("/user/unblock", [OK; 5], false),
    ("/user/online", [OK; 5], false),
];

/// Creates a group with the [`CALLERS`], dan and the banned admin ben. Returns a body that is valid for every route.
fn prepare_group(server: &Server, id: &str) -> Value {
    let post = |path: &str, mut body: Value| {
        (body["channel_id"], body["channel_type"]) = (json!(id), json!(2));
        backend(server, path, &body);
    };
    post("/channel", json!({"subscribers": ["ann", "ben", "bob", "cat", "dan", "fay"]}));
    for (uid, role) in [("ann", 1), ("ben", 2), ("bob", 2), ("fay", 2)] {
        post("/group/role", json!({"member_uid": uid, "role": role}));
    }
    post("/channel/subscriber_remove", json!({"subscribers": ["fay"]}));
    post("/profile/set", json!({"name": "confidential"}));
    json!({
        "channel_id": id, "channel_type": 2, "channels": [{"channel_id": id, "channel_type": 2}], "uids": ["dan"],
        "member_uid": "dan", "role": 2, "request_id": "r", "name": "new", "seconds": 60,
        "link": format!("{id}.wrong"),
    })
}

#[test]
fn each_route_serves_only_the_roles_that_it_allows() {
    let server = Server::start(options().arg(FEATURES));
    backend(&server, "/channel/info", &json!({"channel_id": "ben", "channel_type": 1, "ban": 1}));
    let mut body = prepare_group(&server, "team");
    for (path, outcomes, changes_group) in ROUTES {
        let mut as_owner = body.clone();
        as_owner["login_uid"] = json!("ann");
        for (authorization, request, expected) in [
            (String::new(), &body, "401 token_missing"),
            (bearer(&jwt::forged_token("ann")), &body, "401 token_invalid"),
            (bearer(&jwt::token("ben")), &body, "403 user_banned"),
            (bearer(&jwt::token("eve")), &as_owner, "403 uid_mismatch"),
        ] {
            assert_eq!(outcome(&call(&server, &authorization, path, request)), expected, "{path}");
        }
        for (uid, expected) in CALLERS.into_iter().zip(outcomes) {
            let before = backend(&server, "/profile/get", &body);
            let response = call_as(&server, uid, path, &body);
            let context = format!("{path}, {uid}: {}", response.body);
            assert_eq!(outcome(&response), expected, "{context}");
            assert_eq!(openapi::contradictions("POST", path, &response), [""; 0], "{context}");
            let sees_name = ["/profile/get", "/group/list"].contains(&path) && !["eve", "fay"].contains(&uid);
            assert_eq!(response.body.contains("confidential"), sees_name, "{context}");
            let has_changed = backend(&server, "/profile/get", &body) != before;
            assert_eq!(has_changed, changes_group && expected == OK, "{context}");
            if has_changed {
                body = prepare_group(&server, &format!("{path}/{uid}"));
            }
        }
    }
}

#[test]
fn features_are_off_unless_listed_and_names_can_come_from_the_jwt() {
    let server = Server::start(options().arg("--client-api-features=profiles").arg("--client-api-jwt-profiles"));
    for (path, ..) in ROUTES.into_iter().filter(|(path, ..)| !path.starts_with("/profile/")) {
        assert_eq!(outcome(&call_as(&server, "ann", path, &json!({}))), "403 feature_disabled", "{path}");
    }
    let mut claims = jwt::claims("ann");
    claims["name"] = json!("Ann");
    server.api().set_token("ann", "stored", 1);
    for authorization in [bearer(&jwt::sign(&claims, jwt::SECRET)), basic("ann", "stored")] {
        let change = json!({"NAME": "Boss", "avatar": "forged", "extra": "busy"});
        assert_eq!(outcome(&call(&server, &authorization, "/profile/set", &change)), OK);
        // The values are ignored, so their types are not checked.
        assert_eq!(outcome(&call(&server, &authorization, "/profile/set", &json!({"name": 1, "avatar": []}))), OK);
    }
    let read =
        call_as(&server, "bob", "/profile/get", &json!({"channels": [{"channel_id": "ann", "channel_type": 1}]}));
    let expected = json!({
        "channel_id": "ann", "channel_type": 1, "name": "Ann", "skeleton": "ann", "avatar": "", "extra": "busy",
    });
    assert_eq!(read.json()["profiles"][0], expected);
}

async fn manage_group(ann: &UserApi, bob: &UserApi) -> anyhow::Result<()> {
    let named = |name: &str| ProfileChange { name: Some(name.into()), ..ProfileChange::default() };
    bob.set_profile(None, named("Bob")).await?;
    let group = ann.create_group("r", &["cat"], named("Team")).await?;
    bob.privacy(&PrivacyChange { online: Some("all".into()), ..PrivacyChange::default() }).await?;
    bob.block(&["ann"]).await?;
    assert_eq!(bob.blocked().await?, ["ann"]);
    assert!(ann.online(&["bob"]).await?.is_empty() && ann.add_members(&group, &["bob"]).await.is_err());
    bob.unblock(&["ann"]).await?;
    assert_eq!(ann.online(&["bob", "cat"]).await?, ["bob"]);
    ann.add_members(&group, &["bob"]).await?;
    let profiles = ann.profiles(&[Channel::person("bob"), Channel::group("unknown"), group.clone()]).await?;
    let names = Vec::from_iter(profiles.iter().map(|profile| (profile.name.as_str(), profile.online)));
    assert_eq!(names, [("Bob", Some(true)), ("Team", None)]);
    if !ann.set_role(&group, "bob", 1).await? {
        bob.accept_invitation(&group, true).await?;
    }
    ann.remove_members(&group, &["cat"]).await?;
    ann.leave_group(&group).await?;
    assert_eq!(Vec::from_iter(bob.members(&group, "").await?.members.iter().map(|member| member.role)), [1]);
    assert_eq!([ann.groups("").await?.groups.len(), bob.groups("").await?.groups.len()], [0, 1]);
    bob.disband_group(&group).await?;
    assert!(bob.groups("").await?.groups.is_empty());
    Ok(())
}

#[test]
fn rust_client_manages_a_group() {
    let server = Server::start(options().arg(FEATURES));
    let _online = jwt::log_in(&server, "bob", &jwt::token("bob")).unwrap();
    let api = |uid: &str| UserApi::new(&client_addr(&server), &Login { token: jwt::token(uid), ..Login::new(uid) });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(manage_group(&api("ann"), &api("bob"))).unwrap();
}

#[test]
fn lists_have_pages_and_an_erased_owner_has_a_successor() {
    let server = Server::start(options().arg(FEATURES));
    let [_, mut body] = ["a", "b"].map(|id| prepare_group(&server, id));
    backend(&server, "/user/erase", &json!({"uid": "ann"}));
    body["limit"] = json!(1);
    for (path, pointer, expected) in [
        ("/group/list", "/groups/0/channel_id", json!(["a", "b"])),
        ("/group/members", "/members/0/role", json!([1, 2, 0, 0])),
    ] {
        for item in expected.as_array().unwrap() {
            let mut page = call_as(&server, "cat", path, &body).json();
            assert_eq!(page.pointer(pointer), Some(item), "{page}");
            body["cursor"] = page["next_cursor"].take();
        }
        assert_eq!(body["cursor"], "", "{path}");
    }
}
