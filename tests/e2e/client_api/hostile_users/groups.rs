//! The attacks through groups, invitations and mentions.

use super::{Bench, ORDINARY_USERS};
use crate::client_api::groups::ROUTES;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use wukong_client::Api;
use wukong_client::sys::new_msg_no;

/// The number of ordinary users in the first groups of a hostile user. More would use up its burst of new chats.
const FIRST_VICTIMS: usize = 8;

pub fn ordinary_uids() -> Vec<String> {
    (0..ORDINARY_USERS).map(|n| format!("user{n}")).collect()
}

/// Returns the payload of a text with the field `mention`.
pub fn mention(whom: &Value) -> Vec<u8> {
    json!({"type": 1, "content": "look", "mention": whom}).to_string().into_bytes()
}

/// Creates two groups with the same ordinary users, whom the hostile user with this `number` has not met. Returns the
/// ID of the first group, which they join at once. For the second one they get invitations.
pub async fn create_with_victims(bench: &Bench, api: &Api, number: usize) -> String {
    let uids = Vec::from_iter(ordinary_uids().into_iter().cycle().skip(number * FIRST_VICTIMS).take(FIRST_VICTIMS));
    let mut ids = Vec::new();
    for (kind, invited) in [("group with ordinary users", 0), ("invitation", FIRST_VICTIMS)] {
        let response = api.post("/group/create", &json!({"request_id": new_msg_no(), "uids": uids})).await.unwrap();
        let group: Value = serde_json::from_slice(&response).unwrap();
        bench.count_hostile(kind, group["invited"].as_array().unwrap().len() == invited);
        ids.push(group["channel_id"].as_str().unwrap().to_owned());
    }
    ids.swap_remove(0)
}

/// Adds all ordinary users to new groups and to the user's group `group`.
pub async fn flood_invitations(bench: Arc<Bench>, api: Api, group: String) -> anyhow::Result<()> {
    loop {
        for path in ["/group/add", "/group/create"] {
            let body =
                json!({"request_id": new_msg_no(), "uids": ordinary_uids(), "channel_id": group, "channel_type": 2});
            bench.count_hostile("invitation", api.post(path, &body).await.is_ok());
            sleep(Duration::from_millis(300)).await;
        }
    }
}

/// Creates, changes and reads groups, profiles and the deny list, with the longest lists that a request may have.
pub async fn flood_groups(bench: Arc<Bench>, api: Api) -> anyhow::Result<()> {
    loop {
        let id = new_msg_no();
        let uids = Vec::from_iter((0..100).map(|n| format!("offline{n}")));
        let channels = Vec::from_iter(uids.iter().map(|uid| json!({"channel_id": uid, "channel_type": 1})));
        let mut body = json!({"request_id": id, "uids": uids, "channels": channels, "member_uid": uids[0], "role": 2});
        for (path, ..) in ROUTES {
            let response = api.post(path, &body).await;
            bench.count_hostile("profiles, groups and blocking", response.is_ok());
            if let ("/group/create", Ok(group)) = (path, response) {
                body["channel_id"] = serde_json::from_slice::<Value>(&group)?["channel_id"].take();
                body["channel_type"] = json!(2);
            }
            sleep(Duration::from_millis(100)).await;
        }
    }
}
