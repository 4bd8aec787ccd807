//! Two people chat, each in a terminal:
//!
//! ```sh
//! cargo run -p wukong-client --example two_users -- alice bob
//! cargo run -p wukong-client --example two_users -- bob alice
//! ```
//!
//! A third argument names the server: `host:port`, or `ws://host:port`. Try to stop it while you write, and start it again.

use std::env::args;

use tokio::io::{AsyncBufReadExt, BufReader, stdin};
use wukong_client::{Channel, Client, Login, Notification};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let (Some(me), Some(peer)) = (args().nth(1), args().nth(2)) else {
        return Err("who are you, and whom do you write to? Give two names: alice bob".into());
    };
    let addr = args().nth(3).unwrap_or("127.0.0.1:5100".to_owned());
    let (client, mut inbox) = Client::connect(&addr, Login::new(&me)).await?;
    let peer = Channel::person(&peer);
    let mut lines = BufReader::new(stdin()).lines();
    println!("Type a line and press Enter; Ctrl-D ends.");

    loop {
        tokio::select! {
            line = lines.next_line() => {
                let Some(line) = line? else { return Ok(()) };
                let (client, peer) = (client.clone(), peer.clone());
                // In a task of its own, so that messages are shown while this one waits for the server.
                tokio::spawn(async move {
                    match client.send_text(&peer, &line).await {
                        Ok(receipt) => println!("  ✓ {}: {line}", receipt.message_seq),
                        Err(error) => println!("  ✗ {line}: {error}"),
                    }
                });
            }
            notification = inbox.next() => match notification {
                Some(Notification::Message(message)) => {
                    println!("{}: {}", message.from, message.text().unwrap_or("(not a text)".to_owned()));
                }
                Some(Notification::Streamed(_)) => {}
                Some(Notification::Disconnected(reason)) => println!("  the server is gone: {reason}"),
                Some(Notification::Connected) => println!("  the server is back"),
                Some(Notification::Missed) => println!("  some messages were not shown"),
                Some(Notification::Ended(reason)) => return Err(reason.into()),
                None => return Ok(()),
            },
        }
    }
}
