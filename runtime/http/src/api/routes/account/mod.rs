//! Routes for a user's devices, and for the export and the deletion of an account (docs/guide/account.md).

mod export;

use super::prelude::*;
use axum::http::StatusCode;
use export::export_account;
use std::collections::BTreeMap;
use wukong_api::api::QuitDevices;
use wukong_api::api::account::{DeleteAccount, EndDevice, ListLogins};
use wukong_api::api::notifications::Platform;
use wukong_api::error::Refusal;
use wukong_types::account::{AccountDevice, AccountDevicesResponse, DeviceConnection, DevicePush, EndDeviceRequest};

pub(super) fn routes() -> Vec<Route> {
    routes! { "Users":
        list_account_devices.coded_errors(),
        end_account_device.audit(Audit::Always).coded_errors(),
        export_account.coded_errors(),
        delete_account.audit(Audit::Erasure).coded_errors(),
    }
}

const fn platform_name(platform: Platform) -> &'static str {
    match platform {
        Platform::Web => "web",
        Platform::Ios => "ios",
        Platform::Android => "android",
        Platform::Huawei => "huawei",
    }
}

/// Merges the user's connections and push registrations by their device ID.
async fn devices_of(api: &Api, uid: Text) -> Result<Vec<AccountDevice>, Refusal> {
    let mut devices: BTreeMap<Text, AccountDevice> = BTreeMap::new();
    for login in call_shard(api, ListLogins { uid }).await? {
        let token_issued_at_ms = login.jwt().map(|jwt| jwt.issued_ms);
        let new_device = |id: &Text| AccountDevice { device_id: id.to_string(), ..AccountDevice::default() };
        let device = devices.entry(login.device_id).or_insert_with_key(new_device);
        if let Some(platform) = login.platform {
            device.push = Some(DevicePush { platform: platform_name(platform).to_owned(), token_issued_at_ms });
        } else {
            let device_flag = login.device_flag.unwrap_or_default();
            device.connections.push(DeviceConnection { device_flag, token_issued_at_ms });
        }
    }
    Ok(devices.into_values().collect())
}

async fn list_account_devices(
    api: ApiState,
    Call { subject, .. }: Call<op::ListAccountDevices>,
) -> HandlerResult<AccountDevicesResponse> {
    Ok(Json::new(&AccountDevicesResponse { devices: devices_of(&api, subject.uid.0).await? }))
}

async fn end_account_device(api: ApiState, Call { subject, body, .. }: Call<op::EndAccountDevice>) -> HandlerResult {
    let uid = subject.uid.0;
    match body {
        EndDeviceRequest { device_id: Some(device_id), token_issued_at_ms: issued_ms, all: false } => {
            call_shard(&api, EndDevice { uid, device_id: device_id.into(), issued_ms }).await?;
        }
        EndDeviceRequest { device_id: None, token_issued_at_ms: None, all: true } => {
            call_shard(&api, QuitDevices { uid, flags: (0..=u8::MAX).collect() }).await?;
        }
        _ => return Err(HttpError::new("send either device_id, optionally with token_issued_at_ms, or \"all\": true")),
    }
    api.wait_after_logout().await;
    Ok(ok())
}

async fn delete_account(api: ApiState, Call { subject, body, .. }: Call<op::DeleteAccount>) -> HandlerResult {
    if !api.allows_account_deletion {
        let msg = "users cannot delete their account on this server; ask the operator to set clientApi.accountDeletion";
        return Err(HttpError::with_code(StatusCode::FORBIDDEN, msg).with_error_code("account_deletion_disabled"));
    }
    let uid = subject.uid.0;
    let confirmed = body.confirm_uid.0.as_str();
    if confirmed != uid.as_str() {
        let msg = format!("confirm_uid is \"{confirmed:.64}\"; to delete this account, send \"{:.120}\"", uid.as_str());
        return Err(HttpError::new(msg).with_error_code("confirmation_mismatch"));
    }
    call_ok(&api, DeleteAccount { uid }).await
}
