//! The conversation itself: what is typed goes out, what comes in is shown. The client connects again and repeats by itself.

use std::collections::BTreeMap;
use std::io::Write;
use std::time::Duration;

use tokio::sync::mpsc::UnboundedReceiver;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use wukong_client::fresh::random;
use wukong_client::{
    Channel, Client, ConnectError, Draft, Ended, History, Inbox, Login, Message, Notice, ReasonCode, Receipt, SendError,
};

use super::Args;
use super::history::{self, Seen, clock, printable, text_of};

/// After the end of input, confirmations are waited for this long.
const CONFIRM_MAX: Duration = Duration::from_secs(30);
/// Messages that are asked for at once after a gap.
const PAGE: u32 = 100;

/// What the person at the terminal did.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Line {
    Text(String),
    End,
}

/// A conversation.
pub struct Room<'a, W> {
    args: &'a Args,
    to: Channel,
    out: W,
    client: Client,
    inbox: Inbox,
    connected: bool,
    /// What was typed and is not confirmed, by number: its `client_msg_no`, and its text.
    open: BTreeMap<u64, (String, String)>,
    /// None: the API did not tell where the conversation stood at the start.
    seen: Option<Seen>,
    results: JoinSet<(u64, Result<Receipt, SendError>)>,
    typed: u64,
}

impl<'a, W: Write> Room<'a, W> {
    /// Connects, and shows the last messages.
    ///
    /// # Errors
    /// There is no server, or it says no; the text says what to do.
    pub async fn enter(args: &'a Args, out: W) -> Result<Room<'a, W>, String> {
        let login = Login {
            token: args.token.clone(),
            device_id: format!("chat-{:016x}", u64::from_be_bytes(random())),
            ..Login::new(&args.uid)
        };
        let (client, inbox) = Client::connect(&args.addr, login).await.map_err(|e| no_entry(args, &e))?;
        let mut room = Room {
            args,
            to: if args.group { Channel::group(&args.to) } else { Channel::person(&args.to) },
            out,
            client,
            inbox,
            connected: true,
            open: BTreeMap::new(),
            seen: None,
            results: JoinSet::new(),
            typed: 0,
        };
        room.greet().await;
        Ok(room)
    }

    async fn greet(&mut self) {
        let Args { uid, to, addr, .. } = self.args;
        let secret = if self.client.is_encrypted() { "encrypted" } else { "NOT encrypted" };
        self.say(&format!(
            "-- you are {uid}, talking to {to} through {addr} ({secret}); /quit or Ctrl-D ends; times are UTC"
        ));
        let last = history::page(self.args, &self.to, History::Newest, self.args.history.max(1)).await;
        if let Ok(page) = &last {
            self.seen.insert(Seen::default()).close(page.messages.last().map_or(0, |said| said.message_seq));
        }
        match last.map(|page| page.messages) {
            _ if self.args.history == 0 => {}
            Ok(messages) if messages.is_empty() => self.say("-- no messages yet"),
            Ok(messages) => {
                for said in messages {
                    let from = if said.from == self.args.uid { "you" } else { &said.from };
                    let (at, text) = (clock(said.timestamp), text_of(&said.payload));
                    self.say(&format!("{at} {from} (seq {}): {text}", said.message_seq));
                }
                self.say("-- so far");
            }
            Err(error) => self.say(&format!("-- earlier messages cannot be shown: {}: {error}", self.args.http)),
        }
    }

    fn say(&mut self, line: &str) {
        // A reader that went away is noticed by the shell.
        let _ = writeln!(self.out, "{line}");
        let _ = self.out.flush();
    }

    /// Talks until the person leaves, then waits for what is not confirmed, and lingers.
    ///
    /// # Errors
    /// Messages remain without confirmation, or the server does not want this user any more.
    pub async fn stay(&mut self, typed: &mut UnboundedReceiver<Line>, linger: Duration) -> Result<(), String> {
        let mut left: Option<Instant> = None;
        loop {
            let most = if self.open.is_empty() { linger } else { CONFIRM_MAX };
            let end = left.map(|since| since + most);
            if end.is_some_and(|end| Instant::now() >= end) {
                return if self.open.is_empty() { Ok(()) } else { Err(self.unconfirmed()) };
            }
            tokio::select! {
                line = typed.recv(), if left.is_none() => match line {
                    Some(Line::Text(text)) => self.on_text(text),
                    Some(Line::End) | None => left = Some(Instant::now()),
                },
                Some(Ok((no, result))) = self.results.join_next() => self.on_result(no, result),
                notice = self.inbox.next() => self.on_notice(notice).await?,
                () = sleep_until(end.unwrap_or_else(Instant::now)), if end.is_some() => {}
            }
        }
    }

    fn unconfirmed(&self) -> String {
        let list: Vec<&str> = self.open.values().map(|(_, text)| text.as_str()).collect();
        format!(
            "{} messages were not confirmed, so it is unknown whether they arrived: {}",
            list.len(),
            list.join(" / ")
        )
    }

    fn on_text(&mut self, text: String) {
        if !self.connected {
            self.say("-- kept until the server is back");
        }
        self.typed += 1;
        let (no, client, draft) = (self.typed, self.client.clone(), Draft::text(&self.to, &text));
        self.open.insert(no, (draft.client_msg_no.clone(), text));
        self.results.spawn(async move { (no, client.send(draft).await) });
    }

    fn on_result(&mut self, no: u64, result: Result<Receipt, SendError>) {
        // The notice that follows tells why.
        if matches!(result, Err(SendError::Ended(_))) {
            return;
        }
        let Some((_, text)) = self.open.remove(&no) else { return };
        match result {
            Ok(receipt) => {
                self.is_new(receipt.message_seq);
                self.say(&format!("you (seq {} ✓): {text}", receipt.message_seq));
            }
            Err(SendError::Refused(reason)) => self.say(&format!("-- refused ({reason}): {text}")),
            Err(error) => self.say(&format!("-- {error}: {text}")),
        }
    }

    async fn on_notice(&mut self, notice: Option<Notice>) -> Result<(), String> {
        match notice {
            Some(Notice::Message(message)) => self.on_message(&message),
            Some(Notice::Streamed(stream)) => {
                self.say(&printable(&format!("         {} (streamed): {}", stream.from, stream.text)));
            }
            Some(Notice::Disconnected(why)) => {
                self.connected = false;
                self.say(&format!("-- the server is gone ({why}); connecting again"));
            }
            Some(Notice::Connected) => {
                self.connected = true;
                let again = match self.open.len() {
                    0 => String::new(),
                    open => format!("; sending {open} unconfirmed messages again"),
                };
                self.say(&format!("-- connected again{again}"));
                self.catch_up().await;
            }
            Some(Notice::Missed) => self.catch_up().await,
            Some(Notice::Ended(Ended::Refused(error))) => return Err(no_entry(self.args, &error)),
            Some(Notice::Ended(ended)) => return Err(ended.to_string()),
            None => return Err(Ended::Stopped.to_string()),
        }
        Ok(())
    }

    /// Shows what was written and did not come: the server pushes only to those who are there.
    async fn catch_up(&mut self) {
        let unknown = "-- what was written meanwhile cannot be shown";
        while let Some(from) = self.seen.as_ref().map(|seen| seen.through + 1) {
            let page = match history::page(self.args, &self.to, History::From(from), PAGE).await {
                Ok(page) => page,
                Err(error) => return self.say(&format!("{unknown}: {}: {error}", self.args.http)),
            };
            for said in &page.messages {
                // One's own is shown with its confirmation.
                if !self.open.values().any(|(no, _)| *no == said.client_msg_no) {
                    self.on_message(said);
                }
            }
            match (&mut self.seen, page.messages.last()) {
                (Some(seen), Some(last)) if page.more => seen.close(last.message_seq),
                _ => return,
            }
        }
        self.say(&format!("{unknown} without the HTTP API (--http, --manager-token)"));
    }

    fn is_new(&mut self, seq: u64) -> bool {
        self.seen.as_mut().is_none_or(|seen| seen.note(seq))
    }

    fn on_message(&mut self, message: &Message) {
        let from = if message.from.is_empty() { "system" } else { &message.from };
        let here = message.channel == self.to;
        let is_shown = match message.is_command {
            // Their seqs are not the conversation's, and the client drops repeats by their id. Unstored ones say "typing" and the like.
            true => message.message_seq > 0,
            false => !here || self.is_new(message.message_seq),
        };
        if !is_shown {
            return;
        }
        let whence = match (here, from == self.args.uid) {
            (true, true) => "you, elsewhere".to_owned(),
            (true, false) => from.to_owned(),
            (false, _) => format!("{from}, in another chat ({})", message.channel.id),
        };
        let (at, text) = (clock(message.timestamp), text_of(&message.payload));
        let place = if message.is_command { "command".to_owned() } else { format!("seq {}", message.message_seq) };
        self.say(&format!("{at} {whence} ({place}): {text}"));
    }
}

fn no_entry(args: &Args, error: &ConnectError) -> String {
    let hint = match error {
        ConnectError::Unreachable(_) => {
            "\nIs a server running? In another terminal: wukongim run\nSomewhere else: --addr HOST:PORT".to_owned()
        }
        ConnectError::Refused(ReasonCode::AUTH_FAIL) => {
            let why = match args.token.is_empty() {
                true => "The server asks for tokens: add --token SECRET.",
                false => "The server does not take this token for this user. Its log may say why.",
            };
            format!(
                "\n{why}\nIf it has a token check (tokenCheck), only a token that your back end accepts will do. \
                 Otherwise store one:\n  curl -d '{{\"uid\":\"{}\",\"token\":\"SECRET\",\"device_flag\":0}}' http://{}/user/token\n\
                 A server with a manager token wants it there, too: curl -H 'token: MANAGER-TOKEN' ...",
                args.uid, args.http
            )
        }
        ConnectError::Protocol(_) => "\nIs this the TCP port of a WuKongIM server (5100 by default)?".to_owned(),
        ConnectError::ClosedSilently | ConnectError::Silent => format!(
            "\nIs it ready? It says why not: curl http://{}/readyz\nA node that reaches no majority of its cluster lets nobody in; \
             try another one with --addr.",
            args.http
        ),
        _ => String::new(),
    };
    format!("{}: {error}{hint}", args.addr)
}
