//! A fake webhook backend. It serves HTTP and gRPC on one port, records all calls, and replies as the test specifies.

use crate::support::ports::Listener;
use bytes::Bytes;
use http_body_util::{BodyExt, Full, combinators::BoxBody};
use hyper::body::Incoming;
use hyper::http::request::Parts;
use hyper::{HeaderMap, Request, Response, Version};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use serde_json::Value;
use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio_rustls::TlsAcceptor;

/// The backend's reaction to one call.
#[derive(Clone, Debug)]
pub enum Reply {
    /// Success, with this string as the HTTP body or the gRPC `data` field.
    Success(String),
    /// Success after this delay.
    Slow(Duration),
    /// HTTP status 500, or gRPC status `UNKNOWN`.
    Error,
    /// HTTP status 503, or gRPC status `UNAVAILABLE`.
    Busy,
    /// HTTP only: this status, with a `Location` header and an empty body.
    Status(u16),
    /// HTTP only: this status and body.
    Body(u16, String),
    /// gRPC only: an `EventResp` with no fields set.
    Empty,
    /// Keeps the connection open and never responds.
    NoResponse,
    /// Aborts the call without a response.
    CloseConnection,
}

/// Success without any data.
pub const OK: Reply = Reply::Success(String::new());

/// One call that the backend received.
#[derive(Clone, Debug)]
pub struct Call {
    /// The request's method, URI and headers.
    pub head: Parts,
    /// Index of the connection that carried the call. Each [`Receiver`] numbers its connections from 0.
    pub connection: usize,
    /// The event name, such as `msg.notify`.
    pub event: String,
    /// The unparsed event data: the HTTP body or the gRPC `data` field.
    pub text: String,
    /// `text` parsed as JSON, or null if it is not valid JSON.
    pub body: Value,
    /// Whether the backend accepted the call: the handler chose `Success`, `Slow`, or a `Status` below 300.
    pub accepted: bool,
}

impl Call {
    /// Returns the value of the request header `name`, or an empty string if it is missing.
    pub fn header(&self, name: &str) -> &str {
        self.head.headers.get(name).map_or("", |value| value.to_str().unwrap())
    }

    /// Returns the elements of the body if it is an array, otherwise the body as the only item.
    pub fn items(&self) -> Vec<Value> {
        self.body.as_array().cloned().unwrap_or_else(|| vec![self.body.clone()])
    }
}

/// The state that a test shares with the backend.
pub struct ReceiverState {
    /// All calls so far, in order of arrival.
    pub calls: Vec<Call>,
    /// Chooses the reply to each call.
    pub handler: Box<dyn FnMut(&Call) -> Reply + Send>,
}

/// A thread-safe handle to a [`ReceiverState`].
pub type SharedState = Arc<Mutex<ReceiverState>>;

/// Creates a state with the given handler and no calls.
pub fn shared_state(handler: impl FnMut(&Call) -> Reply + Send + 'static) -> SharedState {
    Arc::new(Mutex::new(ReceiverState { calls: Vec::new(), handler: Box::new(handler) }))
}

/// A running backend. Dropping it closes its port and all of its connections.
pub struct Receiver {
    /// The sender that stops the serving thread, and the handle of that thread. `None` only during drop.
    serving: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
    _listener: Listener,
}

impl Receiver {
    /// Starts a backend on `port` of 127.0.0.1, in its own thread. It uses TLS if `tls` is given.
    pub fn start(port: u16, state: SharedState, tls: Option<TlsAcceptor>) -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let port = Listener::bind(port).unwrap();
        let handle = port.duplicate_socket().unwrap();
        handle.set_nonblocking(true).unwrap();
        runtime.spawn(async { accept(TcpListener::from_std(handle).unwrap(), state, tls).await });
        let (stop, stopped) = oneshot::channel();
        let thread = std::thread::spawn(move || runtime.block_on(stopped).unwrap());
        Self { serving: Some((stop, thread)), _listener: port }
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        let (stop, thread) = self.serving.take().unwrap();
        stop.send(()).unwrap();
        thread.join().unwrap();
    }
}

async fn accept(listener: TcpListener, state: SharedState, tls: Option<TlsAcceptor>) {
    for connection in 0.. {
        let Ok((stream, _)) = listener.accept().await else { continue };
        let (state, tls) = (state.clone(), tls.clone());
        tokio::spawn(async move {
            stream.set_nodelay(true)?;
            let service = hyper::service::service_fn(move |request| serve(request, connection, state.clone()));
            let server = auto::Builder::new(TokioExecutor::new());
            match tls {
                Some(tls) => server.serve_connection(TokioIo::new(tls.accept(stream).await?), service).await,
                None => server.serve_connection(TokioIo::new(stream), service).await,
            }
        });
    }
}

type BoxResponse = Response<BoxBody<Bytes, Infallible>>;

async fn serve(request: Request<Incoming>, connection: usize, state: SharedState) -> Result<BoxResponse, &'static str> {
    let (head, body) = request.into_parts();
    let bytes = body.collect().await.map_err(|_| "failed to read the request body")?.to_bytes();
    let grpc = head.version == Version::HTTP_2;
    let (event, text) = if grpc {
        assert_eq!(head.uri.path(), "/wkhook.WebhookService/SendWebhook");
        // A gRPC message starts with a compression flag (one byte, 0 here) and its length (four bytes, big-endian).
        assert_eq!(bytes[..5], (bytes.len() as u64 - 5).to_be_bytes()[3..]);
        let mut rest = &bytes[5..];
        (read_field(1, &mut rest), read_field(2, &mut rest))
    } else {
        let event = head.uri.query().and_then(|q| q.split('&').find_map(|pair| pair.strip_prefix("event=")));
        (event.unwrap_or_default().to_owned(), String::from_utf8_lossy(&bytes).into_owned())
    };
    let call =
        Call { head, connection, event, body: serde_json::from_str(&text).unwrap_or_default(), text, accepted: false };
    let reply = {
        let mut state = state.lock().unwrap();
        let reply = (state.handler)(&call);
        state.calls.push(Call {
            accepted: matches!(reply, Reply::Success(_) | Reply::Slow(_) | Reply::Status(..300)),
            ..call
        });
        reply
    };
    match reply {
        Reply::Slow(time) => tokio::time::sleep(time).await,
        Reply::NoResponse => std::future::pending().await,
        Reply::CloseConnection => return Err("call aborted by the test"),
        _ => {}
    }
    Ok(if grpc { grpc_response(reply) } else { http_response(reply) })
}

/// Removes the protobuf string field `number` from the front of `rest`, and returns its value.
fn read_field(number: u8, rest: &mut &[u8]) -> String {
    // The tag holds the field number and wire type 2 (length-delimited). The length follows as a varint.
    assert_eq!(rest.split_off_first(), Some(&(number << 3 | 2)));
    let varint_bytes = rest.split_off(..=rest.iter().position(|byte| *byte < 0x80).unwrap()).unwrap();
    let length = varint_bytes.iter().rev().fold(0, |sum, byte| sum << 7 | usize::from(byte & 0x7f));
    String::from_utf8(rest.split_off(..length).unwrap().to_vec()).unwrap()
}

fn http_response(reply: Reply) -> BoxResponse {
    let (status, text) = match reply {
        Reply::Success(text) => (200, text),
        Reply::Error => (500, "out of order".to_owned()),
        Reply::Busy => (503, String::new()),
        Reply::Status(status) => (status, String::new()),
        Reply::Body(status, text) => (status, text),
        _ => (200, String::new()),
    };
    Response::builder().status(status).header("location", "/elsewhere").body(Full::from(text).boxed()).unwrap()
}

fn grpc_response(reply: Reply) -> BoxResponse {
    let head = || Response::builder().header("content-type", "application/grpc");
    let error = |status: u16| head().header("grpc-status", status).header("grpc-message", "out%20of order");
    // A hand-encoded protobuf `EventResp`. The bytes `8, 1` set `status` to success, and `0x12` starts the `data`
    // field.
    let message = match reply {
        Reply::Error => return error(2).body(BoxBody::default()).unwrap(),
        Reply::Busy => return error(14).body(BoxBody::default()).unwrap(),
        Reply::Success(text) => [
            &[8, 1, 0x12, i8::try_from(text.len()).expect("the reply must be at most 127 bytes") as u8],
            text.as_bytes(),
        ]
        .concat(),
        Reply::Empty => Vec::new(),
        _ => vec![8, 1],
    };
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", 0.into());
    let body = Full::from([&(message.len() as u64).to_be_bytes()[3..], &message].concat());
    head().body(body.with_trailers(std::future::ready(Some(Ok(trailers)))).boxed()).unwrap()
}
