//! Uploads and downloads attachments (`docs/guide/files.md`).

use super::{ApiError, ERROR_BODY_BYTES_MAX, UserApi, to_error};
use crate::http::{self, BodyError};
use crate::limits::RESPONSE_IDLE_TIMEOUT;
use crate::message::Channel;
use crate::tls;
use bytes::Bytes;
use reqwest::header::LOCATION;
use reqwest::{Method, RequestBuilder, Response, StatusCode};
use std::time::Duration;
use wukong_types::files::{LINK_PREFIX, UploadRequest};
use wukong_types::op;

/// The time limit of one transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// Starts a request without the user's token. The bucket may use TLS even if the API does not.
fn request(method: Method, url: &str) -> Result<RequestBuilder, ApiError> {
    let tls = tls::client_config(url.starts_with("https://")).map_err(|e| ApiError::Request(e.to_string()))?;
    let builder = http::client_builder(tls).connect_timeout(RESPONSE_IDLE_TIMEOUT).timeout(TRANSFER_TIMEOUT);
    Ok(builder.build().map_err(|e| to_error(&e))?.request(method, url))
}

async fn send(request: RequestBuilder, expected: StatusCode) -> Result<Response, ApiError> {
    let mut response = request.send().await.map_err(|e| to_error(&e))?;
    if response.status() == expected {
        return Ok(response);
    }
    let body = http::read_body(&mut response, ERROR_BODY_BYTES_MAX).await.unwrap_or_default();
    Err(ApiError::Status(response.status().as_u16(), String::from_utf8_lossy(&body).into_owned()))
}

impl UserApi {
    /// Uploads a file, and returns the link to send in a message to `channel`. Each attempt counts toward the quota.
    pub async fn upload(
        &self,
        channel: &Channel,
        name: &str,
        content_type: &str,
        data: Bytes,
    ) -> Result<String, ApiError> {
        let file = UploadRequest { name: name.into(), content_type: content_type.into(), ..Default::default() };
        self.put_file(channel.clone(), file, data).await
    }

    /// Uploads an image, and returns the link to set as the avatar of `group`, or else of the user.
    pub async fn upload_avatar(
        &self,
        group: Option<&Channel>,
        content_type: &str,
        data: Bytes,
    ) -> Result<String, ApiError> {
        let file = UploadRequest { avatar: true, content_type: content_type.into(), ..Default::default() };
        self.put_file(group.cloned().unwrap_or_default(), file, data).await
    }

    async fn put_file(&self, channel: Channel, file: UploadRequest, data: Bytes) -> Result<String, ApiError> {
        let file =
            UploadRequest { channel_id: channel.id, channel_type: channel.kind, size: data.len() as u64, ..file };
        let signed = self.call::<op::UploadFile>(&file).await?;
        let put = request(Method::PUT, &signed.upload_url)?.body(data);
        let put = signed.headers.into_iter().fold(put, |put, (name, value)| put.header(name, value));
        send(put, StatusCode::OK).await?;
        Ok(signed.url)
    }

    /// Downloads a file of at most `bytes_max` bytes. Only the ID in `link` is used, so the sender of a message cannot
    /// make this client call another host.
    pub async fn download(&self, link: &str, bytes_max: usize) -> Result<Bytes, ApiError> {
        let id = link.rsplit(|c: char| !c.is_ascii_alphanumeric()).next().unwrap_or_default();
        let url = format!("{}{LINK_PREFIX}{id}", self.0.base_url);
        let redirect = send(self.0.http.clone()?.get(url), StatusCode::FOUND).await?;
        let url = redirect.headers().get(LOCATION).and_then(|url| url.to_str().ok());
        let get = request(Method::GET, url.ok_or(ApiError::Malformed("the redirect has no location"))?)?;
        let mut response = send(get, StatusCode::OK).await?;
        http::read_body(&mut response, bytes_max).await.map_err(|e| match e {
            BodyError::TooLarge(_) => ApiError::Malformed("the file is larger than bytes_max"),
            BodyError::Transport(e) => to_error(&e),
        })
    }
}
