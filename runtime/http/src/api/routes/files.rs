//! The route that starts the upload of an attachment. Only the client API serves downloads.

use super::prelude::*;
use axum::http::StatusCode;
use wukong_api::api::{ChannelLocator, CreateFile};
use wukong_api::error::{ErrorCode, Refusal};
use wukong_types::files::{LINK_PREFIX, UploadRequest, UploadResponse};

pub(super) fn routes() -> Vec<Route> {
    routes! { "Messages": upload_file.coded_errors() }
}

async fn upload_file(api: ApiState, Call { subject, body, .. }: Call<op::UploadFile>) -> HandlerResult<UploadResponse> {
    let files = api.files.as_ref().ok_or(Refusal::Coded(ErrorCode::FilesDisabled))?;
    let UploadRequest { channel_id, channel_type, avatar, size, content_type, name } = body;
    let options = &files.options;
    if size > options.size_max {
        let msg =
            format!("the file has {size} bytes, but files.maxSize allows {}; send a smaller one", options.size_max);
        return Err(HttpError::with_code(StatusCode::PAYLOAD_TOO_LARGE, msg).with_error_code("file_too_large"));
    }
    let mut random = [0; 16];
    getrandom::fill(&mut random).map_err(|_| Refusal::Busy)?;
    // Browsers report a recording with its codecs, and an unknown file without a type.
    let content_type = content_type.split(';').next().map(str::trim).filter(|text| !text.is_empty());
    let request = CreateFile {
        locator: ChannelLocator::new(subject.actor(), channel_id, channel_type),
        is_avatar: avatar,
        random: u128::from_be_bytes(random),
        size,
        daily_quota: options.daily_quota,
        content_type: content_type.unwrap_or("application/octet-stream").to_ascii_lowercase().into(),
        name: name.into(),
    };
    let upload = files.sign_upload(request).await?;
    Ok(Json::new(&UploadResponse {
        file_id: upload.id.to_string(),
        url: format!("{}{LINK_PREFIX}{}", options.link_base, upload.id),
        upload_url: upload.url,
        headers: upload.headers.into(),
        expires_in: upload.ttl.as_secs(),
    }))
}
