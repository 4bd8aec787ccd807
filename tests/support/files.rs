//! Enables attachments for the tests that transfer no file. `tests/external/s3/files.rs` uses a real store.

use super::Options;
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener};
use std::sync::LazyLock;

/// The address of a server that accepts every request.
static BUCKET: LazyLock<SocketAddr> = LazyLock::new(|| {
    let listener = TcpListener::bind("127.0.0.1:0").expect("failed to listen");
    let addr = listener.local_addr().expect("the listener has an address");
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            if BufReader::new(&stream).lines().map_while(Result::ok).any(|line| line.is_empty()) {
                let _ = stream.write_all(b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n");
            }
        }
    });
    addr
});

impl Options {
    /// Enables attachments with a bucket that stores nothing.
    #[must_use]
    pub fn with_fake_bucket(self) -> Options {
        let options = self.env("AWS_ACCESS_KEY_ID", "key").env("AWS_SECRET_ACCESS_KEY", "secret");
        options
            .env("WK_FILES_BUCKET", format!("http://{}/bucket", *BUCKET))
            .env("WK_FILES_LINKBASE", "http://chat.test")
    }
}
