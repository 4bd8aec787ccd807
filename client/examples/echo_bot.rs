//! A bot that repeats what people say to it:
//!
//! ```sh
//! cargo run -p wukong-client --example echo_bot
//! ```
//!
//! Then write to it, in another terminal: `./wukongim chat --uid alice --to echo`. Arguments name the bot and the server:
//! `echo 127.0.0.1:5100`.

use std::env::args;

use wukong_client::{Client, Draft, Login};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let name = args().nth(1).unwrap_or("echo".to_owned());
    let addr = args().nth(2).unwrap_or("127.0.0.1:5100".to_owned());
    let (bot, mut inbox) = Client::connect(&addr, Login::new(&name)).await?;
    println!("{name} listens at {addr}");

    // The client connects again by itself; this ends when the bot is logged in elsewhere, or may not log in any more.
    while let Some(message) = inbox.next_message().await {
        // Other devices of the bot get what it says, too.
        let Some(text) = message.text().filter(|_| message.from != name) else { continue };
        // The name of an answer follows from that of the question, so a bot that crashed here and gets the question again
        // answers it once.
        let reply =
            Draft { client_msg_no: format!("echo-{}", message.message_id), ..Draft::text(&message.channel, &text) };
        if let Err(error) = bot.send(reply).await {
            println!("no answer to {}: {error}", message.from);
        }
    }
    Ok(())
}
