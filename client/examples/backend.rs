//! A backend that uses the HTTP API to create a group, send a message and read the history.
//!
//! ```sh
//! cargo run -p wukong-client --example backend
//! ```
//!
//! The optional argument is the `host:port` of the server's HTTP API.

use wukong_client::{Api, Channel, Draft, HistoryRange};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let addr = std::env::args().nth(1).unwrap_or("127.0.0.1:5001".to_owned());
    let api = Api::new(&addr);

    // This call is idempotent, so a backend need not check whether the group exists.
    let team = Channel::group("team");
    api.create_channel(&team, &["alice", "bob"]).await?;
    api.add_members(&team, &["carol"]).await?;

    // If this call fails, it is safe to send the same draft again. The server stores it only once.
    let draft = Draft::text(&team, "Welcome, Carol");
    let receipt = api.send("alice", &draft).await?;
    println!("stored as message {} of {}", receipt.message_seq, team.id);

    let page = api.history("bob", &team, HistoryRange::Newest, 10).await?;
    for message in page.messages {
        println!("{:>4} {}: {}", message.message_seq, message.from, message.text().unwrap_or_default());
    }
    for conversation in api.conversations("carol", 1).await? {
        println!("carol has {} unread in {}", conversation.unread, conversation.channel.id);
    }
    Ok(())
}
