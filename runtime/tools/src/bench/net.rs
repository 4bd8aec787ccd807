//! Drives many client connections from one thread, using non-blocking sockets. Outgoing frames are queued, so
//! that a flush can send all frames of a connection with one system call.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use bytes::Buf;
use socket2::{Domain, Protocol, SockAddr, Socket, Type};
use wukong_client::sys::{random, wall_ms};
use wukong_client::wire::{Transport, Wire, WireError};
use wukong_client::{Event, Login, OutgoingMessage};
use wukong_proto::{EncodeError, Recv};
use wukong_util::platform::{Poller, Readiness};

/// How often each connection is pinged. Pings are needed because servers close connections that are idle for minutes.
/// The pings of the different connections are spread evenly over the interval.
const PING_INTERVAL: Duration = Duration::from_secs(60);

/// The maximum number of ready sockets handled per poll, so that the caller can keep to its send schedule.
const READY_EVENTS_MAX: usize = 128;

/// The index of a connection in its `ConnPool`, in the order of opening.
pub type ConnIndex = usize;

/// The kind of a `NetEvent`.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "events are short-lived, and nearly all use the large variant")]
pub enum NetEventKind {
    /// A protocol event from the client session.
    Event(Event),
    /// The connection was closed or failed for this reason.
    Lost(String),
}

/// An event on one connection of a `ConnPool`.
#[derive(Debug)]
pub struct NetEvent {
    pub conn: ConnIndex,
    /// The time at which the event was read from the socket.
    pub at: Instant,
    pub kind: NetEventKind,
}

struct Conn {
    socket: TcpStream,
    wire: Wire,
    /// If `true`, the connection is in `ConnPool::dirty`.
    dirty: bool,
    /// If `true`, the socket buffer is full and the poller reports when it has space again.
    write_blocked: bool,
    lost: bool,
}

/// A set of client connections that share one poller.
pub struct ConnPool {
    poller: Poller,
    conns: Vec<Conn>,
    /// The connections that have output to write in the next flush.
    dirty: Vec<ConnIndex>,
    ready: Vec<Readiness>,
    /// The read buffer, shared by all connections.
    chunk: Box<[u8]>,
    pings_start: Instant,
    pings_sent: u64,
}

impl ConnPool {
    /// Creates an empty pool.
    ///
    /// # Errors
    /// Fails if the poller cannot be created.
    pub fn new() -> io::Result<ConnPool> {
        Ok(ConnPool {
            poller: Poller::new(READY_EVENTS_MAX)?,
            conns: Vec::new(),
            dirty: Vec::new(),
            ready: Vec::with_capacity(READY_EVENTS_MAX),
            chunk: vec![0; 64 * 1024].into_boxed_slice(),
            pings_start: Instant::now(),
            pings_sent: 0,
        })
    }

    /// Returns the number of connections opened, including lost ones.
    #[must_use]
    pub fn count(&self) -> usize {
        self.conns.len()
    }

    /// Connects to `to` and queues a CONNECT. The response arrives as an event. `source` is the local address to bind,
    /// and `ws` selects WebSocket instead of plain TCP.
    ///
    /// # Errors
    /// Fails if the server is unreachable or the login cannot be encoded.
    pub fn open(
        &mut self,
        to: SocketAddr,
        source: Option<SocketAddr>,
        ws: bool,
        login: &Login,
    ) -> io::Result<ConnIndex> {
        let socket = Socket::new(Domain::for_address(to), Type::STREAM, Some(Protocol::TCP))?;
        if let Some(source) = source {
            socket.bind(&SockAddr::from(source))?;
        }
        socket.connect_timeout(&SockAddr::from(to), Duration::from_secs(10))?;
        let socket = TcpStream::from(socket);
        socket.set_nodelay(true)?;
        socket.set_nonblocking(true)?;

        let transport = if ws { Transport::WebSocket } else { Transport::Tcp };
        let invalid = |error| io::Error::new(io::ErrorKind::InvalidInput, error);
        let wire = Wire::start(transport, &to.to_string(), login, random(), wall_ms()).map_err(invalid)?;
        let index = self.conns.len();
        self.poller.add(&socket, index)?;
        self.conns.push(Conn { socket, wire, dirty: true, write_blocked: false, lost: false });
        self.dirty.push(index);
        Ok(index)
    }

    /// Queues a SEND for the next [`flush`](Self::flush).
    ///
    /// # Errors
    /// Fails if the message cannot be encoded.
    pub fn send(&mut self, index: ConnIndex, message: &OutgoingMessage<'_>) -> Result<(), EncodeError> {
        self.mark_dirty(index).send(message)
    }

    /// Queues a RECVACK for the next [`flush`](Self::flush).
    ///
    /// # Errors
    /// Fails if the seq cannot be encoded.
    pub fn recv_ack(&mut self, index: ConnIndex, recv: &Recv) -> Result<(), EncodeError> {
        self.mark_dirty(index).recv_ack(recv)
    }

    /// Schedules a connection for the next flush, and returns its `Wire` to queue frames on.
    fn mark_dirty(&mut self, index: ConnIndex) -> &mut Wire {
        let conn = &mut self.conns[index];
        if !conn.dirty {
            conn.dirty = true;
            self.dirty.push(index);
        }
        &mut conn.wire
    }

    /// Writes the queued frames and any due pings. If a socket is full, [`poll`](Self::poll) writes the rest later.
    pub fn flush(&mut self) {
        self.send_due_pings();
        let mut dirty = std::mem::take(&mut self.dirty);
        for index in dirty.drain(..) {
            self.conns[index].dirty = false;
            self.write(index);
        }
        self.dirty = dirty;
    }

    /// Waits up to `timeout` for socket activity, and appends the resulting events to `events`.
    ///
    /// # Errors
    /// Fails if the poller fails.
    pub fn poll(&mut self, timeout: Duration, events: &mut Vec<NetEvent>) -> io::Result<()> {
        self.poller.wait(timeout, &mut self.ready)?;
        for i in 0..self.ready.len() {
            let Readiness { token: index, is_readable, is_writable } = self.ready[i];
            if is_writable {
                self.write(index);
            }
            if is_readable && !self.conns[index].lost {
                self.read(index, events);
            }
        }
        Ok(())
    }

    fn read(&mut self, index: ConnIndex, events: &mut Vec<NetEvent>) {
        let conn = &mut self.conns[index];
        let read = conn.socket.read(&mut self.chunk);
        let at = Instant::now();
        let lost = match read {
            Ok(0) => Some("the server closed the connection".to_owned()),
            Ok(n) => decode_events(&mut conn.wire, &self.chunk[..n], |event| {
                events.push(NetEvent { conn: index, at, kind: NetEventKind::Event(event) });
            })
            .err()
            .map(|error| error.to_string()),
            Err(e) if matches!(e.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => None,
            Err(e) => Some(format!("read failed: {e}")),
        };
        if let Some(reason) = lost {
            conn.lost = true;
            let _ = self.poller.remove(&conn.socket);
            let _ = conn.socket.shutdown(std::net::Shutdown::Both);
            events.push(NetEvent { conn: index, at, kind: NetEventKind::Lost(reason) });
        } else if !conn.wire.output_buffer().is_empty() && !conn.dirty {
            conn.dirty = true;
            self.dirty.push(index);
        }
    }

    fn write(&mut self, index: ConnIndex) {
        let conn = &mut self.conns[index];
        let out = conn.wire.output_buffer();
        while !out.is_empty() && !conn.lost {
            match conn.socket.write(out) {
                Ok(n) => {
                    if n == out.len() {
                        out.clear();
                    } else {
                        out.advance(n);
                    }
                }
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => break,
                // Discard the output. The next read detects the failure and reports the connection as lost.
                Err(_) => out.clear(),
            }
        }
        let blocked = !out.is_empty() && !conn.lost;
        if blocked != conn.write_blocked {
            conn.write_blocked = blocked;
            let _ = self.poller.watch_writes(&conn.socket, index, blocked);
        }
    }

    fn send_due_pings(&mut self) {
        let count = self.conns.len() as u64;
        let elapsed = self.pings_start.elapsed();
        if count == 0 || elapsed < PING_INTERVAL {
            return;
        }
        // Pings start one interval after the pool is created. Each connection is then pinged once per interval.
        let due = ((elapsed - PING_INTERVAL).as_secs_f64() / PING_INTERVAL.as_secs_f64() * count as f64) as u64;
        while self.pings_sent < due {
            let index = (self.pings_sent % count) as usize;
            self.pings_sent += 1;
            self.ping_one(index);
        }
    }

    /// Queues a PING on every open connection for the next [`flush`](Self::flush).
    pub fn ping_all(&mut self) {
        for index in 0..self.conns.len() {
            self.ping_one(index);
        }
    }

    fn ping_one(&mut self, index: ConnIndex) {
        if self.conns[index].wire.session().is_open() && !self.conns[index].lost {
            self.mark_dirty(index).ping();
        }
    }
}

/// Feeds `bytes` to `wire` and calls `on_event` for each decoded event.
fn decode_events(wire: &mut Wire, bytes: &[u8], mut on_event: impl FnMut(Event)) -> Result<(), WireError> {
    wire.feed(bytes);
    while let Some(event) = wire.poll()? {
        on_event(event);
    }
    Ok(())
}
