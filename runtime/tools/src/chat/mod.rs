//! `wukongim chat`: two people talk in two terminals, and see when the server has a message safely.

mod history;
mod session;

use std::io::{self, BufRead};
use std::process::ExitCode;
use std::time::Duration;

use session::{ChatSession, InputLine};
use tokio::sync::mpsc;

/// Talks to one person (or a group) from the terminal
///
/// In one terminal:      wukongim chat --uid alice --to bob
/// In another one:       wukongim chat --uid bob --to alice
///
/// Each line typed is a message. "(seq 5 ✓)" says that the server stored it as the fifth of this conversation: it will
/// be neither lost nor doubled. When the connection breaks, the chat connects again and sends what was not confirmed
/// once more; the server recognises it. What was written meanwhile is shown then.
/// /quit, or the end of input (Ctrl-D), ends the chat.
#[derive(Clone, Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Args {
    /// Who you are
    #[arg(long)]
    pub uid: String,

    /// Whom you talk to
    #[arg(long)]
    pub to: String,

    /// --to names a group, which exists and has you as a member
    #[arg(long)]
    pub group: bool,

    /// Where the server takes clients
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:5100")]
    pub addr: String,

    /// Its HTTP API, for the last messages at the start and those that were missed
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:5001")]
    pub http: String,

    /// Your token, where the server asks for one (POST /user/token stores it, unless your back end checks tokens)
    #[arg(long, default_value = "", hide_default_value = true)]
    pub token: String,

    /// The manager token, where the HTTP API asks for one: only with it the last messages are shown
    #[arg(
        long,
        value_name = "TOKEN",
        env = "WK_MANAGERTOKEN",
        hide_env_values = true,
        default_value = "",
        hide_default_value = true
    )]
    pub manager_token: String,

    /// How many of the last messages to show at the start
    #[arg(long, value_name = "N", default_value_t = 20)]
    pub history: u32,

    /// Stay this long after the end of input, to see answers (for scripts)
    #[arg(long, value_name = "SECONDS", default_value_t = 0)]
    pub linger: u64,
}

/// Runs the chat until its user leaves. Code 0: everything sent was confirmed; 1: not; 2: it never began.
#[must_use]
pub fn run(args: &Args) -> ExitCode {
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return fail(2, &error.to_string()),
    };
    runtime.block_on(async {
        let mut session = match ChatSession::connect(args, io::stdout()).await {
            Ok(session) => session,
            Err(reason) => return fail(2, &reason),
        };
        let (lines, mut input) = mpsc::unbounded_channel();
        // A thread that waits for the terminal ends with the process.
        std::thread::spawn(move || read_lines(io::stdin().lock(), &lines));
        match session.run(&mut input, Duration::from_secs(args.linger)).await {
            Ok(()) => ExitCode::SUCCESS,
            Err(reason) => fail(1, &reason),
        }
    })
}

fn fail(code: u8, reason: &str) -> ExitCode {
    eprintln!("chat: {reason}");
    ExitCode::from(code)
}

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
