//! `wukongim chat`: a chat client for the terminal that shows when the server has stored each message.

mod history;
mod session;

use std::io::{self, BufRead};
use std::process::ExitCode;
use std::time::Duration;

use session::{ChatSession, InputLine};
use tokio::sync::mpsc;

/// Chat with a user or a group from the terminal
///
/// In one terminal:      wukongim chat --uid alice --to bob
/// In another terminal:  wukongim chat --uid bob --to alice
///
/// Each line that you type is sent as a message. "(seq 5 ✓)" means that the server has stored it as message 5 of the
/// conversation, so it will not be lost or duplicated.
///
/// If the connection is lost, the chat reconnects, resends unconfirmed messages (the server discards duplicates), and
/// shows the messages that you missed.
///
/// Type /quit or press Ctrl-D to exit.
#[derive(Clone, Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Args {
    /// Your user ID
    #[arg(long)]
    pub uid: String,

    /// The user or group to chat with
    #[arg(long)]
    pub to: String,

    /// Treat --to as a group ID. The group must exist and you must be a member
    #[arg(long)]
    pub group: bool,

    /// The server's TCP address for clients
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:5100")]
    pub addr: String,

    /// The server's HTTP API, used to fetch recent and missed messages
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:5001")]
    pub http: String,

    /// Your login token, if the server requires one. Register it with POST /user/token, unless your backend checks
    /// tokens
    #[arg(long, default_value = "", hide_default_value = true)]
    pub token: String,

    /// Register --token, or a random token, before logging in. This replaces the token of the user's app
    #[arg(long)]
    pub register: bool,

    /// The manager token, if the HTTP API requires one. It is needed to show recent and missed messages
    #[arg(
        long,
        value_name = "TOKEN",
        env = "WK_MANAGERTOKEN",
        hide_env_values = true,
        default_value = "",
        hide_default_value = true
    )]
    pub manager_token: String,

    /// The number of recent messages to show at startup
    #[arg(long, value_name = "N", default_value_t = 20)]
    pub history: u32,

    /// How long to wait for incoming messages after the end of input (useful in scripts)
    #[arg(long, value_name = "SECONDS", default_value_t = 0)]
    pub linger: u64,
}

/// Runs the chat until the user exits.
///
/// The exit code is 0 if the server accepted every message, 1 if a message was rejected or remains unconfirmed or if
/// the server ended the session, and 2 if the chat could not start.
#[must_use]
pub fn run(args: &Args) -> ExitCode {
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return fail(2, &error.into()),
    };
    runtime.block_on(async {
        let mut session = match ChatSession::connect(args, io::stdout()).await {
            Ok(session) => session,
            Err(reason) => return fail(2, &reason),
        };
        let (lines, mut input) = mpsc::unbounded_channel();
        // This thread may block on stdin forever, so it is not joined. It ends with the process.
        std::thread::spawn(move || read_lines(io::stdin().lock(), &lines));
        match session.run(&mut input, Duration::from_secs(args.linger)).await {
            Ok(()) => ExitCode::SUCCESS,
            Err(reason) => fail(1, &reason),
        }
    })
}

fn fail(code: u8, reason: &anyhow::Error) -> ExitCode {
    eprintln!("chat: {reason:#}");
    ExitCode::from(code)
}

/// Sends each non-empty line of `input` to `lines`, and then [`InputLine::End`] at `/quit` or the end of input.
fn read_lines(input: impl BufRead, lines: &mpsc::UnboundedSender<InputLine>) {
    for line in input.split(b'\n') {
        let Ok(line) = line else { break };
        let line = String::from_utf8_lossy(&line);
        let line = line.trim();
        let sent = match line {
            "" => Ok(()),
            "/quit" => break,
            text => lines.send(InputLine::Text(text.to_owned())),
        };
        if sent.is_err() {
            return;
        }
    }
    let _ = lines.send(InputLine::End);
}

#[cfg(test)]
mod tests;
