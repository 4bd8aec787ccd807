//! Decides whether a failed S3 request is retried, and explains the failure to the operator.

use crate::retry::Failure;
use reqwest::StatusCode;
use reqwest::header::HeaderMap;
use rusty_s3::Bucket;
use std::error::Error;
use wukong_client::tls;
use wukong_util::clock::wall_ms;
use wukong_util::time_format::rfc3339;

/// Maximum number of characters of a text from the store that an error message quotes.
const QUOTE_CHARS_MAX: usize = 200;

/// Explains a request that got no complete response.
pub fn connection_failure(error: &(dyn Error + 'static)) -> Failure {
    let cause = tls::describe_error(error, tls::SYSTEM_SETTING);
    match tls::find_error(error) {
        // A record that was corrupted in transit fails only this connection.
        Some(rustls::Error::DecryptError | rustls::Error::AlertReceived(rustls::AlertDescription::BadRecordMac))
        | None => Failure::Transient(format!("{cause}. Check that the store is running at AWS_ENDPOINT_URL")),
        Some(_) => Failure::Permanent(cause),
    }
}

/// The parts of an S3 error response. A part that the response does not have is empty.
pub struct ErrorResponse {
    status: StatusCode,
    /// The S3 error code, such as `NoSuchKey`.
    pub code: String,
    /// The store's description of the error.
    message: String,
    /// The region of the bucket.
    region: String,
    /// The time on the store's clock.
    date: String,
}

impl ErrorResponse {
    pub fn parse(status: StatusCode, headers: &HeaderMap, body: &[u8]) -> Self {
        let body = String::from_utf8_lossy(body);
        let quote = |text: Option<&str>| -> String {
            text.unwrap_or_default().chars().filter(|c| !c.is_control()).take(QUOTE_CHARS_MAX).collect()
        };
        let element = |tag: &str| body.split_once(tag).and_then(|(_, rest)| rest.split('<').next());
        let header = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
        Self {
            status,
            code: quote(element("<Code>")),
            message: quote(element("<Message>")).replace("&#39;", "'").replace("&#34;", "\""),
            region: quote(element("<Region>").or(header("x-amz-bucket-region"))),
            date: quote(header("date")),
        }
    }

    /// Returns the failure, with the store's error code and the remedy.
    pub fn to_failure(&self, bucket: &Bucket) -> Failure {
        let Self { status, code, .. } = self;
        let code = if code.is_empty() { "no S3 error code" } else { code.as_str() };
        let text = format!("{status} ({code}). {}", self.remedy(bucket));
        let is_transient = matches!(status.as_u16(), 408 | 429 | 500 | 502 | 503 | 504)
            || matches!(code, "BadDigest" | "IncompleteBody" | "OperationAborted" | "RequestTimeout");
        if is_transient { Failure::Transient(text) } else { Failure::Permanent(text) }
    }

    fn remedy(&self, bucket: &Bucket) -> String {
        let Self { message, region, date, .. } = self;
        // For a presigned URL, stores report a wrong clock as `AccessDenied`. Only the message shows the cause.
        let is_wrong_time = ["has expired", "not valid yet", "not yet valid"].iter().any(|text| message.contains(text));
        match self.code.as_str() {
            "SignatureDoesNotMatch" => String::from(
                "AWS_SECRET_ACCESS_KEY is not the secret of AWS_ACCESS_KEY_ID. If the secret is correct, a proxy \
                 changes the Host header or the path",
            ),
            "InvalidAccessKeyId" => "The store does not know the access key in AWS_ACCESS_KEY_ID".to_owned(),
            "ExpiredToken" | "InvalidToken" | "InvalidTokenId" => {
                "AWS_SESSION_TOKEN is invalid or has expired. Get new credentials".to_owned()
            }
            "NoSuchBucket" => format!("The bucket `{}` does not exist. Create it, or correct the name", bucket.name()),
            "BadDigest" => "The upload was corrupted in transit, so the store rejected it".to_owned(),
            code if code == "RequestTimeTooSkewed" || (code == "AccessDenied" && is_wrong_time) => format!(
                "The clock of this host ({}) differs from the clock of the store ({date}). Correct the wrong clock",
                rfc3339(wall_ms())
            ),
            "AccessDenied" => {
                "The access key needs permission to list the bucket, and to get, put and delete its objects".to_owned()
            }
            _ if self.status.as_u16() < 500 && !region.is_empty() && region.as_str() != bucket.region() => {
                format!("The bucket is in the region `{region}`, not `{}`. Set AWS_REGION={region}", bucket.region())
            }
            "AuthorizationHeaderMalformed" | "AuthorizationQueryParametersError" | "PermanentRedirect" => {
                format!(
                    "Check that `{}` is the bucket's region (AWS_REGION). The store says: {message}",
                    bucket.region()
                )
            }
            "" if self.status.as_u16() < 500 => {
                "Check that AWS_ENDPOINT_URL has the scheme, host and port of the S3 API".to_owned()
            }
            "" => "The store, or a proxy in front of it, is unavailable".to_owned(),
            _ => format!("The store says: {message}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Covers responses that MinIO does not produce. tests/external/s3 covers the others.
    #[test]
    fn responses_get_matching_remedy_and_retry_decision() {
        let endpoint = "https://s3.example".parse().unwrap();
        let bucket = Bucket::new(endpoint, rusty_s3::UrlStyle::Path, "chat", "us-east-1").unwrap();
        for (status, body, is_retried, remedy) in [
            (301, "<Code>PermanentRedirect</Code>", false, "AWS_REGION"),
            (400, "<Code>AuthorizationQueryParametersError</Code><Region>eu-west-1</Region>", false, "=eu-west-1"),
            (400, "<Code>ExpiredToken</Code><Message>The token has expired</Message>", false, "AWS_SESSION_TOKEN"),
            (400, "<Code>RequestTimeout</Code><Message>idle</Message>", true, "idle"),
            (403, "<Code>AccessDenied</Code><Message>Access Denied</Message>", false, "needs permission"),
            (403, "<Code>RequestTimeTooSkewed</Code>", false, "clock"),
            (404, "<html>", false, "AWS_ENDPOINT_URL"),
            (502, "<html>", true, "proxy"),
            (503, "<Code>SlowDown</Code><Message>Reduce your rate</Message>", true, "Reduce your rate"),
            (507, "<Code>XMinioStorageFull</Code><Message>disk is full</Message>", false, "disk is full"),
        ] {
            let status = StatusCode::from_u16(status).unwrap();
            let failure = ErrorResponse::parse(status, &HeaderMap::new(), body.as_bytes()).to_failure(&bucket);
            let (Failure::Transient(text) | Failure::Permanent(text)) = &failure;
            assert!(text.contains(remedy) && matches!(failure, Failure::Transient(_)) == is_retried, "{failure:?}");
        }
    }
}
