//! The settings that all outgoing HTTP requests share: those of [`Api`](crate::Api), and those of the server to
//! backends, object stores and trace collectors.

use bytes::Bytes;
use reqwest::redirect::Policy;
use reqwest::{ClientBuilder, Response};
use rustls::ClientConfig;

/// Returns a builder for a client that uses `tls`, follows no redirects and ignores the proxy variables of the
/// environment. The client has no timeouts.
///
/// The message of a [`reqwest::Error`] contains the URL, which may hold secrets. Show
/// [`describe_error`](crate::tls::describe_error) instead.
pub fn client_builder(tls: ClientConfig) -> ClientBuilder {
    let builder = ClientBuilder::new();
    #[cfg(any(target_os = "linux", target_os = "android"))]
    let builder = builder.tcp_user_timeout(None);
    builder.tls_backend_preconfigured(tls).redirect(Policy::none()).no_proxy()
}

/// The reason why [`read_body`] failed.
#[derive(Debug, thiserror::Error)]
pub enum BodyError {
    /// The body is larger than the limit, which is given in bytes.
    #[error("the body exceeds the limit of {0} bytes")]
    TooLarge(usize),
    /// The connection broke or timed out.
    #[error(transparent)]
    Transport(#[from] reqwest::Error),
}

/// Reads the rest of the body of `response`.
///
/// # Errors
/// Fails if the connection fails or the body has more than `bytes_max` bytes.
pub async fn read_body(response: &mut Response, bytes_max: usize) -> Result<Bytes, BodyError> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        if body.len() + chunk.len() > bytes_max {
            return Err(BodyError::TooLarge(bytes_max));
        }
        body.extend_from_slice(&chunk);
    }
    Ok(body.into())
}
