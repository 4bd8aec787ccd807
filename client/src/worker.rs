//! The task behind a [`Client`](crate::Client): it has the connection, and makes a new one when it must.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use wukong_proto::{EncodeError, Frame, ReasonCode, Recv, SendAck, Text};

use crate::client::{Ended, Notice, SendError, Shared};
use crate::connection::{ConnectError, Connection};
use crate::fresh::random;
use crate::limits::{BACKOFF_MAX, BACKOFF_MIN, PING_EVERY, PONG_MAX, SEEN_MAX};
use crate::message::{Draft, Receipt, Streamed};
use crate::session::{Event, Login, Outgoing};

/// Somebody who waits for the fate of a message, and the place that it takes.
#[derive(Debug)]
pub(crate) struct Receipted {
    pub answer: oneshot::Sender<Result<Receipt, SendError>>,
    pub _room: OwnedSemaphorePermit,
}

#[derive(Debug)]
pub(crate) enum Command {
    Send(Draft, Receipted),
    /// The program is done with this message.
    Done(Recv),
}

/// A notice, and what is to be acknowledged once the program is done with it.
#[derive(Debug)]
pub(crate) struct Parcel {
    pub notice: Notice,
    pub recv: Option<Recv>,
}

/// Why a connection is over.
enum Over {
    /// It broke.
    Lost(String),
    /// The server wants no other.
    Ended(Ended),
    /// The program has dropped both halves.
    Dropped,
}

pub(crate) struct Worker {
    addr: String,
    login: Login,
    commands: mpsc::UnboundedReceiver<Command>,
    parcels: mpsc::Sender<Parcel>,
    shared: Arc<Shared>,
    /// By client seq, so in the order in which they were sent.
    unconfirmed: BTreeMap<u32, (Draft, Receipted)>,
    last_seq: u32,
    seen: Seen,
    backoff: Duration,
}

impl Worker {
    pub fn new(
        addr: &str,
        login: Login,
        commands: mpsc::UnboundedReceiver<Command>,
        parcels: mpsc::Sender<Parcel>,
        shared: Arc<Shared>,
    ) -> Worker {
        Worker {
            addr: addr.to_owned(),
            login,
            commands,
            parcels,
            shared,
            unconfirmed: BTreeMap::new(),
            last_seq: 0,
            seen: Seen::default(),
            backoff: Duration::ZERO,
        }
    }

    pub async fn run(mut self, mut connection: Connection) {
        loop {
            let since = Instant::now();
            let mut over = self.serve(&mut connection).await;
            if since.elapsed() > BACKOFF_MAX {
                self.backoff = Duration::ZERO;
            }
            if let Over::Lost(why) = over {
                self.tell(Notice::Disconnected(why), None);
                match self.connect_again().await {
                    Ok(again) => {
                        connection = again;
                        self.tell(Notice::Connected, None);
                        continue;
                    }
                    Err(why) => over = why,
                }
            }
            if let Over::Ended(ended) = over {
                // Before the channels close, so that whoever sees them closed finds the reason.
                let _ = self.shared.ended.set(ended);
            }
            return;
        }
    }

    /// Serves both ends until the connection is over.
    async fn serve(&mut self, connection: &mut Connection) -> Over {
        let all: Vec<u32> = self.unconfirmed.keys().copied().collect();
        all.into_iter().for_each(|seq| self.put(seq, connection));
        let mut ping_at = Instant::now() + PING_EVERY;
        let mut pong_until: Option<Instant> = None;
        loop {
            tokio::select! {
                event = connection.next() => {
                    // Whatever comes shows that it lives: the answer to the ping may be behind much else.
                    pong_until = None;
                    match event {
                        Ok(Event::SendAck(ack)) => self.on_ack(ack),
                        Ok(Event::Other(Frame::Event(event))) => self.on_event(&event.data),
                        Ok(Event::Recv(recv)) => self.on_recv(&recv, connection),
                        Ok(Event::Disconnect { reason, text }) => {
                            return Over::Ended(Ended::Kicked { reason, text: text.as_str().to_owned() });
                        }
                        Ok(_) => {}
                        Err(error) => return Over::Lost(error.to_string()),
                    }
                }
                command = self.commands.recv() => {
                    let Some(command) = command else {
                        // The last acknowledgements; a server that takes no more can do without.
                        let _ = timeout(PONG_MAX, connection.flush()).await;
                        return Over::Dropped;
                    };
                    self.on_command(command, Some(connection));
                    // What else was said meanwhile shares the write.
                    while let Ok(command) = self.commands.try_recv() {
                        self.on_command(command, Some(connection));
                    }
                }
                () = sleep_until(pong_until.unwrap_or(ping_at)) => {
                    if pong_until.is_some() {
                        return Over::Lost("it does not answer".to_owned());
                    }
                    connection.ping();
                    let now = Instant::now();
                    (ping_at, pong_until) = (now + PING_EVERY, Some(now + PONG_MAX));
                }
            }
        }
    }

    /// Tries until the server is back, and takes what is to be sent meanwhile.
    async fn connect_again(&mut self) -> Result<Connection, Over> {
        loop {
            let wait = sleep(self.backoff);
            tokio::pin!(wait);
            loop {
                tokio::select! {
                    () = &mut wait => break,
                    command = self.commands.recv() => self.on_command(command.ok_or(Over::Dropped)?, None),
                }
            }
            let least = (self.backoff * 2).clamp(BACKOFF_MIN, BACKOFF_MAX);
            // Not everybody who was there comes back at the same instant.
            self.backoff = least + least / 4 * u32::from(random::<1>()[0]) / 255;
            match Connection::open(&self.addr, &self.login).await {
                Ok(connection) => return Ok(connection),
                Err(error) if error.is_transient() => {}
                // There was a server at this address: something answers in its place until it is back, such as a proxy.
                Err(ConnectError::Protocol(_)) => {}
                Err(error) => return Err(Over::Ended(Ended::Refused(Arc::new(error)))),
            }
        }
    }

    fn on_command(&mut self, command: Command, connection: Option<&mut Connection>) {
        match command {
            Command::Send(draft, receipted) => {
                self.last_seq = self.last_seq.wrapping_add(1);
                self.unconfirmed.insert(self.last_seq, (draft, receipted));
                if let Some(connection) = connection {
                    self.put(self.last_seq, connection);
                }
            }
            Command::Done(recv) => {
                self.seen.done(recv.message_id);
                if let Some(connection) = connection {
                    acknowledge(&recv, connection);
                }
            }
        }
    }

    /// Sends an unconfirmed message on this connection.
    fn put(&mut self, client_seq: u32, connection: &mut Connection) {
        let Some((draft, _)) = self.unconfirmed.get(&client_seq) else { return };
        if let Err(error) = queue(draft, client_seq, connection)
            && let Some((_, receipted)) = self.unconfirmed.remove(&client_seq)
        {
            let _ = receipted.answer.send(Err(SendError::TooLong(error)));
        }
    }

    fn on_ack(&mut self, ack: SendAck) {
        let Some((draft, receipted)) = self.unconfirmed.remove(&ack.client_seq) else { return };
        let result = match ack.reason {
            ReasonCode::SUCCESS => Ok(Receipt {
                message_id: ack.message_id,
                message_seq: ack.message_seq,
                client_msg_no: draft.client_msg_no,
            }),
            ReasonCode::SYSTEM_ERROR => Err(SendError::Unknown(Box::new(draft))),
            reason => Err(SendError::Refused(reason)),
        };
        // Whoever waited may have gone.
        let _ = receipted.answer.send(result);
    }

    fn on_event(&mut self, data: &[u8]) {
        if let Some(streamed) = Streamed::of(data) {
            self.tell(Notice::Streamed(streamed), None);
        }
    }

    fn on_recv(&mut self, recv: &Recv, connection: &mut Connection) {
        match self.seen.look(recv.message_id) {
            Look::Waits => {}
            Look::Done => acknowledge(recv, connection),
            // The program wants no messages.
            Look::New if self.parcels.is_closed() => acknowledge(recv, connection),
            Look::New => {
                let ack = Recv {
                    flags: recv.flags,
                    message_id: recv.message_id,
                    message_seq: recv.message_seq,
                    ..Recv::default()
                };
                if self.tell(Notice::Message(recv.into()), Some(ack)) {
                    self.seen.add(recv.message_id);
                }
            }
        }
    }

    /// False: nobody will hear of it.
    fn tell(&mut self, notice: Notice, recv: Option<Recv>) -> bool {
        let told = self.parcels.try_send(Parcel { notice, recv }).is_ok();
        if !told {
            self.shared.missed.store(true, Ordering::Relaxed);
        }
        told
    }
}

fn queue(draft: &Draft, client_seq: u32, connection: &mut Connection) -> Result<(), EncodeError> {
    connection.queue(&Outgoing {
        client_seq,
        client_msg_no: &Text::from(draft.client_msg_no.as_str()),
        channel_id: &Text::from(draft.to.id.as_str()),
        channel_type: draft.to.kind,
        flags: draft.flags,
        payload: &draft.payload,
    })
}

fn acknowledge(recv: &Recv, connection: &mut Connection) {
    // What was received fits the version that it was received with; after a change of version it is sent again.
    let _ = connection.recv_ack(recv);
}

/// The latest messages, by id, and whether the program is done with them.
#[derive(Default)]
struct Seen {
    done: HashMap<i64, bool>,
    order: VecDeque<i64>,
}

enum Look {
    New,
    Waits,
    Done,
}

impl Seen {
    fn look(&self, id: i64) -> Look {
        match self.done.get(&id) {
            None => Look::New,
            Some(false) => Look::Waits,
            Some(true) => Look::Done,
        }
    }

    fn add(&mut self, id: i64) {
        self.done.insert(id, false);
        self.order.push_back(id);
        if self.order.len() > SEEN_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.done.remove(&oldest);
        }
    }

    fn done(&mut self, id: i64) {
        if let Some(done) = self.done.get_mut(&id) {
            *done = true;
        }
    }
}
