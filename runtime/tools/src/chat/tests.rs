//! Tests of the chat against a fake server.

use std::sync::{Arc, Mutex};

use super::*;
use crate::bench::fake::{self, Fault};

/// Captures the output of a chat.
#[derive(Clone, Default)]
struct Screen(Arc<Mutex<Vec<u8>>>);

impl io::Write for Screen {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Screen {
    fn text(&self) -> String {
        String::from_utf8(self.0.lock().unwrap().clone()).unwrap()
    }

    async fn wait_for(&self, text: &str) {
        for _ in 0..6000 {
            if self.text().contains(text) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        panic!("'{text}' does not appear in\n{}", self.text());
    }
}

fn args(addr: &str, uid: &str, to: &str) -> Args {
    Args {
        manager_token: String::new(),
        uid: uid.into(),
        to: to.into(),
        group: false,
        addr: addr.into(),
        // Nothing listens on port 1, so history requests fail.
        http: "127.0.0.1:1".into(),
        token: String::new(),
        register: false,
        history: 20,
        linger: 0,
    }
}

#[tokio::test]
async fn two_users_exchange_messages() {
    let addr = fake::start(Fault::None).to_string();
    let (screen, (lines, mut bob_input)) = (Screen::default(), mpsc::unbounded_channel());
    let bob = {
        let (screen, args) = (screen.clone(), args(&addr, "bob", "alice"));
        tokio::spawn(async move {
            ChatSession::connect(&args, screen).await.unwrap().run(&mut bob_input, Duration::ZERO).await
        })
    };
    screen.wait_for("you are bob").await;
    screen.wait_for("failed to fetch earlier messages").await;

    let (alice, (piped, mut input)) = (Screen::default(), mpsc::unbounded_channel());
    read_lines(&b"hello bob\n\n  \nsecond\n/quit\nnever\n"[..], &piped);
    let alice_args = args(&addr, "alice", "bob");
    ChatSession::connect(&alice_args, alice.clone()).await.unwrap().run(&mut input, Duration::ZERO).await.unwrap();
    assert!(alice.text().contains("you (seq 1 ✓): hello bob\nyou (seq 2 ✓): second\n"), "{}", alice.text());
    screen.wait_for("22:13:20 alice (seq 2): second").await;
    lines.send(InputLine::End).unwrap();
    bob.await.unwrap().unwrap();
    assert_eq!(screen.text().matches("hello bob").count(), 1);
}

#[tokio::test]
async fn unconfirmed_messages_are_resent_after_reconnect() {
    let addr = fake::start(Fault::DropsConnection).to_string();
    let (screen, (piped, mut input)) = (Screen::default(), mpsc::unbounded_channel());
    let many: String = (1..=100).map(|i| format!("line {i}\n")).collect();
    read_lines(many.as_bytes(), &piped);
    let alice_args = args(&addr, "alice", "bob");
    ChatSession::connect(&alice_args, screen.clone()).await.unwrap().run(&mut input, Duration::ZERO).await.unwrap();
    let text = screen.text();
    assert!(text.contains("-- connection lost"), "{text}");
    assert!(text.contains("-- reconnected; resending"), "{text}");
    assert!(text.contains("✓): line 100\n"), "{text}");
}

#[tokio::test]
async fn connect_errors_suggest_fix() {
    let unused_addr = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let alice_args = args(&unused_addr.to_string(), "alice", "bob");
    let error = ChatSession::connect(&alice_args, Screen::default()).await.err().unwrap().to_string();
    assert!(error.contains("wukongim run"), "{error}");
    let addr = fake::start(Fault::RejectsLogins).to_string();
    let alice_args = args(&addr, "alice", "bob");
    let error = ChatSession::connect(&alice_args, Screen::default()).await.err().unwrap().to_string();
    assert!(error.contains("/user/token") && error.contains("--token"), "{error}");
}
