//! Tests `/session/renew`.

use super::{call, call_as, client_addr, options, outcome};
use serde_json::json;
use wukong_client::blocking::Connection;
use wukong_client::{Login, UserApi};
use wukong_tests::support::{Server, jwt};

#[tokio::main(flavor = "current_thread")]
async fn renew(server: &Server, uid: &str, previous_token: &str) -> bool {
    let login = Login { token: jwt::token(uid), ..Login::new(uid) };
    UserApi::new(&client_addr(server), &login).renew_session("phone", previous_token).await.unwrap()
}

#[test]
fn only_a_valid_jwt_of_the_same_user_renews_a_session() {
    let (server, previous) = (Server::start(options()), jwt::token("ann"));
    let login = Login { token: previous.clone(), device_id: "phone".into(), ..Login::new("ann") };
    let _connection = Connection::connect(&server.tcp(), &login).unwrap();
    let without_device = json!({"token": previous, "previous_token": previous});
    assert_eq!(outcome(&call_as(&server, "ann", "/session/renew", &without_device)), "400 invalid_request");
    for (token, expected) in [
        (jwt::forged_token("ann"), "401 token_invalid"),
        (jwt::token("eve"), "401 token_invalid"),
        (jwt::expired_token("ann"), "401 token_expired"),
    ] {
        let body = json!({"token": token, "previous_token": previous, "device_id": "phone"});
        assert_eq!(outcome(&call_as(&server, "ann", "/session/renew", &body)), expected);
        assert_eq!(outcome(&call(&server, "", "/session/renew", &body)), "401 token_missing");
    }
    assert_eq!(["eve", "ann"].map(|uid| renew(&server, uid, &previous)), [false, true]);
}
