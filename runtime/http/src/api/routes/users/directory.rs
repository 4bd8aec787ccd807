//! Routes for the directory and the privacy settings (http-api 6.14).

use crate::api::routes::SHARD_TIMEOUT;
use crate::api::routes::members::profiles::to_profile;
use crate::api::routes::prelude::*;
use wukong_api::api::{ChangePrivacy, OnlineVisibility, PrivacyPatch, SearchDirectory};
use wukong_api::error::Refusal;
use wukong_api::ids::channel::person_key;
use wukong_types::users::directory::{DirectorySearchResponse, PrivacySettings};

pub fn routes() -> Vec<Route> {
    routes! { "Users":
        search_directory.coded_errors(),
        change_privacy.coded_errors(),
    }
}

async fn search_directory(
    api: ApiState,
    Call { subject, body, .. }: Call<op::SearchDirectory>,
) -> HandlerResult<DirectorySearchResponse> {
    let permit = tokio::time::timeout(SHARD_TIMEOUT, api.directory_searches.acquire()).await;
    let _permit = permit.ok().and_then(Result::ok).ok_or(Refusal::Busy)?;
    let found = call_shard(&api, SearchDirectory { viewer: subject.actor, query: body.query.into() }).await?;
    let profiles = found.users.iter().map(|(uid, profile)| to_profile(&person_key(uid), profile)).collect();
    Ok(Json::new(&DirectorySearchResponse { profiles, more: found.more }))
}

const fn visibility_name(visibility: OnlineVisibility) -> &'static str {
    match visibility {
        OnlineVisibility::Contacts => "contacts",
        OnlineVisibility::All => "all",
        OnlineVisibility::Hidden => "hidden",
    }
}

fn parse_visibility(name: &str) -> Result<OnlineVisibility, HttpError> {
    let mut all = [OnlineVisibility::Contacts, OnlineVisibility::All, OnlineVisibility::Hidden].into_iter();
    all.find(|visibility| visibility_name(*visibility) == name).ok_or_else(|| {
        HttpError::new(format!("online must be \"contacts\", \"all\" or \"hidden\", not \"{name:.40}\""))
    })
}

async fn change_privacy(
    api: ApiState,
    Call { subject, body, .. }: Call<op::ChangePrivacy>,
) -> HandlerResult<PrivacySettings> {
    let patch = PrivacyPatch {
        is_unlisted: body.unlisted,
        requires_invitations: body.require_invitations,
        online: body.online.as_deref().map(parse_visibility).transpose()?,
        hides_receipts: body.hide_receipts,
    };
    Ok(Json::new(&patch_privacy(&api, subject.login_uid.0, patch).await?))
}

/// Applies `patch`, and returns all privacy settings of the user. An empty patch only reads them.
pub async fn patch_privacy(api: &Api, uid: Text, patch: PrivacyPatch) -> Result<PrivacySettings, HttpError> {
    let privacy = call_shard(api, ChangePrivacy { uid, patch }).await?;
    Ok(PrivacySettings {
        unlisted: privacy.is_unlisted,
        require_invitations: privacy.requires_invitations,
        online: visibility_name(privacy.online).to_owned(),
        hide_receipts: privacy.hides_receipts,
    })
}
