//! An HTTP client for destinations that are not hook receivers, such as the OpenTelemetry collector. It uses the same
//! connection and TLS setup as webhooks.

use super::{Address, Role, Settings, SetupError, connect};
use bytes::Bytes;
use std::time::Duration;
use tonic::codegen::StdError;
use tonic::codegen::http::{Request, Response};
use wukong_client::http::read_body;

/// Builds a client for `address` that trusts the same root certificates as `webhooks`.
pub(crate) fn client_for(
    address: &Address,
    webhooks: &Settings,
    concurrency: usize,
    timeout: Duration,
) -> Result<reqwest::Client, SetupError> {
    // `tls_config` loads the system's root certificates only if a receiver uses TLS, so pass `address` as the only
    // receiver. The role is ignored, so any role works.
    let receivers = vec![(address.clone(), Role::TokenCheck { timeout })];
    let tls = connect::tls_config(&Settings { receivers, ..webhooks.clone() })?;
    connect::build_client(address, tls, concurrency, timeout)
}

/// Sends HTTP requests to one address. Credentials in the address are sent as Basic authentication.
#[derive(Debug)]
pub struct HttpSender {
    address: Address,
    client: reqwest::Client,
    timeout: Duration,
}

impl HttpSender {
    /// Creates a sender that trusts the same root certificates as `webhooks`. `timeout` applies to each request.
    ///
    /// # Errors
    /// Returns an error if the root certificates cannot be loaded. The message includes the remedy.
    pub fn new(address: Address, webhooks: &Settings, timeout: Duration) -> Result<Self, SetupError> {
        Ok(Self { client: client_for(&address, webhooks, 1, timeout)?, address, timeout })
    }

    /// Returns the URL without the user and password.
    #[must_use]
    pub fn url(&self) -> String {
        self.address.url_for_event(None)
    }

    /// Sends a request and reads the whole response. An HTTP error status is returned as a normal response.
    ///
    /// # Errors
    /// Returns an error if the connection fails, the request times out, or the response body exceeds
    /// `response_bytes_max` bytes.
    pub async fn send(&self, request: Request<Bytes>, response_bytes_max: usize) -> Result<Response<Bytes>, StdError> {
        let exchange = async {
            let mut response =
                self.client.execute(request.try_into()?).await.map_err(|e| connect::describe_error(&e))?;
            let body = read_body(&mut response, response_bytes_max).await.map_err(|e| connect::describe_error(&e))?;
            Ok(Response::<reqwest::Body>::from(response).map(|_| body))
        };
        tokio::time::timeout(self.timeout, exchange).await?
    }
}
