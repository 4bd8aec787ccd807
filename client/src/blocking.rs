//! The same for programs without async: each call waits for its end. Not to be used within an async runtime.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use serde_json::Value;
use tokio::runtime::{Builder, Runtime};
use tokio::task::yield_now;
use tokio::time::timeout;
use wukong_proto::{EncodeError, Recv};

use crate::api::ApiError;
use crate::connection::{ConnectError, RecvError};
use crate::session::{Event, Login, OutgoingMessage};

/// On the caller's thread, which does all the work while it waits.
fn runtime() -> io::Result<Runtime> {
    Builder::new_current_thread().enable_all().build()
}

/// A [`Connection`](crate::Connection) that blocks.
#[derive(Debug)]
pub struct Connection {
    // Before the runtime that its socket belongs to.
    connection: crate::Connection,
    runtime: Runtime,
}

impl Connection {
    /// Connects, logs in and waits for the server's yes; see [`Connection::open`](crate::Connection::open).
    ///
    /// # Errors
    /// There is no server, or it says no.
    pub fn connect(addr: &str, login: &Login) -> Result<Connection, ConnectError> {
        let runtime = runtime().map_err(ConnectError::Unreachable)?;
        let connection = runtime.block_on(crate::Connection::open(addr, login))?;
        Ok(Connection { connection, runtime })
    }

    /// The connection itself, to ask or to queue.
    pub fn inner(&mut self) -> &mut crate::Connection {
        &mut self.connection
    }

    /// Sends a message to a person (a uid, type 1) or a group (type 2), and returns its client seq at once.
    ///
    /// # Errors
    /// The connection is gone: whether the message was stored is unknown; send it again with the same `client_msg_no`.
    /// Or a text is too long for the wire (`InvalidInput`).
    pub fn send(&mut self, to: &str, channel_type: u8, client_msg_no: &str, payload: &[u8]) -> io::Result<u32> {
        let seq = self.connection.send(to, channel_type, client_msg_no, payload).map_err(invalid_input)?;
        self.flush()?;
        Ok(seq)
    }

    /// Sends a message with everything chosen by the caller.
    ///
    /// # Errors
    /// As for [`send`](Connection::send).
    pub fn write(&mut self, message: &OutgoingMessage<'_>) -> io::Result<()> {
        self.connection.queue(message).map_err(invalid_input)?;
        self.flush()
    }

    /// Tells the server that a message arrived; without it the server sends the message again.
    ///
    /// # Errors
    /// The connection is gone.
    pub fn recv_ack(&mut self, recv: &Recv) -> io::Result<()> {
        self.connection.recv_ack(recv).map_err(invalid_input)?;
        self.flush()
    }

    /// Asks for a [`Event::Pong`].
    ///
    /// # Errors
    /// The connection is gone.
    pub fn ping(&mut self) -> io::Result<()> {
        self.connection.ping();
        self.flush()
    }

    /// Writes what is queued.
    ///
    /// # Errors
    /// The connection is gone.
    pub fn flush(&mut self) -> io::Result<()> {
        self.runtime.block_on(self.connection.flush())
    }

    /// The next event; none if nothing came within `most`.
    ///
    /// # Errors
    /// The connection is gone. Events received before that were returned before.
    pub fn recv(&mut self, max_wait: Duration) -> Result<Option<Event>, RecvError> {
        self.runtime
            .block_on(async { timeout(max_wait, self.connection.next()).await })
            .map_or(Ok(None), |e| e.map(Some))
    }
}

fn invalid_input(error: EncodeError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, error)
}

/// An [`Api`](crate::Api) that blocks.
#[derive(Debug)]
pub struct Api {
    api: crate::Api,
    runtime: Runtime,
}

impl Api {
    /// See [`Api::new`](crate::Api::new).
    ///
    /// # Panics
    /// The operating system gives no descriptors.
    #[must_use]
    pub fn new(addr: &str) -> Api {
        let runtime = runtime().expect("the system gives descriptors to wait with");
        Api { api: crate::Api::new(addr), runtime }
    }

    /// See [`Api::with_manager_token`](crate::Api::with_manager_token).
    #[must_use]
    pub fn with_manager_token(self, token: &str) -> Api {
        Api { api: self.api.with_manager_token(token), ..self }
    }

    /// Waits for a call: `api.wait(async |api| api.online(&["alice"]).await)`.
    ///
    /// # Errors
    /// Those of the call.
    pub fn block_on<T>(&self, call: impl AsyncFnOnce(&crate::Api) -> Result<T, ApiError>) -> Result<T, ApiError> {
        self.runtime.block_on(async {
            // Nothing ran since the last call. One turn finds sockets that were closed meanwhile, and the next takes them out of the pool.
            yield_now().await;
            yield_now().await;
            call(&self.api).await
        })
    }

    /// GET of any route: its answer as text.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub fn get(&self, path: &str) -> Result<String, ApiError> {
        let response = self.block_on(async |api| api.get(path).await)?;
        Ok(String::from_utf8_lossy(&response).into_owned())
    }

    /// POST of any route with a JSON body: its answer, which is JSON.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub fn post(&self, path: &str, body: &impl Serialize) -> Result<Value, ApiError> {
        serde_json::from_slice(&self.post_for_bytes(path, body)?).map_err(|_| ApiError::Malformed("it is no JSON"))
    }

    /// The same with the answer as it came.
    ///
    /// # Errors
    /// See [`ApiError`].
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
