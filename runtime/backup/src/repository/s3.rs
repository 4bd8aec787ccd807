//! The repository backend for Amazon S3 and S3-compatible object stores.

use crate::repository::FileStore;
use crate::workers::with_retry;
use crate::{Result, limits};
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::{Request, StatusCode};
use hyper_rustls::{ConfigBuilderExt, HttpsConnector};
use hyper_util::client::legacy::{Client, connect::HttpConnector};
use hyper_util::rt::TokioExecutor;
use rustls::{ClientConfig, RootCertStore};
use rusty_s3::actions::ListObjectsV2;
use rusty_s3::{Bucket, Credentials, S3Action, UrlStyle};
use std::collections::BTreeMap;
use std::error::Error;
use tokio::runtime::{Builder, Runtime};

type BoxError = Box<dyn Error + Send + Sync>;

/// A blocking S3 client that stores files under one key prefix in a bucket.
pub struct S3 {
    bucket: Bucket,
    /// The key prefix. It is either empty or ends with a slash.
    prefix: String,
    credentials: Credentials,
    client: Client<HttpsConnector<HttpConnector>, Full<Bytes>>,
    runtime: Runtime,
}

/// Returns the value of the first variable in `names` that is set and not empty.
fn first_env_var(names: [&str; 2]) -> Option<String> {
    names.into_iter().find_map(|name| std::env::var(name).ok().filter(|value| !value.is_empty()))
}

fn connector(has_tls: bool) -> Result<HttpsConnector<HttpConnector>> {
    #[allow(deprecated, reason = "ring has no post-quantum key exchange, but the providers that do build too slowly")]
    let tls = ClientConfig::builder_with_provider(rustls::crypto::ring::default_provider().into());
    let tls = tls.with_safe_default_protocol_versions().map_err(|e| format!("failed to set up TLS: {e}"))?;
    let tls = match has_tls {
        true => tls.with_native_roots().map_err(|e| format!("{e}. Install ca-certificates, or set SSL_CERT_FILE"))?,
        false => tls.with_root_certificates(RootCertStore::empty()),
    };
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    tcp.set_connect_timeout(Some(limits::S3_CONNECT_TIMEOUT));
    Ok((tcp, tls.with_no_client_auth()).into())
}

impl S3 {
    /// Creates a client for `location`, which has the form `BUCKET/PREFIX`. Credentials, region and endpoint come from
    /// the standard `AWS_*` environment variables.
    pub fn from_environment(location: &str) -> Result<Self> {
        let (name, prefix) = location.split_once('/').unwrap_or((location, ""));
        let prefix = prefix.split('/').filter(|part| !part.is_empty()).flat_map(|part| [part, "/"]).collect();
        let credentials =
            Credentials::from_env().ok_or("an S3 repository requires AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")?;
        let region = first_env_var(["AWS_REGION", "AWS_DEFAULT_REGION"]).unwrap_or_else(|| "us-east-1".to_owned());
        let endpoint = first_env_var(["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]);
        let style = match std::env::var("AWS_S3_ADDRESSING_STYLE").as_deref() {
            Ok("virtual") => UrlStyle::VirtualHost,
            // Virtual-host style puts the bucket name in the host name. Amazon's wildcard certificates do not match
            // that host name if the bucket name contains dots.
            Err(_) if endpoint.is_none() && !name.contains('.') => UrlStyle::VirtualHost,
            Ok("path") | Err(_) => UrlStyle::Path,
            Ok(_) => return Err("AWS_S3_ADDRESSING_STYLE must be `path` or `virtual`".to_owned()),
        };
        let endpoint = endpoint.unwrap_or_else(|| format!("https://s3.{region}.amazonaws.com")).parse().ok();
        let bucket =
            endpoint.filter(|_| !name.is_empty()).and_then(|url| Bucket::new(url, style, name.to_owned(), region).ok());
        let bucket = bucket.ok_or(
            "invalid S3 location: use s3://BUCKET/PREFIX, and a URL like https://HOST:PORT in AWS_ENDPOINT_URL",
        )?;
        let client = Client::builder(TokioExecutor::new()).build(connector(bucket.base_url().scheme() == "https")?);
        let runtime = Builder::new_current_thread().enable_all().build().map_err(|e| e.to_string())?;
        Ok(Self { bucket, prefix, credentials, client, runtime })
    }

    fn key(&self, path: &str) -> String {
        format!("{}{path}", self.prefix)
    }

    async fn send_request(
        &self,
        method: &str,
        url: &str,
        body: Bytes,
    ) -> std::result::Result<(StatusCode, Bytes), BoxError> {
        let round_trip = async {
            let response =
                self.client.request(Request::builder().method(method).uri(url).body(Full::new(body))?).await?;
            Ok((
                response.status(),
                Limited::new(response.into_body(), limits::FILE_BYTES_MAX).collect().await?.to_bytes(),
            ))
        };
        tokio::time::timeout(limits::S3_REQUEST_TIMEOUT, round_trip).await?
    }

    /// Signs and sends a request with retries. Returns the response body, or `None` if the key does not exist.
    ///
    /// Errors never include the presigned URL, because it grants access until it expires.
    fn call<'a, A: S3Action<'a>>(&self, action: &A, body: &Bytes) -> Result<Option<Bytes>> {
        let (method, url) = (A::METHOD.to_str(), action.sign(limits::S3_SIGNATURE_TTL));
        let is_retryable = |status: StatusCode| status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS;
        let outcome = with_retry(
            || self.runtime.block_on(self.send_request(method, url.as_str(), body.clone())),
            |outcome| outcome.as_ref().is_ok_and(|(status, _)| !is_retryable(*status)),
        );
        let description = format!("{method} {}{}", url.origin().ascii_serialization(), url.path());
        let (status, response) = outcome.map_err(|e| {
            let cause = std::iter::successors(Some(&*e as &dyn Error), |&e| e.source()).last().unwrap_or(&*e);
            format!("{description}: {cause}. Check AWS_ENDPOINT_URL")
        })?;
        if status.is_success() {
            return Ok(Some(response));
        }
        let response = String::from_utf8_lossy(&response);
        match response.split_once("<Code>").and_then(|(_, rest)| rest.split('<').next()).unwrap_or("no code") {
            "NoSuchKey" if method != "PUT" => Ok(None),
            code => Err(format!(
                "{description}: {status} ({code:.64}). The bucket must exist in AWS_REGION, and the access key needs \
                 list, get, put and delete permissions"
            )),
        }
    }
}

impl FileStore for S3 {
    fn get(&self, path: &str) -> Result<Option<Bytes>> {
        self.call(&self.bucket.get_object(Some(&self.credentials), &self.key(path)), &Bytes::new())
    }

    fn put(&self, path: &str, content: Bytes) -> Result<()> {
        self.call(&self.bucket.put_object(Some(&self.credentials), &self.key(path)), &content).map(drop)
    }

    fn delete(&self, path: &str) -> Result<()> {
        self.call(&self.bucket.delete_object(Some(&self.credentials), &self.key(path)), &Bytes::new()).map(drop)
    }

    fn list(&self, dir: &str) -> Result<BTreeMap<String, u64>> {
        let (prefix, mut names, mut next_token) = (self.key(dir) + "/", BTreeMap::new(), None::<String>);
        for _ in 0..limits::DIR_ENTRIES_MAX / limits::S3_LIST_PAGE_KEYS {
            let mut action = self.bucket.list_objects_v2(Some(&self.credentials));
            action.with_prefix(prefix.as_str());
            action.with_max_keys(limits::S3_LIST_PAGE_KEYS);
            if let Some(token) = next_token {
                action.with_continuation_token(token);
            }
            let response = self.call(&action, &Bytes::new())?.unwrap_or_default();
            let page = ListObjectsV2::parse_response(&String::from_utf8_lossy(&response))
                .map_err(|e| format!("failed to parse the S3 listing of {prefix}: {e}. Check AWS_ENDPOINT_URL"))?;
            names.extend(page.contents.iter().filter_map(|o| Some((o.key.strip_prefix(&prefix)?.to_owned(), o.size?))));
            next_token = page.next_continuation_token;
            if next_token.is_none() {
                return Ok(names);
            }
        }
        Err(format!("{prefix} has too many files. Start a new repository"))
    }
}
