//! A chat between two users. Run each command in a separate terminal:
//!
//! ```sh
//! cargo run -p wukong-client --example two_users -- alice bob
//! cargo run -p wukong-client --example two_users -- bob alice
//! ```
//!
//! The optional third argument is the server address: `host:port` or `ws://host:port`. Restart the server during the
//! chat to see the clients reconnect.

use std::env::args;

use tokio::io::{AsyncBufReadExt, BufReader, stdin};
use wukong_client::{Channel, Client, Login, Notification};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let (Some(me), Some(peer)) = (args().nth(1), args().nth(2)) else {
        return Err("usage: two_users <your uid> <peer's uid> [server address]".into());
    };
    let addr = args().nth(3).unwrap_or("127.0.0.1:5100".to_owned());
    let (client, mut inbox) = Client::connect(&addr, Login::new(&me)).await?;
    let peer = Channel::person(&peer);
    let mut lines = BufReader::new(stdin()).lines();
    println!("Type a message and press Enter. Press Ctrl-D to quit.");

    loop {
        tokio::select! {
            line = lines.next_line() => {
                let Some(line) = line? else { return Ok(()) };
                let client = client.clone();
                let peer = peer.clone();
                // Send in a separate task, so that incoming messages are shown while the send waits for the server.
                tokio::spawn(async move {
                    match client.send_text(&peer, &line).await {
                        Ok(receipt) => println!("  ✓ {}: {line}", receipt.message_seq),
                        Err(error) => println!("  ✗ {line}: {error}"),
                    }
                });
            }
            notification = inbox.next() => match notification {
                Some(Notification::Message(message)) => {
                    println!("{}: {}", message.from, message.text().unwrap_or("(not a text message)".to_owned()));
                }
                Some(Notification::Disconnected(reason)) => println!("  disconnected: {reason}"),
                Some(Notification::Connected) => println!("  reconnected"),
                Some(Notification::Missed) => println!("  some messages were dropped"),
                Some(Notification::Ended(reason)) => return Err(reason.into()),
                Some(_) => {}
                None => return Ok(()),
            },
        }
    }
}
