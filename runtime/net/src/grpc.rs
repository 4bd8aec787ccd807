//! Protects the generated gRPC clients from responses that tonic cannot handle.

use bytes::Bytes;
use http_body_util::BodyExt;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{StdError, http::Response};

/// Removes the optional status details, which the server does not use, from `response`. Every gRPC client must apply
/// this function, because tonic 0.14 can panic while it decodes a status, and a panic terminates the server.
pub fn sanitize_response<B>(response: Response<B>) -> Response<Body>
where
    B: hyper::body::Body<Data = Bytes, Error: Into<StdError>> + Send + 'static,
{
    let (mut head, body) = response.into_parts();
    head.headers.remove(Status::GRPC_STATUS_DETAILS);
    let body = body.map_frame(|mut frame| {
        if let Some(trailers) = frame.trailers_mut() {
            trailers.remove(Status::GRPC_STATUS_DETAILS);
        }
        frame
    });
    Response::from_parts(head, Body::new(body))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tonic::codegen::http::HeaderMap;

    #[tokio::test]
    async fn status_details_are_removed_from_headers_and_trailers() {
        let mut headers = HeaderMap::new();
        Status::with_details(tonic::Code::Internal, "failed", Bytes::from("details")).add_header(&mut headers).unwrap();
        let trailers = std::future::ready(Some(Ok(headers.clone())));
        let mut response = Response::new(Body::empty().with_trailers(trailers));
        *response.headers_mut() = headers;
        let (head, body) = sanitize_response(response).into_parts();
        let body = body.collect().await.unwrap();
        for headers in [&head.headers, body.trailers().unwrap()] {
            let status = Status::from_header_map(headers).unwrap();
            assert_eq!((status.message(), status.details()), ("failed", &b""[..]));
        }
    }
}
