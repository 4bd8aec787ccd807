//! The repository backend for Amazon S3 and S3-compatible object stores.

use super::FileStore;
use super::s3_errors::{ErrorResponse, connection_failure};
use crate::retry::{Failure, Retry};
use crate::{Error, Result, limits};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use md5::{Digest, Md5};
use reqwest::{Client, RequestBuilder, Response};
use rusty_s3::actions::ListObjectsV2;
use rusty_s3::{Bucket, Credentials, S3Action, UrlStyle};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use wukong_client::http::{self, BodyError};
use wukong_client::tls;

/// The header that makes the store reject an upload that was corrupted in transit. Unlike `x-amz-checksum-sha256`, it
/// has always been part of the S3 API, so compatible stores check it too.
const CHECKSUM_HEADER: &str = "content-md5";

/// A blocking S3 client that stores files under one key prefix in a bucket.
pub struct S3 {
    bucket: Bucket,
    /// The key prefix. It is either empty or ends with a slash.
    prefix: String,
    credentials: Credentials,
    client: Client,
    runtime: Runtime,
    retry: Retry,
}

/// Returns the value of the first variable in `names` that is set and not empty.
fn first_env_var(names: [&str; 2]) -> Option<String> {
    names.into_iter().find_map(|name| std::env::var(name).ok().filter(|value| !value.is_empty()))
}

/// Sends one request, and returns the response and its whole body.
async fn send_request(request: RequestBuilder) -> reqwest::Result<(Response, Bytes)> {
    let mut response = request.send().await?;
    match http::read_body(&mut response, limits::FILE_BYTES_MAX).await {
        Ok(body) => Ok((response, body)),
        // A file above the limit is not one of ours. Without a body, it fails its checksum and counts as corrupt.
        Err(BodyError::TooLarge(_)) => Ok((response, Bytes::new())),
        Err(BodyError::Transport(e)) => Err(e),
    }
}

impl S3 {
    /// Creates a client for `location`, which has the form `BUCKET/PREFIX`. Credentials, region and endpoint come from
    /// the standard `AWS_*` environment variables.
    pub fn from_environment(location: &str, retry_timeout: Duration) -> Result<Self> {
        let (name, prefix) = location.split_once('/').unwrap_or((location, ""));
        let prefix = prefix.split('/').filter(|part| !part.is_empty()).flat_map(|part| [part, "/"]).collect();
        let credentials = Credentials::from_env().ok_or_else(|| {
            Error::Usage("an S3 repository requires AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY".to_owned())
        })?;
        let region = first_env_var(["AWS_REGION", "AWS_DEFAULT_REGION"]).unwrap_or_else(|| "us-east-1".to_owned());
        let endpoint = first_env_var(["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]);
        let style = match std::env::var("AWS_S3_ADDRESSING_STYLE").as_deref() {
            Ok("virtual") => UrlStyle::VirtualHost,
            // Virtual-host style puts the bucket name in the host name. Amazon's wildcard certificates do not match
            // that host name if the bucket name contains dots.
            Err(_) if endpoint.is_none() && !name.contains('.') => UrlStyle::VirtualHost,
            Ok("path") | Err(_) => UrlStyle::Path,
            Ok(_) => return Err(Error::Usage("AWS_S3_ADDRESSING_STYLE must be `path` or `virtual`".to_owned())),
        };
        let endpoint = endpoint.unwrap_or_else(|| format!("https://s3.{region}.amazonaws.com")).parse().ok();
        let bucket =
            endpoint.filter(|_| !name.is_empty()).and_then(|url| Bucket::new(url, style, name.to_owned(), region).ok());
        let bucket = bucket.ok_or_else(|| {
            Error::Usage(
                "invalid S3 location: use s3://BUCKET/PREFIX, and a URL like https://HOST:PORT in AWS_ENDPOINT_URL"
                    .to_owned(),
            )
        })?;
        let tls = tls::client_config(bucket.base_url().scheme() == "https").map_err(|e| Error::Usage(e.to_string()))?;
        let client = http::client_builder(tls).connect_timeout(limits::S3_CONNECT_TIMEOUT);
        let client = client.timeout(limits::S3_REQUEST_TIMEOUT).build();
        let client = client.map_err(|e| Error::System("create an HTTP client", std::io::Error::other(e)))?;
        let runtime =
            Builder::new_current_thread().enable_all().build().map_err(|e| Error::System("start a runtime", e))?;
        Ok(Self { bucket, prefix, credentials, client, runtime, retry: Retry::new(retry_timeout) })
    }

    fn key(&self, path: &str) -> String {
        format!("{}{path}", self.prefix)
    }

    /// Signs and sends a request with retries. Returns the response body, or `None` if the key does not exist. A `body`
    /// is sent with a signed checksum.
    ///
    /// Errors never include the presigned URL, because it grants access until it expires.
    fn call<'a, A: S3Action<'a>>(&self, mut action: A, body: Option<Bytes>) -> Result<Option<Bytes>> {
        let method: reqwest::Method = A::METHOD.to_str().parse().expect("S3 uses standard methods");
        let checksum = body.as_ref().map(|body| STANDARD.encode(Md5::digest(body)));
        if let Some(checksum) = &checksum {
            action.headers_mut().insert(CHECKSUM_HEADER, checksum.clone());
        }
        self.retry.run(|| {
            // Sign each attempt, because the retries may last longer than a signature is valid.
            let url = action.sign(limits::S3_SIGNATURE_TTL);
            let mut request = self.client.request(method.clone(), url.clone());
            if let Some(checksum) = &checksum {
                request = request.header(CHECKSUM_HEADER, checksum.as_str());
            }
            let failure = match self.runtime.block_on(send_request(request.body(body.clone().unwrap_or_default()))) {
                Ok((head, content)) if head.status().is_success() => return Ok(Some(content)),
                Ok((head, content)) => match ErrorResponse::parse(head.status(), head.headers(), &content) {
                    error if error.code == "NoSuchKey" && body.is_none() => return Ok(None),
                    error => error.to_failure(&self.bucket),
                },
                Err(e) => connection_failure(&e),
            };
            let target = format!("{method} {}{}", url.origin().ascii_serialization(), url.path());
            Err(match failure {
                Failure::Transient(reason) => Failure::Transient(format!("{target}: {reason}")),
                Failure::Permanent(reason) => Failure::Permanent(format!("{target}: {reason}")),
            })
        })
    }
}

impl FileStore for S3 {
    fn get(&self, path: &str) -> Result<Option<Bytes>> {
        self.call(self.bucket.get_object(Some(&self.credentials), &self.key(path)), None)
    }

    fn put(&self, path: &str, content: Bytes) -> Result<()> {
        self.call(self.bucket.put_object(Some(&self.credentials), &self.key(path)), Some(content)).map(drop)
    }

    fn delete(&self, path: &str) -> Result<()> {
        self.call(self.bucket.delete_object(Some(&self.credentials), &self.key(path)), None).map(drop)
    }

    fn list(&self, dir: &str) -> Result<BTreeMap<String, u64>> {
        let prefix = self.key(dir) + "/";
        let mut names = BTreeMap::new();
        let mut next_token = None::<String>;
        for _ in 0..limits::DIR_ENTRIES_MAX / limits::S3_LIST_PAGE_KEYS {
            let mut action = self.bucket.list_objects_v2(Some(&self.credentials));
            action.with_prefix(prefix.as_str());
            action.with_max_keys(limits::S3_LIST_PAGE_KEYS);
            if let Some(token) = next_token {
                action.with_continuation_token(token);
            }
            let response = self.call(action, None)?.unwrap_or_default();
            let page = ListObjectsV2::parse_response(&String::from_utf8_lossy(&response)).map_err(|e| {
                Error::Usage(format!("failed to parse the S3 listing of {prefix}: {e}. Check AWS_ENDPOINT_URL"))
            })?;
            names.extend(page.contents.iter().filter_map(|o| Some((o.key.strip_prefix(&prefix)?.to_owned(), o.size?))));
            next_token = page.next_continuation_token;
            if next_token.is_none() {
                return Ok(names);
            }
        }
        Err(Error::Usage(format!("{prefix} has too many files. Start a new repository")))
    }

    fn sync(&self, _: &[&str]) -> Result<()> {
        // S3 lists an object only after the object is durable.
        Ok(())
    }
}
