//! Blocking wrappers of [`crate::Connection`] and [`crate::Api`] for programs without async.
//!
//! Each wrapper owns a tokio runtime, so it must not be used inside another async runtime.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use serde_json::Value;
use tokio::runtime::{Builder, Runtime};
use tokio::task::yield_now;
use tokio::time::timeout;
use wukong_proto::{EncodeError, Recv};
use wukong_types::operation::Operation;

use crate::api::{ApiError, parse_json};
use crate::connection::{ConnectError, RecvError};
use crate::session::{Event, Login, OutgoingMessage};

/// Creates a single-threaded runtime, which makes progress only while the caller blocks on it.
fn runtime() -> io::Result<Runtime> {
    Builder::new_current_thread().enable_all().build()
}

/// A blocking wrapper of [`Connection`](crate::Connection).
#[derive(Debug)]
pub struct Connection {
    // Declared first, so that the socket is dropped before its runtime.
    connection: crate::Connection,
    runtime: Runtime,
}

impl Connection {
    /// Connects, logs in and blocks until the server responds. See [`Connection::open`](crate::Connection::open).
    ///
    /// # Errors
    ///
    /// Returns a [`ConnectError`] if the server is unreachable or rejects the login.
    pub fn connect(addr: &str, login: &Login) -> Result<Connection, ConnectError> {
        let runtime = runtime().map_err(ConnectError::Unreachable)?;
        let connection = runtime.block_on(crate::Connection::open(addr, login))?;
        Ok(Connection { connection, runtime })
    }

    /// Returns the underlying async connection, to query its state or to queue frames without flushing.
    pub fn inner(&mut self) -> &mut crate::Connection {
        &mut self.connection
    }

    /// Sends a message to a user (channel type 1) or a group (channel type 2), without waiting for the SENDACK. Returns
    /// the `client_seq` that the SENDACK will echo.
    ///
    /// # Errors
    ///
    /// Fails with `InvalidInput` if a field exceeds a protocol limit. Any other error means that the connection is lost
    /// and the message may or may not be stored. In that case, resend the message with the same `client_msg_no`.
    pub fn send(&mut self, to: &str, channel_type: u8, client_msg_no: &str, payload: &[u8]) -> io::Result<u32> {
        let seq = self.connection.send(to, channel_type, client_msg_no, payload).map_err(invalid_input)?;
        self.flush()?;
        Ok(seq)
    }

    /// Sends a message with the caller's choice of `client_seq` and flags.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`send`](Connection::send).
    pub fn write(&mut self, message: &OutgoingMessage<'_>) -> io::Result<()> {
        self.connection.queue(message).map_err(invalid_input)?;
        self.flush()
    }

    /// Acknowledges a received message. The server redelivers messages that are not acknowledged.
    ///
    /// # Errors
    ///
    /// Fails if the connection is lost.
    pub fn recv_ack(&mut self, recv: &Recv) -> io::Result<()> {
        self.connection.recv_ack(recv).map_err(invalid_input)?;
        self.flush()
    }

    /// Sends a ping. The response arrives as [`Event::Pong`].
    ///
    /// # Errors
    ///
    /// Fails if the connection is lost.
    pub fn ping(&mut self) -> io::Result<()> {
        self.connection.ping();
        self.flush()
    }

    /// Writes all queued frames to the socket.
    ///
    /// # Errors
    ///
    /// Fails if the connection is lost.
    pub fn flush(&mut self) -> io::Result<()> {
        self.runtime.block_on(self.connection.flush())
    }

    /// Blocks until the next event arrives. Returns `None` if none arrives within `max_wait`.
    ///
    /// # Errors
    ///
    /// Returns a [`RecvError`] if the connection is lost or the server violates the protocol. All events that arrived
    /// before the error are returned first.
    pub fn recv(&mut self, max_wait: Duration) -> Result<Option<Event>, RecvError> {
        self.runtime
            .block_on(async { timeout(max_wait, self.connection.next()).await })
            .map_or(Ok(None), |e| e.map(Some))
    }
}

fn invalid_input(error: EncodeError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, error)
}

/// A blocking wrapper of [`Api`](crate::Api).
#[derive(Debug)]
pub struct Api {
    api: crate::Api,
    runtime: Runtime,
}

impl Api {
    /// Creates a client for the API at `addr`. See [`Api::new`](crate::Api::new).
    ///
    /// # Panics
    ///
    /// Panics if the tokio runtime cannot be created, for example at the file descriptor limit.
    #[must_use]
    pub fn new(addr: &str) -> Api {
        let runtime = runtime().expect("failed to create a tokio runtime");
        Api { api: crate::Api::new(addr), runtime }
    }

    /// Sets the manager token to send with each request, for servers that require one.
    #[must_use]
    pub fn with_manager_token(self, token: &str) -> Api {
        Api { api: self.api.with_manager_token(token), ..self }
    }

    /// Blocks on any method of the async client, for example `api.block_on(async |api|
    /// api.online_devices(&["alice"]).await)`.
    ///
    /// # Errors
    ///
    /// Returns the error of `call`.
    pub fn block_on<T>(&self, call: impl AsyncFnOnce(&crate::Api) -> Result<T, ApiError>) -> Result<T, ApiError> {
        self.runtime.block_on(async {
            // The runtime has been idle since the last call. The first yield lets it detect sockets that were closed in
            // the meantime. The second lets it remove them from the connection pool, so that `call` does not use one.
            yield_now().await;
            yield_now().await;
            call(&self.api).await
        })
    }

    /// Calls a [declared operation](crate::types::op) that is not made for a user. See [`Api::call`](crate::Api::call).
    ///
    /// # Errors
    ///
    /// Returns an [`ApiError`] if the request fails or the status is not 200.
    pub fn call<O: Operation<Subject = ()>>(&self, request: &O::Request) -> Result<O::Response, ApiError> {
        self.block_on(async |api| api.call::<O>(&(), request).await)
    }

    /// Sends a GET request to any route and returns the response body as text.
    ///
    /// # Errors
    ///
    /// Returns an [`ApiError`] if the request fails or the status is not 200.
    pub fn get(&self, path: &str) -> Result<String, ApiError> {
        let response = self.block_on(async |api| api.get(path).await)?;
        Ok(String::from_utf8_lossy(&response).into_owned())
    }

    /// Sends a POST request with a JSON body to any route and returns the parsed JSON response.
    ///
    /// # Errors
    ///
    /// Returns an [`ApiError`] if the request fails, the status is not 200, or the response is not JSON.
    pub fn post(&self, path: &str, body: &impl Serialize) -> Result<Value, ApiError> {
        parse_json(&self.post_for_bytes(path, body)?)
    }

    /// Sends a POST request with a JSON body to any route and returns the raw response body.
    ///
    /// # Errors
    ///
    /// Returns an [`ApiError`] if the request fails or the status is not 200.
    pub fn post_for_bytes(&self, path: &str, body: &impl Serialize) -> Result<Bytes, ApiError> {
        self.block_on(async |api| api.post(path, body).await)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;
    use std::sync::mpsc;

    #[test]
    fn connection_closed_between_calls_is_not_reused() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let api = Api::new(&listener.local_addr().unwrap().to_string());
        let (sender, idle_streams) = mpsc::channel();
        std::thread::spawn(move || {
            for mut stream in listener.incoming().map_while(Result::ok).take(3) {
                BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
                stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}").unwrap();
                sender.send(stream).unwrap();
            }
        });
        for _ in 0..3 {
            assert_eq!(api.get("/health").unwrap(), "{}");
            drop(idle_streams.recv().unwrap());
        }
    }
}
