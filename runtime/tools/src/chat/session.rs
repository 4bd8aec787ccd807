//! The chat's event loop: sends the lines that the user types and prints incoming messages. The client library handles
//! reconnecting and resending.
//!
//! A sent message is unconfirmed until the server responds with a SENDACK (the confirmation).

use anyhow::{Result, anyhow, bail};
use std::collections::BTreeMap;
use std::io::Write;
use std::time::Duration;

use tokio::sync::mpsc::UnboundedReceiver;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use wukong_client::sys::random;
use wukong_client::{
    Api, Channel, Client, ConnectError, Draft, EndReason, HistoryRange, Inbox, Login, Message, Notification,
    ReasonCode, Receipt, SendError, Token,
};

use super::Args;
use super::history::{self, SeenSeqs, format_time, payload_text, sanitize};
use crate::pluralize;

/// How long to wait for outstanding confirmations after the end of input.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of messages per request when fetching missed messages.
const PAGE_SIZE: u32 = 100;

/// An input event from the terminal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InputLine {
    /// A line to send as a message.
    Text(String),
    /// The user typed `/quit`, or the input ended.
    End,
}

/// A connected chat with one user or group. Its output is written to `W`.
pub struct ChatSession<'a, W> {
    args: &'a Args,
    channel: Channel,
    out: W,
    client: Client,
    inbox: Inbox,
    connected: bool,
    /// The `client_msg_no` and text of each unconfirmed message. The key is the message's number: the first message
    /// that the user types is 1, the second is 2, and so on.
    pending: BTreeMap<u64, (String, String)>,
    /// The seqs that have been shown or skipped. `None` if the conversation's last seq could not be fetched at startup,
    /// in which case missed messages cannot be fetched either.
    seen: Option<SeenSeqs>,
    /// The sends in flight. Each task returns its key in `pending` and its result.
    send_tasks: JoinSet<(u64, Result<Receipt, SendError>)>,
    typed_count: u64,
    /// The number of messages that the server rejected or that could not be sent.
    failed_count: u64,
}

impl<'a, W: Write> ChatSession<'a, W> {
    /// Connects to the server and prints the most recent messages.
    ///
    /// # Errors
    /// Fails if the server is unreachable or rejects the login. The message says what to do.
    pub async fn connect(args: &'a Args, out: W) -> Result<ChatSession<'a, W>> {
        let mut login = Login {
            token: args.token.clone(),
            device_id: format!("chat-{:016x}", u64::from_be_bytes(random())),
            ..Login::new(&args.uid)
        };
        if args.register {
            register_token(args, &mut login).await?;
        }
        let (client, inbox) =
            Client::connect(&args.addr, login).await.map_err(|e| anyhow!(connect_error_message(args, &e)))?;
        let mut session = ChatSession {
            args,
            channel: if args.group { Channel::group(&args.to) } else { Channel::person(&args.to) },
            out,
            client,
            inbox,
            connected: true,
            pending: BTreeMap::new(),
            seen: None,
            send_tasks: JoinSet::new(),
            typed_count: 0,
            failed_count: 0,
        };
        session.print_intro().await;
        Ok(session)
    }

    async fn print_intro(&mut self) {
        let Args { uid, to, addr, .. } = self.args;
        let encryption = if self.client.is_encrypted() { "encrypted" } else { "NOT encrypted" };
        self.print_line(&format!(
            "-- you are {uid}, talking to {to} via {addr} ({encryption}); type /quit or press Ctrl-D to exit; times \
             are in UTC"
        ));
        // Fetch one message even with `--history 0`, to learn the conversation's last seq.
        let newest_page =
            history::fetch_page(self.args, &self.channel, HistoryRange::Newest, self.args.history.max(1)).await;
        if let Ok(page) = &newest_page {
            self.seen
                .insert(SeenSeqs::default())
                .advance_to(page.messages.last().map_or(0, |message| message.message_seq));
        }
        match newest_page.map(|page| page.messages) {
            _ if self.args.history == 0 => {}
            Ok(messages) if messages.is_empty() => self.print_line("-- no messages yet"),
            Ok(messages) => {
                for message in messages {
                    let from = if message.from == self.args.uid { "you" } else { &message.from };
                    let at = format_time(message.timestamp);
                    let text = payload_text(&message.payload);
                    self.print_line(&format!("{at} {from} (seq {}): {text}", message.message_seq));
                }
                self.print_line("-- end of history");
            }
            Err(error) => {
                self.print_line(&format!("-- failed to fetch earlier messages from {}: {error}", self.args.http))
            }
        }
    }

    fn print_line(&mut self, line: &str) {
        // Ignore write errors, so that the chat continues if its output is a pipe that has been closed.
        let _ = writeln!(self.out, "{line}");
        let _ = self.out.flush();
    }

    /// Runs the chat until the input ends. Then waits up to `CONFIRM_TIMEOUT` for outstanding confirmations. If all
    /// messages are confirmed, keeps printing incoming messages until `linger` has passed since the end of input.
    ///
    /// # Errors
    /// Fails if a message was rejected, if messages remain unconfirmed, or if the server ends the session.
    pub async fn run(&mut self, input: &mut UnboundedReceiver<InputLine>, linger: Duration) -> Result<()> {
        let mut input_ended_at: Option<Instant> = None;
        loop {
            let timeout = if self.pending.is_empty() { linger } else { CONFIRM_TIMEOUT };
            let deadline = input_ended_at.map(|since| since + timeout);
            if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
                return match self.failed_count {
                    _ if !self.pending.is_empty() => Err(anyhow!(self.unconfirmed_error())),
                    0 => Ok(()),
                    count => Err(anyhow!("failed to send {}", pluralize(count, "message"))),
                };
            }
            tokio::select! {
                line = input.recv(), if input_ended_at.is_none() => match line {
                    Some(InputLine::Text(text)) => self.on_text(text),
                    Some(InputLine::End) | None => input_ended_at = Some(Instant::now()),
                },
                Some(Ok((no, result))) = self.send_tasks.join_next() => self.on_result(no, result),
                notification = self.inbox.next() => self.on_notification(notification).await?,
                () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {}
            }
        }
    }

    fn unconfirmed_error(&self) -> String {
        let list: Vec<&str> = self.pending.values().map(|(_, text)| text.as_str()).collect();
        format!(
            "no confirmation for {}; delivery status is unknown: {}",
            pluralize(list.len() as u64, "message"),
            list.join(" / ")
        )
    }

    fn on_text(&mut self, text: String) {
        if !self.connected {
            self.print_line("-- not connected; the message will be sent after reconnecting");
        }
        self.typed_count += 1;
        let no = self.typed_count;
        let client = self.client.clone();
        let draft = Draft::text(&self.channel, &text);
        self.pending.insert(no, (draft.client_msg_no.clone(), text));
        self.send_tasks.spawn(async move { (no, client.send(draft).await) });
    }

    fn on_result(&mut self, no: u64, result: Result<Receipt, SendError>) {
        // The session has ended. A `Notification::Ended` follows and reports the reason.
        if matches!(result, Err(SendError::Ended(_))) {
            return;
        }
        let Some((_, text)) = self.pending.remove(&no) else { return };
        self.failed_count += u64::from(result.is_err());
        match result {
            Ok(receipt) => {
                self.mark_seen(receipt.message_seq);
                self.print_line(&format!("you (seq {} ✓): {text}", receipt.message_seq));
            }
            Err(SendError::Refused(reason)) => self.print_line(&format!("-- message rejected ({reason}): {text}")),
            Err(error) => self.print_line(&format!("-- {error}: {text}")),
        }
    }

    async fn on_notification(&mut self, notification: Option<Notification>) -> Result<()> {
        match notification {
            Some(Notification::Message(message)) => self.on_message(&message),
            Some(Notification::Streamed(stream)) => {
                let label = if stream.incomplete { "streamed, incomplete" } else { "streamed" };
                self.print_line(&sanitize(&format!("         {} ({label}): {}", stream.from, stream.text)));
            }
            Some(Notification::Disconnected(reason)) => {
                self.connected = false;
                self.print_line(&format!("-- connection lost ({reason}); reconnecting"));
            }
            Some(Notification::Connected) => {
                self.connected = true;
                let resend_note = match self.pending.len() {
                    0 => String::new(),
                    count => format!("; resending {}", pluralize(count as u64, "unconfirmed message")),
                };
                self.print_line(&format!("-- reconnected{resend_note}"));
                self.catch_up().await;
            }
            Some(Notification::Hint(..) | Notification::HintsReady(_) | Notification::Unsubscribed(..)) => {}
            Some(Notification::Missed) => self.catch_up().await,
            Some(Notification::Ended(EndReason::Refused(error))) => {
                bail!(connect_error_message(self.args, &error));
            }
            Some(Notification::Ended(ended)) => bail!(ended),
            None => bail!(EndReason::Stopped),
        }
        Ok(())
    }

    /// Fetches and prints the messages that the chat has missed. The server does not push messages that arrived while
    /// the client was disconnected, and the client library drops messages when its inbox is full.
    async fn catch_up(&mut self) {
        let notice = "-- cannot fetch missed messages";
        while let Some(from) = self.seen.as_ref().map(|seen| seen.watermark + 1) {
            let page = match history::fetch_page(self.args, &self.channel, HistoryRange::From(from), PAGE_SIZE).await {
                Ok(page) => page,
                Err(error) => return self.print_line(&format!("{notice} from {}: {error}", self.args.http)),
            };
            for message in &page.messages {
                // The user's own pending messages are printed when they are confirmed.
                if !self.pending.values().any(|(client_msg_no, _)| *client_msg_no == message.client_msg_no) {
                    self.on_message(message);
                }
            }
            match (&mut self.seen, page.messages.last()) {
                (Some(seen), Some(last)) if page.more => seen.advance_to(last.message_seq),
                _ => return,
            }
        }
        self.print_line(&format!("{notice} without the HTTP API; check --http and --manager-token"));
    }

    /// Marks `seq` as seen. Returns `true` if the message is new or if seqs are not tracked.
    fn mark_seen(&mut self, seq: u64) -> bool {
        self.seen.as_mut().is_none_or(|seen| seen.insert(seq))
    }

    fn on_message(&mut self, message: &Message) {
        let from = if message.from.is_empty() { "system" } else { &message.from };
        let is_current_channel = message.channel == self.channel;
        let is_shown = match message.is_command {
            // Commands (messages with `sync_once`) have their own seqs, separate from the conversation's, so `seen`
            // does not apply. The client library already drops duplicates by message ID. Commands that the server does
            // not store (seq 0), such as typing indicators, are hidden.
            true => message.message_seq > 0,
            false => !is_current_channel || self.mark_seen(message.message_seq),
        };
        if !is_shown {
            return;
        }
        let sender_label = match (is_current_channel, from == self.args.uid) {
            (true, true) => "you, on another device".to_owned(),
            (true, false) => from.to_owned(),
            (false, _) => format!("{from}, in another chat ({})", message.channel.id),
        };
        let at = format_time(message.timestamp);
        let text = payload_text(&message.payload);
        let seq_label = if message.is_command { "command".to_owned() } else { format!("seq {}", message.message_seq) };
        self.print_line(&format!("{at} {sender_label} ({seq_label}): {text}"));
    }
}

/// Formats a connection error with a hint on how to fix it.
fn connect_error_message(args: &Args, error: &ConnectError) -> String {
    let hint = match error {
        ConnectError::Unreachable(_) => {
            "\nIs the server running? Start it in another terminal: wukongim run\nTo use a different address, pass \
             --addr HOST:PORT."
                .to_owned()
        }
        ConnectError::Refused(ReasonCode::AUTH_FAIL) => {
            let advice = match args.token.is_empty() {
                true => "The server requires a token: pass --token SECRET. Its operator can use --register.",
                false => "The server rejected this token for this user. Check the server log for the reason.",
            };
            format!(
                "\n{advice}\nIf the server uses tokenCheck, the token must be one that your backend accepts. \
                 Otherwise, register a token:\n  curl -d '{{\"uid\":\"{}\",\"token\":\"SECRET\",\"device_flag\":0}}' \
                 http://{}/user/token\n\
                 If the server has a manager token, add: -H 'token: MANAGER-TOKEN'",
                args.uid, args.http
            )
        }
        ConnectError::Protocol(_) => "\nIs this the TCP port of a WuKongIM server (5100 by default)?".to_owned(),
        ConnectError::ClosedWithoutResponse | ConnectError::TimedOut => format!(
            "\nCheck whether the server is ready: curl http://{}/readyz\nA node that is isolated from its cluster \
             accepts no logins; try another node with --addr.",
            args.http
        ),
        _ => String::new(),
    };
    format!("{}: {error}{hint}", args.addr)
}

/// Registers the token of `login` with the HTTP API, as a backend would. Generates the token if it is empty.
async fn register_token(args: &Args, login: &mut Login) -> Result<()> {
    if login.token.is_empty() {
        login.token = format!("{:032x}", u128::from_be_bytes(random()));
    }
    let token =
        Token { uid: args.uid.clone(), token: login.token.clone(), device_flag: login.device_flag, master: false };
    let api = Api::new(&args.http).with_manager_token(&args.manager_token);
    api.set_token(&token).await.map_err(|error| {
        anyhow!("failed to register a token at {}: {error}\nCheck --http and the manager token.", args.http)
    })
}
