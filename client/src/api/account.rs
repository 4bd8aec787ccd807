//! The methods of [`UserApi`] for the user's devices, data and account (`docs/guide/account.md`).

use std::time::Duration;

use wukong_types::account::{
    AccountDevice, AccountDevicesRequest, DeleteAccountRequest, EndDeviceRequest, ExportPage, ExportRequest,
};
use wukong_types::op;

use super::{ApiError, UserApi};

/// Maximum number of requests for one page of an export.
const PAGE_ATTEMPTS_MAX: u32 = 10;
/// The delay before a page is requested again.
const PAGE_RETRY_DELAY: Duration = Duration::from_secs(1);

impl UserApi {
    /// Returns the devices that are connected or registered for push notifications.
    pub async fn devices(&self) -> Result<Vec<AccountDevice>, ApiError> {
        Ok(self.call::<op::ListAccountDevices>(&AccountDevicesRequest {}).await?.devices)
    }

    /// Revokes the tokens of a device, or only its JWT that was issued at `token_issued_at_ms`. Fails with
    /// `device_not_found` if the device is not listed.
    pub async fn end_device(&self, device_id: &str, token_issued_at_ms: Option<u64>) -> Result<(), ApiError> {
        let body = EndDeviceRequest { device_id: Some(device_id.into()), token_issued_at_ms, all: false };
        self.call_ok::<op::EndAccountDevice>(&body).await
    }

    /// Revokes all tokens of the user, including that of this client.
    pub async fn end_all_devices(&self) -> Result<(), ApiError> {
        self.call_ok::<op::EndAccountDevice>(&EndDeviceRequest { all: true, ..EndDeviceRequest::default() }).await
    }

    /// Passes each page of the user's data to `on_page`, and waits when the server limits the rate. `cursor` is empty,
    /// or the `next_cursor` at which an earlier export was interrupted.
    pub async fn export(&self, cursor: &str, mut on_page: impl FnMut(ExportPage<'static>)) -> Result<(), ApiError> {
        let mut request = ExportRequest { cursor: cursor.into() };
        loop {
            let page = self.export_page(&request).await?;
            request.cursor.clone_from(&page.next_cursor);
            on_page(page);
            if request.cursor.is_empty() {
                return Ok(());
            }
        }
    }

    async fn export_page(&self, request: &ExportRequest) -> Result<ExportPage<'static>, ApiError> {
        for _ in 1..PAGE_ATTEMPTS_MAX {
            match self.call::<op::ExportAccount>(request).await {
                Err(ApiError::Status(429 | 503, _)) => tokio::time::sleep(PAGE_RETRY_DELAY).await,
                result => return result,
            }
        }
        self.call::<op::ExportAccount>(request).await
    }

    /// Deletes the account permanently. `confirm_uid` must be the user's uid. A retry after a success fails with
    /// `user_banned` or a token error.
    pub async fn delete_account(&self, confirm_uid: &str) -> Result<(), ApiError> {
        self.call_ok::<op::DeleteAccount>(&DeleteAccountRequest { confirm_uid: confirm_uid.into() }).await
    }
}
