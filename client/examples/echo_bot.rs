//! A bot that sends each text message back to the channel that it came from.
//!
//! ```sh
//! cargo run -p wukong-client --example echo_bot
//! ```
//!
//! Send it a message from another terminal with `./wukongim chat --uid alice --to echo`. The optional arguments are the
//! bot's uid and the server address, by default `echo 127.0.0.1:5100`.

use std::env::args;

use wukong_client::{Client, Draft, Login};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let name = args().nth(1).unwrap_or("echo".to_owned());
    let addr = args().nth(2).unwrap_or("127.0.0.1:5100".to_owned());
    let (bot, mut inbox) = Client::connect(&addr, Login::new(&name)).await?;
    println!("{name} is connected to {addr}");

    // The client reconnects automatically. The loop ends if the bot is kicked or its login is rejected.
    while let Some(message) = inbox.next_message().await {
        // Skip the bot's own messages. The bot receives those if the same uid also sends from another device.
        let Some(text) = message.text().filter(|_| message.from != name) else { continue };
        // The reply's `client_msg_no` (its idempotency key) is derived from the message ID. If the bot receives the
        // same message again, for example after a crash, the second reply has the same key, and the server does not
        // store it.
        let reply =
            Draft { client_msg_no: format!("echo-{}", message.message_id), ..Draft::text(&message.channel, &text) };
        if let Err(error) = bot.send(reply).await {
            println!("failed to reply to {}: {error}", message.from);
        }
    }
    Ok(())
}
