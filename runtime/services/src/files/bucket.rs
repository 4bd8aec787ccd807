//! Signs the URLs of a bucket, and makes the server's own requests to it.

use reqwest::{Client, Method, Url};
use rusty_s3::{Bucket, Credentials, S3Action, UrlStyle};
use std::time::Duration;
use wukong_api::api::is_raster_image;
use wukong_client::{http, tls};

/// The lifetime of every signed URL other than that of an upload.
const URL_TTL: Duration = Duration::from_secs(300);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_BYTES_MAX: usize = 64 * 1024;

/// The reason why the settings of the bucket cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum BucketSetupError {
    /// This URL names no bucket.
    #[error("{0} is not the URL of a bucket; use https://HOST/BUCKET or https://BUCKET.HOST")]
    Url(String),
    /// The environment has no credentials.
    #[error("files.bucket is set, so also set the variables AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")]
    Credentials,
    /// The HTTP client could not be created.
    #[error("failed to create the client of files.bucket: {0}")]
    Client(String),
}

/// The bucket of the attachments.
#[derive(Clone, Debug)]
pub struct FileBucket {
    /// The bucket as the server reaches it.
    internal: Bucket,
    /// The bucket as users reach it. A signature covers the host name.
    public: Bucket,
    credentials: Credentials,
    client: Client,
}

fn parse_bucket(text: &str, region: String) -> Option<Bucket> {
    let mut url = Url::parse(text).ok()?;
    let path = url.path().trim_matches('/').to_owned();
    url.set_path("");
    if !path.is_empty() {
        return if path.contains('/') { None } else { Bucket::new(url, UrlStyle::Path, path, region).ok() };
    }
    let domain = url.domain()?.to_owned();
    let (name, host) = domain.split_once('.')?;
    url.set_host(Some(host)).ok()?;
    Bucket::new(url, UrlStyle::VirtualHost, name.to_owned(), region).ok()
}

fn object_key(id: &str) -> String {
    format!("files/{id}")
}

/// Returns the `Content-Disposition` of a download. The store does not check the bytes, so a browser may display only
/// the types that cannot run scripts. It would parse any type that ends in `+xml` as a document.
fn disposition(content_type: &str, name: &str) -> String {
    let is_media =
        ["audio/", "video/"].iter().any(|kind| content_type.starts_with(kind)) && !content_type.contains('+');
    let kind = if is_media || is_raster_image(content_type) { "inline" } else { "attachment" };
    let encode =
        |b: u8| if b.is_ascii_alphanumeric() || b == b'.' { char::from(b).to_string() } else { format!("%{b:02X}") };
    let name = String::from_iter(name.bytes().map(encode));
    if name.is_empty() { kind.to_owned() } else { format!("{kind}; filename*=UTF-8''{name}") }
}

impl FileBucket {
    /// Takes the credentials and the region from the standard `AWS_*` variables. Makes no request.
    pub fn from_environment(url: &str, public_url: &str) -> Result<Self, BucketSetupError> {
        let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        let region = variable("AWS_REGION").or(variable("AWS_DEFAULT_REGION")).unwrap_or("us-east-1".to_owned());
        let parse = |url: &str| parse_bucket(url, region.clone()).ok_or_else(|| BucketSetupError::Url(url.to_owned()));
        let internal = parse(url)?;
        let public = parse(public_url)?;
        let credentials = Credentials::from_env().ok_or(BucketSetupError::Credentials)?;
        let tls = tls::client_config(url.starts_with("https:")).map_err(|e| BucketSetupError::Client(e.to_string()))?;
        let client = http::client_builder(tls).timeout(REQUEST_TIMEOUT).build();
        Ok(Self { internal, public, credentials, client: client.map_err(|e| BucketSetupError::Client(e.to_string()))? })
    }

    /// Returns a URL that accepts a PUT of `size` bytes with `headers`, whose names must be in lowercase.
    pub(super) fn upload_url(&self, id: &str, size: u64, headers: &[(String, String)], ttl: Duration) -> String {
        let key = object_key(id);
        let mut action = self.public.put_object(Some(&self.credentials), &key);
        action.headers_mut().insert("content-length", size.to_string());
        for (name, value) in headers {
            action.headers_mut().insert(name.as_str(), value.as_str());
        }
        action.sign(ttl).into()
    }

    /// Returns a URL that serves the object with the type and the name that the server has checked.
    pub(super) fn download_url(&self, id: &str, content_type: &str, name: &str) -> String {
        let key = object_key(id);
        let mut action = self.public.get_object(Some(&self.credentials), &key);
        action.query_mut().insert("response-content-disposition", disposition(content_type, name));
        action.query_mut().insert("response-content-type", content_type);
        action.sign(URL_TTL).into()
    }

    /// Checks that the bucket exists and accepts the credentials.
    pub(super) async fn probe(&self) -> Result<(), String> {
        let mut action = self.internal.list_objects_v2(Some(&self.credentials));
        action.with_prefix(object_key("probe/"));
        action.with_max_keys(1);
        self.send(Method::GET, action.sign(URL_TTL)).await
    }

    /// Succeeds also if the object does not exist.
    pub(super) async fn delete(&self, id: &str) -> Result<(), String> {
        let url = self.internal.delete_object(Some(&self.credentials), &object_key(id)).sign(URL_TTL);
        self.send(Method::DELETE, url).await
    }

    /// The error omits the URL, which grants access.
    async fn send(&self, method: Method, url: Url) -> Result<(), String> {
        let sent = self.client.request(method, url).send().await;
        let mut response = sent.map_err(|error| tls::describe_error(&error, tls::SYSTEM_SETTING))?;
        let body = http::read_body(&mut response, RESPONSE_BYTES_MAX).await.unwrap_or_default();
        let status = response.status();
        let body = String::from_utf8_lossy(&body);
        let code = body.split_once("<Code>").and_then(|(_, rest)| rest.split('<').next()).unwrap_or_default();
        if status.is_success() || code == "NoSuchKey" { Ok(()) } else { Err(format!("{status} {code:.64}")) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_is_in_the_path_or_in_the_host_name() {
        let base_url = |text: &str| parse_bucket(text, "r".into()).map(|bucket| bucket.base_url().to_string());
        for valid in ["http://127.0.0.1:9000/chat", "https://chat.s3.example.com"] {
            assert_eq!(base_url(valid), Some(format!("{valid}/")));
        }
        assert_eq!(["http://127.0.0.1:9000", "http://minio", "http://minio/a/b"].map(base_url), [None, None, None]);
    }

    #[test]
    fn only_types_without_scripts_are_inline() {
        assert_eq!(["image/png", "audio/ogg", "video/mp4"].map(|t| disposition(t, "")), ["inline"; 3]);
        assert_eq!(["image/svg+xml", "text/html", "video/a+xml"].map(|t| disposition(t, "")), ["attachment"; 3]);
        assert_eq!(disposition("text/plain", "é\";.txt"), "attachment; filename*=UTF-8''%C3%A9%22%3B.txt");
    }
}
