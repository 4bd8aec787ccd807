//! Requests to somebody who is no receiver of hooks, over the same kind of connection.

use super::{Address, Role, Settings, connect};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::{Request, Response, header};
use std::time::Duration;
use tonic::codegen::StdError;

/// Sends requests to one address, with the user and password that it names.
#[derive(Debug)]
pub struct HttpSender {
    address: Address,
    client: connect::Client,
    timeout: Duration,
}

impl HttpSender {
    /// It trusts the certificates that the `webhooks` trust.
    ///
    /// # Errors
    /// There are none, with the remedy.
    pub fn new(address: Address, webhooks: &Settings, timeout: Duration) -> Result<Self, String> {
        // Of a receiver only the address counts for whom to trust.
        let receivers = vec![(address.clone(), Role::TokenCheck { timeout })];
        let tls = connect::tls_config(&Settings { receivers, ..webhooks.clone() })?;
        Ok(Self { client: connect::build_client(&address, tls, 1, timeout), address, timeout })
    }

    /// Without user and password.
    #[must_use]
    pub fn url(&self) -> String {
        self.address.url_for_event(None)
    }

    /// # Errors
    /// No answer came in time, or one of more than `answer_max` bytes.
    pub async fn send(
        &self,
        mut request: Request<Bytes>,
        response_bytes_max: usize,
    ) -> Result<Response<Bytes>, StdError> {
        if let Some(credentials) = &self.address.credentials {
            let basic = format!("Basic {}", STANDARD.encode(credentials));
            request.headers_mut().insert(header::AUTHORIZATION, basic.parse()?);
        }
        let exchange = async {
            let (head, body) = self.client.request(request.map(Full::new)).await?.into_parts();
            Ok(Response::from_parts(head, Limited::new(body, response_bytes_max).collect().await?.to_bytes()))
        };
        tokio::time::timeout(self.timeout, exchange).await?
    }
}
